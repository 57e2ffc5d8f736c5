//! Tests of building, transferring and installing snapshots.

use std::fs;

use trellis_consensus::{LoadedState, Position, Snapshot, SnapshotReceiver, StateStore};

use super::replica::*;
use super::*;

fn window_per_entry_dir() -> TestDir {
    TestDir::with(|options| options.state.window_duration = Duration::ZERO)
}

/// Returns a node with 39 jobs whose bodies range from empty to a few kilobytes.
fn populated_replica(dir: &TestDir) -> Replica {
    let mut node = Replica::new(dir);
    for n in 0..40 {
        node.put(format!("letter {n} ").repeat(n * 20));
    }
    node.apply_commands(vec![reserve(), delete(trellis_types::JobId(3))]);
    node
}

/// Transfers `snapshot` to another store in chunks. `corrupt` may modify each chunk in transit.
pub(super) fn send(
    snapshot: &dyn Snapshot,
    to: &dyn StateStore,
    corrupt: impl Fn(&str, &mut Vec<u8>),
) -> io::Result<Box<dyn SnapshotReceiver>> {
    snapshot.verify()?;
    send_unverified(snapshot, to, corrupt)
}

fn send_unverified(
    snapshot: &dyn Snapshot,
    to: &dyn StateStore,
    corrupt: impl Fn(&str, &mut Vec<u8>),
) -> io::Result<Box<dyn SnapshotReceiver>> {
    let mut receiver = to.receive_snapshot()?;
    for file in snapshot.files() {
        receiver.begin_file(&file)?;
        let mut offset = 0;
        while offset < file.len {
            let mut chunk = snapshot.read(&file.name, offset, 1_000)?.to_vec();
            offset += chunk.len() as u64;
            corrupt(&file.name, &mut chunk);
            receiver.write(&chunk)?;
        }
    }
    receiver.finish()?;
    Ok(receiver)
}

pub(super) fn install(
    node: &Replica,
    received: Box<dyn SnapshotReceiver>,
    position: Position,
) -> io::Result<LoadedState> {
    let state = node.store.state.clone();
    node.block_on(async move { state.install(received, position).await })
}

