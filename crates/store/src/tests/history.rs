//! Message history on disk: bodies, restarts, snapshots, deletion and backups.

use trellis_consensus::{HistorySource, StateStore as _};
use trellis_queue::{
    Command, EntryContent, LeaderCommand, Setting,
    managed::{
        BulkCommand, BulkOperation, CheckedExit, Disposition, FailureReport, FailureResolution,
        Policy, RecordLocation, SetQueue, SettleCommand, Settlement,
    },
};
use trellis_rpc::codec::history::{RecordId, decode};
use trellis_types::{JobId, Seconds};

use super::replica::*;
use super::*;

fn set_history(node: &mut Replica, history: Option<Seconds>) {
    node.apply_commands(vec![Command::SetQueue(Box::new(SetQueue {
        tube: tube("mail"),
        version: None,
        policy: Policy {
            history,
            ..Policy::default()
        },
        salt: 3,
        queues_max: None,
        annotations: Default::default(),
    }))]);
}

/// Returns a directory whose store caches no bodies, and closes windows only on demand.
pub(super) fn uncached_dir() -> TestDir {
    TestDir::with(|options| {
        options.state.window_duration = Duration::from_secs(3600);
        options.state.body_cache_bytes = 0;
        options.state.body_read_time = Duration::ZERO;
    })
}

pub(super) fn replica_with_history(dir: &TestDir) -> Replica {
    let mut node = Replica::new(dir);
    node.apply(&trellis_queue::Entry {
        timestamp: Timestamp(2),
        content: EntryContent::Leader(vec![LeaderCommand::Set(Setting::FeatureLevel(3))]),
    });
    set_history(&mut node, Some(Seconds(3_600)));
    node
}

fn put_and_delete(node: &mut Replica, body: &'static str) {
    let job = node.put(body);
    node.apply_commands(vec![delete(job)]);
}

/// Returns the bodies in all history records, sorted by message ID.
pub(super) fn history_bodies(node: &Replica) -> Vec<(JobId, Bytes)> {
    let history = node.store.state.bodies().history(&node.machine);
    let mut bodies = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        let job = RecordId::from_key(key).unwrap().job;
        bodies.push((job, decode(job, value).unwrap().1));
        true
    };
    history.scan(vec![0]..vec![255], &mut visit).unwrap();
    bodies.sort();
    bodies
}

fn has_history_family(dir: &TestDir) -> bool {
    let path = dir.path().join("state");
    let path = crate::state::CurrentFile::read(&path)
        .unwrap()
        .unwrap()
        .generation_path(&path);
    let families = rocksdb::DB::list_cf(&rocksdb::Options::default(), path).unwrap();
    families.iter().any(|name| name == "archive")
}

/// Earlier releases must be able to read the table files of a snapshot.
#[test]
fn tables_of_jobs_and_history_have_format_7() {
    let dir = uncached_dir();
    let mut node = replica_with_history(&dir);
    node.put("waiting");
    put_and_delete(&mut node, "finished");
    node.write_all();
    node.store.state.flush();
    assert!(has_history_family(&dir));
    let mut formats = Vec::new();
    for entry in std::fs::read_dir(dir.path().join("state/1")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            // A table file ends with its format version (4 bytes) and a magic number (8 bytes).
            let table = std::fs::read(path).unwrap();
            let format = table[table.len() - 12..].first_chunk().unwrap();
            formats.push(u32::from_le_bytes(*format));
        }
    }
    formats.dedup();
    assert_eq!(formats, [7]);
}

#[test]
fn a_body_is_kept_whether_it_was_in_memory_or_on_disk() {
    let dir = uncached_dir();
    let mut node = replica_with_history(&dir);
    let stored = node.put("on disk");
    node.write_all();
    assert!(
        !has_history_family(&dir),
        "the previous release could not open a state with this family"
    );
    put_and_delete(&mut node, "in the open window");
    put_and_delete(&mut node, "");
    node.apply_commands(vec![delete(stored)]);
    let bodies = ["on disk", "in the open window", ""].map(Bytes::from);
    let expected: Vec<_> = (1..).map(JobId).zip(bodies).collect();
    assert_eq!(history_bodies(&node), expected);
    drop(node);
    assert_eq!(history_bodies(&Replica::load(dir.open())), expected);
}

