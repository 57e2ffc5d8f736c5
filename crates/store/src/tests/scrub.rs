//! Finding damage with a scrub, and removing it with a salvage.

use std::fs;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use trellis_consensus::StateStore as _;
use trellis_queue::{EntryContent, Feature, LeaderCommand, Setting};
use trellis_rpc::codec::history::decode;
use trellis_types::JobId;

use super::history::{history_bodies, replica_with_history, uncached_dir};
use super::replica::*;
use super::*;
use crate::{scrub, state::SalvageSummary};

const TABLE_BODY_BYTES: usize = 200;
const BLOB_BODY_BYTES: usize = 30_000;

/// Returns a body that does not compress, so that it can be found in a file.
fn body(job: u64, bytes: usize) -> Vec<u8> {
    let mut random = StdRng::seed_from_u64(job);
    (0..bytes).map(|_| random.random::<u8>()).collect()
}

fn node_with_jobs(dir: &TestDir, bytes: usize) -> Replica {
    let mut node = replica_with_history(dir);
    for job in 1..=3 {
        assert_eq!(node.put(body(job, bytes)), JobId(job));
    }
    node.snapshot();
    node
}

/// Flips a bit in the newest file that contains the body of `job`.
fn damage_body(dir: &TestDir, job: u64) {
    let start = body(job, 64);
    for (path, _) in list_files(&dir.path().join("state")).into_iter().rev() {
        let mut content = fs::read(&path).unwrap_or_default();
        if let Some(offset) = content.windows(32).position(|part| part == &start[32..]) {
            content[offset] ^= 1;
            fs::write(path, content).unwrap();
            return;
        }
    }
    panic!("no file contains the body of job {job}");
}

fn salvage(
    dir: &TestDir,
    donors: &[PathBuf],
    discard: &[JobId],
) -> Result<SalvageSummary, OpenError> {
    crate::salvage(&dir.path(), dir.options.clone(), donors, discard)
}

/// Returns the first log segment that has been written to.
fn live_segment(dir: &TestDir) -> PathBuf {
    let files = list_files(&dir.path().join("log"));
    let mut paths = files.into_iter().map(|(path, _)| path);
    paths
        .find(|path| {
            fs::read(path)
                .unwrap_or_default()
                .iter()
                .any(|byte| *byte != 0)
        })
        .unwrap()
}

fn finding(dir: &TestDir, node: &Replica) -> Option<String> {
    scrub(&dir.path(), &node.store.log, &node.store.state).unwrap()
}

#[test]
fn a_scrub_names_the_job_of_a_damaged_body_and_stops_nothing() {
    for bytes in [TABLE_BODY_BYTES, BLOB_BODY_BYTES] {
        let dir = uncached_dir();
        let node = node_with_jobs(&dir, bytes);
        assert_eq!(finding(&dir, &node), None);
        // A cached copy must not hide the damage.
        node.store.state.body_on_disk(JobId(1)).unwrap();
        damage_body(&dir, 1);
        let damage = finding(&dir, &node).unwrap();
        assert!(damage.contains("the body of job 1 "), "{damage}");
        assert_eq!(dir.failures(), [""; 0]);
    }
}

#[test]
fn a_scrub_finds_a_damaged_log_sector() {
    let dir = uncached_dir();
    let node = Replica::new(&dir);
    node.write_all();
    assert_eq!(finding(&dir, &node), None);
    let (path, _) = list_files(&dir.path().join("log")).remove(0);
    let mut content = fs::read(&path).unwrap();
    content[100] ^= 1;
    fs::write(path, content).unwrap();
    assert!(finding(&dir, &node).unwrap().contains("the raft log"));
    assert_eq!(dir.failures(), [""; 0]);
}

#[test]
fn a_scrub_that_cannot_complete_has_no_result() {
    let dir = uncached_dir();
    let (store, disk) = dir.open_faulty();
    let mut node = Replica::load(store);
    node.apply(&open_incarnation());
    node.write_all();
    disk.unreadable.store(true, Ordering::SeqCst);
    assert!(scrub(&dir.path(), &node.store.log, &node.store.state).is_err());
    assert_eq!(dir.failures(), [""; 0]);
}

#[test]
fn a_salvage_takes_damaged_bodies_from_another_node() {
    for bytes in [TABLE_BODY_BYTES, BLOB_BODY_BYTES] {
        let dir = uncached_dir();
        let digest = node_with_jobs(&dir, bytes).machine.digest();
        let donor = dir.crash_image();
        damage_body(&dir, 2);
        if bytes == BLOB_BODY_BYTES {
            damage_body(&donor, 3);
        }
        let summary = salvage(&dir, &[donor.path()], &[JobId(2)]).unwrap();
        assert!(summary.discarded.is_empty(), "{summary:?}");
        let node = Replica::load(dir.open());
        assert_eq!(node.machine.digest(), digest);
        assert_eq!(finding(&dir, &node), None);
        for job in 1..=3 {
            assert_eq!(
                node.pin_body(JobId(job), bytes).read().unwrap(),
                body(job, bytes)
            );
        }
    }
}