fn file_names(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(dir)
        .unwrap()
        .map(|item| item.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn a_snapshot_installed_elsewhere_is_the_same_state() {
    let (source, target) = (window_per_entry_dir(), window_per_entry_dir());
    let node = populated_replica(&source);
    let snapshot = node.snapshot();
    assert_eq!(snapshot.position(), at(node.next_index - 1));

    let mut other = Replica::new(&target);
    other.put("of another life");
    let received = send(snapshot.as_ref(), other.store.state.as_ref(), |_, _| {}).unwrap();
    let loaded = install(&other, received, snapshot.position()).unwrap();
    assert_eq!(loaded.applied, Some(snapshot.position()));
    assert_eq!(loaded.machine.digest(), node.machine.digest());
    loaded.machine.check().unwrap();
    assert_eq!(other.store.state.completed_installs(), 1);
    let current = other.store.state.current_snapshot().unwrap().unwrap();
    assert_eq!(current.files(), snapshot.files());
    assert_eq!(
        file_names(&target.path().join("state")),
        ["2", "CURRENT"],
        "the old generation is deleted"
    );

    // The node continues from the snapshot, and finds the resulting state after a restart.
    other.machine = loaded.machine;
    other.next_index = node.next_index;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let purge = other.store.log.purge(at(node.next_index - 1).into());
    runtime.block_on(purge).unwrap();
    other.apply_commands(vec![]);
    other.put("news");
    let pinned = other.pin_body(trellis_types::JobId(40), "letter 39 ".len() * 39 * 20);
    assert_eq!(pinned.read().unwrap(), "letter 39 ".repeat(39 * 20));
    other.write_all();
    let digest = other.machine.digest();
    drop(pinned);
    drop(other);
    assert_eq!(Replica::load(target.open()).machine.digest(), digest);
    assert_eq!(target.failures(), [""; 0]);
}

/// Fault 35.
#[test]
fn a_snapshot_damaged_in_transit_is_rejected() {
    let (source, target) = (window_per_entry_dir(), window_per_entry_dir());
    let node = populated_replica(&source);
    let snapshot = node.snapshot();
    let other = Replica::new(&target);
    let digest = other.machine.digest();
    let to = other.store.state.as_ref();
    let rejection = send(snapshot.as_ref(), to, |name, chunk| {
        if name.ends_with(".sst") {
            chunk[0] ^= 1;
        }
    });
    assert_eq!(rejection.err().unwrap().kind(), io::ErrorKind::InvalidData);
    let rejection = send(snapshot.as_ref(), to, |_, chunk| {
        chunk.pop();
    });
    assert_eq!(rejection.err().unwrap().kind(), io::ErrorKind::InvalidData);
    assert_eq!(file_names(&target.path().join("snapshots")), [""; 0]);
    other.write_all();
    drop(other);
    assert_eq!(Replica::load(target.open()).machine.digest(), digest);
    assert_eq!(
        target.failures(),
        [""; 0],
        "a bad transfer must not stop the receiver"
    );
}

#[test]
fn a_snapshot_damaged_on_the_senders_disk_is_refused() {
    let (source, target) = (window_per_entry_dir(), window_per_entry_dir());
    let node = populated_replica(&source);
    let snapshot = node.snapshot();
    let other = Replica::new(&target);
    let snapshots = source.path().join("snapshots");
    let data = snapshots.join(&file_names(&snapshots)[0]).join("data");
    let victim = data.join(
        &snapshot
            .files()
            .iter()
            .find(|file| file.name.ends_with(".sst"))
            .unwrap()
            .name,
    );
    let mut bytes = fs::read(&victim).unwrap();
    bytes[10] ^= 1;
    fs::write(&victim, bytes).unwrap();
    let rejection = send_unverified(snapshot.as_ref(), other.store.state.as_ref(), |_, _| {});
    assert_eq!(rejection.err().unwrap().kind(), io::ErrorKind::InvalidData);
}

/// The transfer's checksums are valid in this case. The sender detects the damage when it builds or
/// sends the snapshot.
#[test]
fn a_snapshot_damaged_before_checksumming_is_rejected() {
    let target = window_per_entry_dir();
    let other = Replica::new(&target);
    let digest = other.machine.digest();
    let mut detections = Vec::new();
    for family in ["meta", "tubes", "jobs", "origins"] {
        let source = window_per_entry_dir();
        let node = populated_replica(&source);
        damage_table_of(&node, &source, family);
        let building = node.begin_snapshot();
        let Ok(snapshot) = node.block_on(building) else {
            detections.push((family, "while building"));
            continue;
        };
        let rejection = send(snapshot.as_ref(), other.store.state.as_ref(), |_, _| {});
        let Err(error) = rejection else {
            panic!("a snapshot with damaged {family} was accepted");
        };
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{family}");
        detections.push((family, "while sending"));
    }
    assert!(
        detections.contains(&("jobs", "while sending")),
        "nothing got as far as the transfer: {detections:?}"
    );
    assert_eq!(
        target.failures(),
        [""; 0],
        "a bad snapshot must not stop the receiver"
    );
    assert_eq!(file_names(&target.path().join("snapshots")), [""; 0]);
    other.write_all();
    drop(other);
    assert_eq!(Replica::load(target.open()).machine.digest(), digest);
}

/// A node of an earlier release sends the files of a snapshot without reading their values first.
#[test]
fn the_receiver_rejects_damaged_rows_that_the_sender_did_not_verify() {
    let (source, target) = (window_per_entry_dir(), window_per_entry_dir());
    let node = populated_replica(&source);
    damage_table_of(&node, &source, "jobs");
    let snapshot = node.snapshot();
    let other = Replica::new(&target);
    let rejection = send_unverified(snapshot.as_ref(), other.store.state.as_ref(), |_, _| {});
    assert_eq!(rejection.err().unwrap().kind(), io::ErrorKind::InvalidData);
    assert_eq!(source.failures(), [""; 0]);
    assert_eq!(target.failures(), [""; 0]);
    assert_eq!(file_names(&target.path().join("snapshots")), [""; 0]);
}

/// The receiver reads no bodies, and the transfer's checksums are valid, so only the sender can
/// detect this.
#[test]
fn a_node_with_a_damaged_body_reports_it_instead_of_sending_it() {
    for is_in_blob_file in [false, true] {
        let (source, target) = (window_per_entry_dir(), window_per_entry_dir());
        let mut node = populated_replica(&source);
        if is_in_blob_file {
            node.put("large ".repeat(5_000));
            node.write_all();
            node.store.state.flush();
            let state = source.path().join("state/1");
            let names = file_names(&state);
            let blob = names.iter().find(|name| name.ends_with(".blob")).unwrap();
            let mut bytes = fs::read(state.join(blob)).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            fs::write(state.join(blob), bytes).unwrap();
        } else {
            damage_table_of(&node, &source, "bodies");
        }
        let snapshot = node.snapshot();
        let other = Replica::new(&target);
        let rejection = send(snapshot.as_ref(), other.store.state.as_ref(), |_, _| {});
        assert_eq!(rejection.err().unwrap().kind(), io::ErrorKind::InvalidData);
        let damage = node.store.state.scrub_file().get().damage;
        assert!(
            damage.as_ref().unwrap().contains("the body of job"),
            "{damage:?}"
        );
        assert_eq!(source.failures(), [""; 0]);
        assert_eq!(
            crate::ScrubFile::open(Some(&source.path())).get().damage,
            damage
        );
        assert_eq!(target.failures(), [""; 0]);
    }
}

/// Flushes the state, and flips a bit in the table file of `family`. File numbers vary between
/// runs, so RocksDB is asked for the name.
pub(super) fn damage_table_of(node: &Replica, dir: &TestDir, family: &str) {
    node.write_all();
    node.store.state.flush();
    let state = dir.path().join("state/1");
    let options = rocksdb::Options::default();
    let families = rocksdb::DB::list_cf(&options, &state).unwrap();
    let db = rocksdb::DB::open_cf_for_read_only(&options, &state, families, false).unwrap();
    let tables = db.live_files().unwrap();
    let [table] = tables
        .iter()
        .filter(|table| table.column_family_name == family)
        .collect::<Vec<_>>()[..]
    else {
        panic!("expected exactly one table of {family}: {tables:?}");
    };
    let path = state.join(table.name.trim_start_matches('/'));
    let mut bytes = fs::read(&path).unwrap();
    bytes[10] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn unsafe_file_names_are_rejected() {
    let dir = window_per_entry_dir();
    let node = Replica::new(&dir);
    for name in [
        "../../FORMAT",
        "a/b",
        "",
        ".hidden",
        "LOCK",
        "LOG.old.1",
        "000001.log",
    ] {
        let mut receiver = node.store.state.receive_snapshot().unwrap();
        let file = trellis_consensus::SnapshotFile {
            name: name.to_owned(),
            len: 1,
            crc32c: 0,
        };
        let rejection = receiver.begin_file(&file).unwrap_err();
        assert_eq!(rejection.kind(), io::ErrorKind::InvalidData, "{name:?}");
    }
}

/// The position is read from the snapshot's own files (design 10.4), and a rejected snapshot
/// changes nothing (design 10.5).
#[test]
fn a_snapshot_at_an_unexpected_position_leaves_the_state_unchanged() {
    let (source, target) = (window_per_entry_dir(), window_per_entry_dir());
    let node = populated_replica(&source);
    let snapshot = node.snapshot();
    let mut other = Replica::new(&target);
    let received = send(snapshot.as_ref(), other.store.state.as_ref(), |_, _| {}).unwrap();
    let rejection = install(&other, received, at(999)).unwrap_err();
    assert_eq!(rejection.kind(), io::ErrorKind::InvalidData);
    other.put("life goes on");
    other.write_all();
    let digest = other.machine.digest();
    drop(other);
    assert_eq!(Replica::load(target.open()).machine.digest(), digest);
}

#[test]
fn a_replaced_snapshot_stays_readable_until_it_is_dropped() {
    let dir = window_per_entry_dir();
    let mut node = populated_replica(&dir);
    let first = node.snapshot();
    node.put("news");
    let second = node.snapshot();
    assert!(second.position() > first.position());
    let file = first
        .files()
        .into_iter()
        .find(|file| file.name.ends_with(".sst"))
        .unwrap();
    assert_eq!(
        first.read(&file.name, 0, usize::MAX).unwrap().len() as u64,
        file.len
    );
    assert_eq!(file_names(&dir.path().join("snapshots")).len(), 2);
    drop(first);
    assert_eq!(file_names(&dir.path().join("snapshots")).len(), 1);

    let third = node.snapshot();
    assert_eq!(
        third.position(),
        second.position(),
        "no entry was applied in between"
    );
    let position = second.position();
    drop((second, third, node));
    let current = dir.open().state.current_snapshot().unwrap().unwrap();
    assert_eq!(current.position(), position);
}

#[test]
fn an_install_supersedes_a_pending_snapshot_build() {
    let (source, target) = (window_per_entry_dir(), window_per_entry_dir());
    let node = populated_replica(&source);
    let snapshot = node.snapshot();
    let other = Replica::new(&target);
    let building = other.begin_snapshot();
    let received = send(snapshot.as_ref(), other.store.state.as_ref(), |_, _| {}).unwrap();
    install(&other, received, snapshot.position()).unwrap();
    let built = other.block_on(building).unwrap();
    assert_eq!(
        built.position(),
        snapshot.position(),
        "the build returns the installed snapshot"
    );
    assert_eq!(file_names(&target.path().join("snapshots")).len(), 1);
}

/// The build has already started and holds the build lock, and there is no earlier snapshot to
/// return.
#[test]
fn an_install_supersedes_a_first_snapshot_that_waits_for_the_disk() {
    let (source, target) = (window_per_entry_dir(), window_per_entry_dir());
    let node = populated_replica(&source);
    let snapshot = node.snapshot();
    let (store, disk) = target.open_faulty();
    let mut other = Replica::load(store);
    disk.set_hanging(true);
    other.apply(&open_incarnation());
    let building = other.begin_snapshot();
    let builder = std::thread::spawn(move || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.build().unwrap().block_on(building)
    });
    eventually(|| other.store.state.is_building(), |building| *building);
    let received = send(snapshot.as_ref(), other.store.state.as_ref(), |_, _| {}).unwrap();
    install(&other, received, snapshot.position()).unwrap();
    let built = builder.join().unwrap().map(|built| built.position());
    assert_eq!(built.unwrap(), snapshot.position());
    assert_eq!(target.failures(), [""; 0]);
    disk.set_hanging(false);
}

/// The install discards the old windows before consensus replaces the state machine. In between,
/// readers can still find a job whose body is gone.
#[test]
fn a_missing_body_pinned_during_an_install_is_not_damage() {
    let (source, target) = (window_per_entry_dir(), TestDir::with(|_| {}));
    let node = populated_replica(&source);
    let snapshot = node.snapshot();
    let deleted_job = trellis_types::JobId(3);
    let mut other = Replica::new(&target);
    for _ in 0..3 {
        other.put("of another life");
    }
    let received = send(snapshot.as_ref(), other.store.state.as_ref(), |_, _| {}).unwrap();
    let loaded = install(&other, received, snapshot.position()).unwrap();
    let pinned = other.pin_body(deleted_job, "of another life".len());
    assert_eq!(pinned.in_memory(), None);
    assert!(pinned.read().is_err());
    assert_eq!(target.failures(), [""; 0]);

    // Once the next entry is recorded, a missing body is damage again, except for pins from before
    // that entry.
    other.machine = loaded.machine;
    other.next_index = node.next_index;
    other.block_on(async {
        let mut log = other.store.log.clone();
        log.purge(at(node.next_index - 1).into()).await.unwrap();
    });
    other.apply_commands(vec![]);
    assert!(pinned.read().is_err());
    assert_eq!(target.failures(), [""; 0]);
    assert!(other.pin_body(deleted_job, 15).read().is_err());
    assert_eq!(target.failures().len(), 1, "{:?}", target.failures());
}

/// A leader would otherwise send that snapshot again and again to a follower that then needs purged
/// entries.
#[test]
fn a_snapshot_older_than_the_installed_state_is_removed_at_start() {
    let (source, target) = (window_per_entry_dir(), window_per_entry_dir());
    let node = populated_replica(&source);
    let snapshot = node.snapshot();
    let other = Replica::new(&target);
    assert!(other.snapshot().position() < snapshot.position());
    let before = target.crash_image();
    let received = send(snapshot.as_ref(), other.store.state.as_ref(), |_, _| {}).unwrap();
    install(&other, received, snapshot.position()).unwrap();
    // Simulate a kill after the state was replaced, but before the received snapshot became the
    // current one.
    let image = target.crash_image();
    let snapshots = image.path().join("snapshots");
    fs::remove_dir_all(&snapshots).unwrap();
    copy_dir(&before.path().join("snapshots"), &snapshots).unwrap();
    let reopened = Replica::load(image.open());
    assert_eq!(reopened.machine.digest(), node.machine.digest());
    assert!(reopened.store.state.current_snapshot().unwrap().is_none());
    assert_eq!(file_names(&snapshots), [""; 0]);
    assert_eq!(reopened.snapshot().position(), snapshot.position());
}

#[test]
fn partial_snapshots_and_generations_are_removed_after_a_crash() {
    let (source, target) = (window_per_entry_dir(), window_per_entry_dir());
    let node = populated_replica(&source);
    let snapshot = node.snapshot();
    let other = populated_replica(&target);
    other.snapshot();
    let mut receiver = other.store.state.receive_snapshot().unwrap();
    receiver.begin_file(&snapshot.files()[0]).unwrap();
    // Simulate a kill while a snapshot is being received and a new generation is partly created.
    fs::create_dir_all(target.path().join("state/2")).unwrap();
    let image = target.crash_image();
    assert_eq!(file_names(&image.path().join("snapshots")).len(), 2);
    let reopened = Replica::load(image.open());
    assert_eq!(reopened.machine.digest(), other.machine.digest());
    assert_eq!(file_names(&image.path().join("snapshots")).len(), 1);
    assert_eq!(file_names(&image.path().join("state")), ["1", "CURRENT"]);
}

#[test]
fn a_snapshot_with_a_damaged_manifest_is_discarded() {
    let dir = window_per_entry_dir();
    let node = populated_replica(&dir);
    node.snapshot();
    let image = dir.crash_image();
    let snapshots = image.path().join("snapshots");
    let manifest = snapshots.join(&file_names(&snapshots)[0]).join("manifest");
    let mut bytes = fs::read(&manifest).unwrap();
    bytes[7] ^= 1;
    fs::write(&manifest, bytes).unwrap();
    let reopened = Replica::load(image.open());
    assert!(reopened.store.state.current_snapshot().unwrap().is_none());
    assert_eq!(reopened.snapshot().position(), at(node.next_index - 1));
}

/// A state of 300 GB has thousands of tables, which can exceed the process's limit of open files.
#[test]
fn verifying_a_snapshot_with_many_tables_opens_few_files() {
    let dir = TestDir::with(|options| options.state.table_bytes = 4 * 1024);
    let mut node = Replica::new(&dir);
    for _ in 0..500 {
        let noise: String = (0..4_000)
            .map(|_| char::from(rand::random_range(b' '..b'~')))
            .collect();
        node.put(noise);
    }
    node.write_all();
    node.store.state.flush();
    // These deletions overlap the first table, so the compaction rewrites it as many small tables
    // instead of just moving it.
    node.apply_commands(vec![
        delete(trellis_types::JobId(1)),
        delete(trellis_types::JobId(500)),
    ]);
    node.write_all();
    node.store.state.flush();
    node.store.state.compact().unwrap();
    let snapshot = node.snapshot();
    let is_table = |file: &trellis_consensus::SnapshotFile| file.name.ends_with(".sst");
    let tables = snapshot
        .files()
        .iter()
        .filter(|file| is_table(file))
        .count();
    assert!(tables > 80, "only {tables} tables");

    let snapshots = dir.path().join("snapshots");
    let data = snapshots.join(&file_names(&snapshots)[0]).join("data");
    let open_files = crate::state::verify_state_and_inspect(&data, || {
        let files = fs::read_dir("/proc/self/fd").unwrap();
        let paths = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
        paths.filter(|path| path.starts_with(&data)).count()
    });
    let open_files = open_files.unwrap();
    assert!(open_files < 70, "{open_files} files are open");
}
