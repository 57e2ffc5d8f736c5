//! Message history on disk: bodies, restarts, snapshots, deletion and backups.

use trellis_consensus::StateStore as _;
use trellis_queue::{
    Command, Content, LeaderCommand, Setting,
    managed::{Policy, SetQueue},
};
use trellis_rpc::queue::archive::{RecordId, decode};
use trellis_types::{JobId, Seconds};

use super::replica::*;
use super::*;

fn keep(node: &mut Replica, history: Option<Seconds>) {
    node.tell(vec![Command::SetQueue(Box::new(SetQueue {
        tube: tube("mail"),
        version: None,
        policy: Policy {
            history,
            ..Policy::default()
        },
        salt: 3,
        notes: Default::default(),
    }))]);
}

/// A folder whose windows close only when they are needed, and that caches no bodies.
fn folder() -> Folder {
    Folder::with(|options| {
        options.state.window = Duration::from_secs(3600);
        options.state.body_cache_bytes = 0;
    })
}

fn keeping(folder: &Folder) -> Replica {
    let mut node = Replica::new(folder);
    node.apply(&trellis_queue::Entry {
        at: Timestamp(2),
        content: Content::Leader(vec![LeaderCommand::Set(Setting::FeatureLevel(3))]),
    });
    keep(&mut node, Some(Seconds(3_600)));
    node
}

fn finish(node: &mut Replica, body: &'static str) {
    let job = node.put(body);
    node.tell(vec![delete(job)]);
}

/// The bodies of all records, by message ID.
fn kept(node: &Replica) -> Vec<(JobId, Bytes)> {
    let archive = node.opened.state.bodies().archive(&node.machine);
    let mut found = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        let job = RecordId::of_key(key).unwrap().job;
        found.push((job, decode(job, value).unwrap().1));
        true
    };
    archive.scan(vec![0]..vec![255], &mut visit).unwrap();
    found.sort();
    found
}

fn has_family(folder: &Folder) -> bool {
    let path = folder.path().join("state");
    let path = crate::state::Pointer::read(&path)
        .unwrap()
        .unwrap()
        .path(&path);
    let families = rocksdb::DB::list_cf(&rocksdb::Options::default(), path).unwrap();
    families.iter().any(|name| name == "archive")
}

/// Earlier releases must be able to read the table files of a snapshot.
#[test]
fn tables_of_jobs_and_history_have_format_7() {
    let folder = folder();
    let mut node = keeping(&folder);
    node.put("waiting");
    finish(&mut node, "finished");
    node.settle();
    node.opened.state.flush();
    assert!(has_family(&folder));
    let mut formats = Vec::new();
    for entry in std::fs::read_dir(folder.path().join("state/1")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            // A table ends with its format and a magic number of eight bytes.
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
    let folder = folder();
    let mut node = keeping(&folder);
    let stored = node.put("on disk");
    node.settle();
    assert!(
        !has_family(&folder),
        "the previous release could not open it"
    );
    finish(&mut node, "in the open window");
    finish(&mut node, "");
    node.tell(vec![delete(stored)]);
    let bodies = ["on disk", "in the open window", ""].map(Bytes::from);
    let expected: Vec<_> = (1..).map(JobId).zip(bodies).collect();
    assert_eq!(kept(&node), expected);
    drop(node);
    assert_eq!(kept(&Replica::load(folder.open())), expected);
}

#[test]
fn a_snapshot_has_the_history() {
    let (here, there) = (folder(), folder());
    let mut node = keeping(&here);
    finish(&mut node, "a");
    let snapshot = node.snapshot();
    let mut other = Replica::new(&there);
    let received = snapshot::send(&*snapshot, &*other.opened.state, |_, _| ()).unwrap();
    let loaded = snapshot::install(&other, received, snapshot.position()).unwrap();
    other.machine = loaded.machine;
    assert_eq!(kept(&other), [(JobId(1), Bytes::from("a"))]);
}

#[test]
fn the_records_of_a_deleted_segment_are_deleted() {
    let folder = folder();
    let mut node = keeping(&folder);
    finish(&mut node, "written");
    node.settle();
    finish(&mut node, "not written yet");
    keep(&mut node, None);
    keep(&mut node, Some(Seconds(60)));
    finish(&mut node, "later");
    assert_eq!(kept(&node), [(JobId(3), Bytes::from("later"))]);
}

#[test]
fn a_restored_state_has_a_gap_instead_of_the_history() {
    let (here, there) = (folder(), folder());
    let mut node = keeping(&here);
    finish(&mut node, "a");
    backup::restored(&there, &backup::saved(&node)).unwrap();
    let restored = Replica::load(there.open());
    assert_eq!(restored.machine.check(), Ok(()));
    let archive = restored.machine.archive(&tube("mail")).unwrap();
    assert_eq!(
        (archive.bytes, archive.complete_since),
        (0, node.machine.now())
    );
    assert_eq!(kept(&restored), []);
}