#[test]
fn a_snapshot_has_the_history() {
    let (source, target) = (uncached_dir(), uncached_dir());
    let mut node = replica_with_history(&source);
    put_and_delete(&mut node, "a");
    let snapshot = node.snapshot();
    let mut other = Replica::new(&target);
    let received = snapshot::send(&*snapshot, &*other.store.state, |_, _| ()).unwrap();
    let loaded = snapshot::install(&other, received, snapshot.position()).unwrap();
    other.machine = loaded.machine;
    assert_eq!(history_bodies(&other), [(JobId(1), Bytes::from("a"))]);
}

#[test]
fn the_records_of_a_deleted_segment_are_deleted() {
    let dir = uncached_dir();
    let mut node = replica_with_history(&dir);
    put_and_delete(&mut node, "written");
    node.write_all();
    put_and_delete(&mut node, "not written yet");
    set_history(&mut node, None);
    set_history(&mut node, Some(Seconds(60)));
    put_and_delete(&mut node, "later");
    assert_eq!(history_bodies(&node), [(JobId(3), Bytes::from("later"))]);
}

#[test]
fn a_restored_state_has_a_gap_instead_of_the_history() {
    let (source, target) = (uncached_dir(), uncached_dir());
    let mut node = replica_with_history(&source);
    put_and_delete(&mut node, "a");
    backup::restore_backup(&target, &backup::write_backup(&node)).unwrap();
    let restored = Replica::load(target.open());
    assert_eq!(restored.machine.check(), Ok(()));
    let history = restored.machine.history(&tube("mail")).unwrap();
    assert_eq!(
        (history.bytes, history.complete_since),
        (0, node.machine.now())
    );
    assert_eq!(history_bodies(&restored), []);
}

/// Returns a node whose copier is paused, and whose jobs 1 and 2 are on disk.
fn replica_with_stored_jobs(dir: &TestDir, level: u32) -> Replica {
    let mut node = replica_with_history(dir);
    node.apply(&trellis_queue::Entry {
        timestamp: node.machine.now(),
        content: EntryContent::Leader(vec![LeaderCommand::Set(Setting::FeatureLevel(level))]),
    });
    node.store.state.pause_copier();
    node.put("one");
    node.put("two");
    node.write_all();
    node
}

fn both_jobs() -> [(JobId, Bytes); 2] {
    [(JobId(1), "one".into()), (JobId(2), "two".into())]
}