#[test]
fn a_job_without_an_intact_body_can_be_discarded_alone_with_history() {
    let dir = uncached_dir();
    let job = JobId(2);
    let digest = node_with_jobs(&dir, BLOB_BODY_BYTES).machine.digest();
    damage_body(&dir, job.0);
    crate::Quarantine::damaged("a body")
        .write(&dir.path())
        .unwrap();
    let refusal = format!("{:?}", salvage(&dir, &[], &[]));
    assert!(refusal.contains("--discard 2"), "{refusal}");
    assert_eq!(salvage(&dir, &[], &[job]).unwrap().discarded, [job]);

    let mut node = Replica::load(dir.open());
    assert_eq!(node.machine.digest(), digest);
    assert!(node.pin_body(job, BLOB_BODY_BYTES).read().is_err());
    // The queue's settings and the three puts were batches 1 to 4.
    let deletion = batch_entry(node.next_index, 5, 1, vec![delete(job)]);
    node.apply(&deletion);
    let mut keeps_body = Vec::new();
    let mut visit = |_: &[u8], value: &[u8]| {
        keeps_body.push(decode(job, value).unwrap().0.exit.unwrap().keeps_body);
        true
    };
    let history = node.store.state.bodies().history(&node.machine);
    history.scan(vec![0]..vec![255], &mut visit).unwrap();
    assert_eq!(keeps_body, [false]);
    assert_eq!(dir.failures(), [""; 0]);
}

#[test]
fn a_salvage_keeps_the_history_around_a_damaged_record() {
    let dir = uncached_dir();
    let mut node = replica_with_history(&dir);
    for number in 1..=3 {
        let job = node.put(body(number, BLOB_BODY_BYTES));
        node.apply_commands(vec![delete(job)]);
    }
    node.snapshot();
    drop(node);
    damage_body(&dir, 2);
    assert_eq!(salvage(&dir, &[], &[]).unwrap().history_gaps, 1);
    let kept = history_bodies(&Replica::load(dir.open()));
    let jobs: Vec<u64> = kept.iter().map(|(job, _)| job.0).collect();
    assert_eq!(jobs, [1, 3]);
}

#[test]
fn a_scrub_finds_a_missing_or_invalid_file_that_a_start_needs() {
    let dir = uncached_dir();
    let node = node_with_jobs(&dir, TABLE_BODY_BYTES);
    for name in ["FORMAT", "state/CURRENT"] {
        let path = dir.path().join(name);
        let content = fs::read(&path).unwrap();
        fs::write(&path, "garbage").unwrap();
        assert!(finding(&dir, &node).unwrap().contains("invalid content"));
        fs::remove_file(&path).unwrap();
        assert!(finding(&dir, &node).unwrap().contains(name));
        fs::write(&path, content).unwrap();
    }
    fs::remove_file(live_segment(&dir)).unwrap();
    assert!(finding(&dir, &node).unwrap().contains("segment is missing"));
}

#[test]
fn a_salvage_refuses_a_log_that_a_start_would_refuse() {
    for is_deleted in [false, true] {
        let dir = uncached_dir();
        drop(node_with_jobs(&dir, TABLE_BODY_BYTES));
        let path = live_segment(&dir);
        if is_deleted {
            fs::remove_file(path).unwrap();
        } else {
            let mut content = fs::read(&path).unwrap();
            content[..512].fill(0);
            fs::write(path, content).unwrap();
        }
        let refusal = format!("{:?}", salvage(&dir, &[], &[]));
        assert!(refusal.contains("the raft log"), "{refusal}");
        assert!(!dir.path().join("evidence").exists());
    }
}

#[test]
fn a_salvage_takes_a_body_from_its_own_snapshot_and_keeps_that_as_evidence() {
    let original = uncached_dir();
    drop(node_with_jobs(&original, BLOB_BODY_BYTES));
    // In a copy, as after a compaction, the snapshot shares no file with the state.
    let dir = original.crash_image();
    damage_body(&dir, 2);
    assert_eq!(salvage(&dir, &[], &[]).unwrap().repaired, 1);
    let evidence = list_files(&dir.path().join("evidence"));
    assert!(evidence.iter().any(|(path, _)| path.ends_with("manifest")));
}

#[test]
fn a_salvage_takes_a_body_that_history_awaits_from_another_node() {
    for has_donor_copied in [false, true] {
        let dir = uncached_dir();
        let mut node = node_with_jobs(&dir, BLOB_BODY_BYTES);
        let level = Setting::FeatureLevel(Feature::DeferredCopies.level());
        node.apply(&trellis_queue::Entry {
            timestamp: node.machine.now(),
            content: EntryContent::Leader(vec![LeaderCommand::Set(level)]),
        });
        node.store.state.pause_copier();
        node.apply_commands(vec![delete(JobId(2))]);
        node.snapshot();
        drop(node);
        let donor = dir.crash_image();
        if has_donor_copied {
            let other = Replica::load(donor.open());
            eventually(
                || other.store.state.has_deferred_copies(),
                |is_pending| !*is_pending,
            );
            other.store.state.generation().flush().unwrap();
        }
        damage_body(&dir, 2);
        assert_eq!(salvage(&dir, &[donor.path()], &[]).unwrap().repaired, 1);
        let kept = history_bodies(&Replica::load(dir.open()));
        assert_eq!(kept, [(JobId(2), Bytes::from(body(2, BLOB_BODY_BYTES)))]);
    }
}