fn wait_until(condition: &str, is_reached: impl Fn() -> bool) {
    let start = std::time::Instant::now();
    while !is_reached() {
        assert!(
            start.elapsed() < Duration::from_secs(120),
            "timed out waiting until {condition}"
        );
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Waits until all bodies are copied into history. Returns whether the original bodies of jobs 1
/// and 2 are still on disk.
fn bodies_after_copying(node: &Replica) -> [bool; 2] {
    let state = &node.store.state;
    wait_until("the copier has finished", || !state.has_deferred_copies());
    [1, 2].map(|job| state.body_on_disk(JobId(job)).is_some())
}

#[test]
fn a_deferred_body_is_readable_and_is_copied_after_a_restart_or_an_install() {
    for (level, is_deferred) in [(5, false), (6, true)] {
        let (source, target) = (uncached_dir(), uncached_dir());
        let mut node = replica_with_stored_jobs(&source, level);
        // Pinning keeps the body on disk after job 2 is deleted. A restart normally removes such
        // bodies, but history still needs this one.
        let pin = node.pin_body(JobId(2), 3);
        node.apply_commands(vec![delete(JobId(1)), delete(JobId(2))]);
        assert_eq!(history_bodies(&node), both_jobs());
        assert_eq!(node.store.state.has_deferred_copies(), is_deferred);

        let (snapshot, mut other) = (node.snapshot(), Replica::new(&target));
        let received = snapshot::send(&*snapshot, &*other.store.state, |_, _| ()).unwrap();
        other.machine = snapshot::install(&other, received, snapshot.position())
            .unwrap()
            .machine;
        drop((pin, snapshot, node));
        for node in [other, Replica::load(source.open())] {
            assert_eq!(bodies_after_copying(&node), [false; 2]);
            assert_eq!(history_bodies(&node), both_jobs());
        }
    }
}

#[test]
fn the_copier_deletes_the_body_of_a_moved_job_only_if_the_job_is_gone() {
    let dir = uncached_dir();
    let mut node = replica_with_stored_jobs(&dir, 6);
    node.apply_commands(vec![Command::Bulk(Box::new(BulkCommand {
        tube: tube("mail"),
        jobs: vec![JobId(1), JobId(2)],
        phase: None,
        cutoff: node.machine.cutoff(),
        action: BulkOperation::Move(tube("default")),
    }))]);
    node.write_all();
    node.apply_commands(vec![delete(JobId(1))]);
    node.write_all();
    assert_eq!(history_bodies(&node), both_jobs());
    drop(node);
    let node = Replica::load(dir.open());
    assert_eq!(bodies_after_copying(&node), [false, true]);
    assert_eq!(history_bodies(&node), both_jobs());
}

#[test]
fn a_deferred_body_is_freed_with_its_segment() {
    let dir = uncached_dir();
    let mut node = replica_with_stored_jobs(&dir, 6);
    node.apply_commands(vec![delete(JobId(1))]);
    node.write_all();
    set_history(&mut node, None);
    node.write_all();
    drop(node);
    let node = Replica::load(dir.open());
    assert_eq!(bodies_after_copying(&node), [false, true]);
    assert_eq!(history_bodies(&node), []);
}

#[test]
fn large_records_are_in_blob_files_that_are_deleted_with_their_segments() {
    let dir = uncached_dir();
    let blob_files = || {
        let files = std::fs::read_dir(dir.path().join("state/1")).unwrap();
        files
            .flatten()
            .filter(|file| file.path().extension() == Some("blob".as_ref()))
            .count()
    };
    let mut node = replica_with_history(&dir);
    put_and_delete(&mut node, "x".repeat(1_000).leak());
    node.write_all();
    node.store.state.flush();
    assert_eq!(blob_files(), 1);
    set_history(&mut node, None);
    node.write_all();
    node.store.state.compact().unwrap();
    wait_until("the blob file is deleted", || blob_files() == 0);
}

/// Returns the non-empty bodies that a reader finds.
fn kept_bodies(history: &dyn HistorySource) -> Vec<Bytes> {
    let mut bodies = Vec::new();
    let mut visit = |_: &[u8], value: &[u8]| {
        bodies.push(decode(JobId(1), value).unwrap().1);
        true
    };
    history.scan(vec![0]..vec![255], &mut visit).unwrap();
    bodies.retain(|body| !body.is_empty());
    bodies.sort();
    bodies
}

/// Reserves job 1 and reports an error, so that its deletion makes it a failed job.
fn report_first_job(node: &mut Replica) {
    let report = Settlement {
        job: JobId(1),
        attempt: 0,
        disposition: Disposition::Report(FailureReport {
            error: "why".to_owned(),
            ..FailureReport::default()
        }),
        response: None,
    };
    let settle = SettleCommand {
        tube: tube("mail"),
        items: vec![report],
        receipt_handles: false,
    };
    node.apply_commands(vec![reserve()]);
    node.apply_commands(vec![Command::Settle(Box::new(settle))]);
}

#[test]
fn a_restore_keeps_a_failed_job_whatever_the_age_of_the_backup() {
    let (source, target) = (uncached_dir(), uncached_dir());
    let mut node = replica_with_stored_jobs(&source, trellis_queue::FEATURE_LEVEL);
    report_first_job(&mut node);
    // The copier is paused, so the records lack their bodies.
    node.apply_commands(vec![delete(JobId(1)), delete(JobId(2))]);
    let age = Duration::from_secs(20 * 86_400);
    let summary = backup::restore_after(&target, &backup::write_backup(&node), age).unwrap();
    assert_eq!((summary.failed_jobs, summary.missing_failed_jobs), (1, 0));

    let mut restored = Replica::load(target.open());
    // No leader has checked whether job 2 was a later run of job 1.
    assert_eq!(
        kept_bodies(&*restored.store.state.bodies().history(&restored.machine)),
        ["one", "two"]
    );
    restored.machine.apply(&trellis_queue::Entry {
        timestamp: node.machine.now().after_ms(age.as_millis() as u64),
        content: EntryContent::Leader(Vec::new()),
    });
    assert_eq!(restored.machine.check(), Ok(()));
    assert_eq!(restored.machine.failed_jobs(&tube("mail"), Timestamp(0)), 1);
}

#[test]
fn a_failed_job_outlasts_its_segment_and_an_earlier_reader_sees_no_move() {
    // Without a reader, the segment begins and ends within one window.
    for has_reader in [false, true] {
        let dir = uncached_dir();
        let mut node = replica_with_stored_jobs(&dir, trellis_queue::FEATURE_LEVEL);
        report_first_job(&mut node);
        node.apply_commands(vec![delete(JobId(1)), delete(JobId(2))]);
        let reader = has_reader.then(|| node.store.state.bodies().history(&node.machine));
        let budget = Setting::HistoryBytesMax(1);
        node.apply(&trellis_queue::Entry {
            timestamp: node.machine.now(),
            content: EntryContent::Leader(vec![LeaderCommand::Set(budget)]),
        });
        node.write_all();
        if let Some(reader) = reader {
            assert_eq!(kept_bodies(&*reader), ["one", "two"]);
        }
        drop(node);
        let node = Replica::load(dir.open());
        assert_eq!(bodies_after_copying(&node), [false; 2]);
        assert_eq!(
            kept_bodies(&*node.store.state.bodies().history(&node.machine)),
            ["one"]
        );

        let target = uncached_dir();
        backup::restore_backup(&target, &backup::write_backup(&node)).unwrap();
        let restored = Replica::load(target.open());
        assert_eq!(restored.machine.expired_failed_jobs(), 0);
        assert_eq!(
            kept_bodies(&*restored.store.state.bodies().history(&restored.machine)),
            ["one"]
        );
    }
}

#[test]
fn a_resolved_job_leaves_the_disk_although_its_retained_segment_stays() {
    let dir = uncached_dir();
    let mut node = replica_with_stored_jobs(&dir, trellis_queue::FEATURE_LEVEL);
    let settle = |job, attempt, disposition| {
        let item = Settlement {
            job,
            attempt,
            disposition,
            response: None,
        };
        Command::Settle(Box::new(SettleCommand {
            tube: tube("mail"),
            items: vec![item],
            receipt_handles: false,
        }))
    };
    let wait = |node: &mut Replica, ms| {
        node.apply(&trellis_queue::Entry {
            timestamp: node.machine.now().after_ms(ms),
            content: EntryContent::Leader(Vec::new()),
        });
    };
    for job in [JobId(1), JobId(2)] {
        let report = Disposition::Report(FailureReport {
            error: "why".to_owned(),
            ..FailureReport::default()
        });
        node.apply_commands(vec![reserve()]);
        node.apply_commands(vec![settle(job, 0, report), delete(job)]);
    }
    wait(&mut node, 30 * 86_400_000);
    let (segment, _) = node.machine.history_segments(&tube("mail"))[0];
    let exit = CheckedExit {
        location: RecordLocation {
            segment,
            position: 0,
        },
        checked_at: node.machine.now(),
        bytes: 3,
    };
    let dismissal = Disposition::Resolve(FailureResolution::Dismissed, exit);
    node.apply_commands(vec![settle(JobId(1), 1, dismissal)]);
    let kept = |node: &Replica| kept_bodies(&*node.store.state.bodies().history(&node.machine));
    assert_eq!(kept(&node), ["one", "two"]);
    wait(&mut node, 120_000);
    assert_eq!(kept(&node), ["two"]);
    node.write_all();
    drop(node);
    let node = Replica::load(dir.open());
    assert_eq!(bodies_after_copying(&node), [false; 2]);
    assert_eq!(kept(&node), ["two"]);
}

#[test]
fn only_the_prefix_of_a_large_body_is_copied_from_memory_or_from_disk() {
    let dir = uncached_dir();
    let mut node = replica_with_stored_jobs(&dir, 7);
    let body = Bytes::from(format!("start{}", "x".repeat(1 << 20)));
    let on_disk = node.put(body.clone());
    node.write_all();
    let in_memory = node.put(body.clone());
    node.apply_commands(vec![delete(on_disk), delete(in_memory)]);
    let expected = [on_disk, in_memory].map(|job| (job, body.slice(..4_096)));
    assert_eq!(history_bodies(&node), expected);
    assert!(node.store.state.has_deferred_copies());
    drop(node);
    let node = Replica::load(dir.open());
    assert_eq!(bodies_after_copying(&node), [true; 2]);
    assert!(node.store.state.body_on_disk(on_disk).is_none());
    assert_eq!(history_bodies(&node), expected);
}
