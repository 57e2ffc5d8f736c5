//! Tests of the rules between the log and the stored state: purging, and the consistency checks at
//! startup.

use openraft::storage::RaftLogReader;
use trellis_consensus::StateStore;

use super::replica::*;
use super::*;

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap()
}

/// Design 10.3.
#[test]
fn the_log_continues_after_a_purge_up_to_a_snapshot() {
    let dir = TestDir::with(|options| options.state.window_duration = Duration::ZERO);
    let mut node = Replica::new(&dir);
    for _ in 0..20 {
        node.put("x");
    }
    let snapshot = node.snapshot().position();
    let runtime = runtime();
    let purge = node.store.log.purge(snapshot.into());
    runtime.block_on(purge).unwrap();
    node.put("behind");
    eventually(
        || node.store.log.synced_index(),
        |synced| *synced == Some(node.next_index - 1),
    );

    let image = dir.crash_image();
    let mut reopened = image.open();
    assert_eq!(reopened.log.purged_index(), Some(snapshot.index));
    let state = runtime.block_on(reopened.log.get_log_state()).unwrap();
    assert_eq!(state.last_purged_log_id, Some(snapshot.into()));
    assert_eq!(state.last_log_id, Some(at(node.next_index - 1).into()));
    let loaded = reopened.state.load().unwrap();
    assert!(loaded.applied >= Some(snapshot));
    let mut reader = runtime.block_on(reopened.log.get_log_reader());
    let remaining = runtime
        .block_on(reader.try_get_log_entries(0..100))
        .unwrap();
    assert_eq!(
        remaining.len(),
        1,
        "only the entry after the snapshot remains"
    );
}

/// A snapshot also includes the windows that were written while it was built. The log must be
/// allowed to purge those entries too, or a busy node would stop at its first purge.
#[test]
fn a_snapshot_built_under_load_lets_the_log_be_purged_up_to_it() {
    let dir = TestDir::with(|options| options.state.window_duration = Duration::ZERO);
    let mut node = Replica::new(&dir);
    let mut newer_snapshots = 0;
    for round in 0..200 {
        let requested = node.next_index - 1;
        let building = node.begin_snapshot();
        let builder = std::thread::spawn(move || runtime().block_on(building).unwrap().position());
        while !builder.is_finished() {
            node.put("meanwhile");
        }
        let snapshot = builder.join().unwrap();
        let purge = node.store.log.purge(snapshot.into());
        let purged = runtime().block_on(purge);
        assert!(purged.is_ok(), "round {round}: {:?}", dir.failures());
        newer_snapshots += usize::from(snapshot.index > requested);
        if newer_snapshots == 20 {
            let loaded = dir.crash_image().open().state.load().unwrap();
            assert!(
                loaded.applied >= Some(snapshot),
                "the state must survive a kill directly after the purge"
            );
            return;
        }
    }
    panic!("only {newer_snapshots} of 200 snapshots were newer than the requested position");
}

#[test]
fn a_purge_beyond_the_durable_state_stops_the_node() {
    let dir = TestDir::new();
    let mut node = Replica::new(&dir);
    for _ in 0..5 {
        node.put("x");
    }
    let last = at(node.next_index - 1);
    assert!(
        runtime()
            .block_on(node.store.log.purge(last.into()))
            .is_err()
    );
    assert_eq!(dir.failures().len(), 1, "{:?}", dir.failures());
}

/// The state is never ahead of the synced log, so it reveals a log that has lost its end, for
/// example through an old copy or a lost write.
#[test]
fn a_log_that_ends_before_the_state_is_refused() {
    let dir = TestDir::with(|options| options.state.window_duration = Duration::ZERO);
    let mut node = Replica::new(&dir);
    node.put("x");
    let old = dir.crash_image();
    for _ in 0..5 {
        node.put("x");
    }
    node.snapshot();
    let image = dir.crash_image();
    std::fs::remove_dir_all(image.path().join("log")).unwrap();
    copy_dir(&old.path().join("log"), &image.path().join("log")).unwrap();
    match image.try_open() {
        Err(OpenError::LogDamaged { detail, .. }) => {
            assert!(
                detail.contains("but the state has applied entry 6"),
                "{detail}"
            );
        }
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("the directory was opened"),
    }
}

#[test]
fn a_log_that_starts_after_the_state_is_rejected() {
    let dir = TestDir::with(|options| options.state.window_duration = Duration::ZERO);
    let mut node = Replica::new(&dir);
    node.put("x");
    node.snapshot();
    let old = dir.crash_image();
    for _ in 0..5 {
        node.put("x");
    }
    let snapshot = node.snapshot().position();
    runtime()
        .block_on(node.store.log.purge(snapshot.into()))
        .unwrap();
    node.put("x");
    eventually(
        || node.store.log.synced_index(),
        |synced| *synced == Some(node.next_index - 1),
    );
    let image = dir.crash_image();
    for part in ["state", "snapshots"] {
        std::fs::remove_dir_all(image.path().join(part)).unwrap();
        copy_dir(&old.path().join(part), &image.path().join(part)).unwrap();
    }
    assert!(matches!(
        image.try_open(),
        Err(OpenError::LogDamaged { .. })
    ));
}

/// An install replaces `CURRENT` before the log is purged, so after a crash between the two, the
/// state is legitimately ahead of the log.
#[test]
fn a_crash_right_after_an_install_is_not_reported_as_damage() {
    let dirs =
        [(); 2].map(|()| TestDir::with(|options| options.state.window_duration = Duration::ZERO));
    let mut node = Replica::new(&dirs[0]);
    for _ in 0..10 {
        node.put("x");
    }
    let snapshot = node.snapshot();
    let other = Replica::new(&dirs[1]);
    let state = other.store.state.clone();
    let mut receiver = state.receive_snapshot().unwrap();
    for file in snapshot.files() {
        receiver.begin_file(&file).unwrap();
        let len = usize::try_from(file.len).unwrap();
        receiver
            .write(&snapshot.read(&file.name, 0, len).unwrap())
            .unwrap();
    }
    receiver.finish().unwrap();
    other
        .block_on(async { state.install(receiver, snapshot.position()).await })
        .unwrap();

    let image = dirs[1].crash_image();
    let mut reopened = Replica::load(image.open());
    assert_eq!(reopened.machine.digest(), node.machine.digest());
    assert_eq!(reopened.store.log.last_index(), Some(0));
    // openraft purges the log like this when it starts with a state that is ahead of it.
    runtime()
        .block_on(reopened.store.log.purge(snapshot.position().into()))
        .unwrap();
    reopened.apply_commands(vec![]);
    eventually(
        || reopened.store.log.synced_index(),
        |synced| *synced == Some(reopened.next_index - 1),
    );
    assert_eq!(image.failures(), [""; 0]);
}

#[test]
fn purging_frees_disk_space() {
    let dir = TestDir::with(|options| options.state.window_duration = Duration::ZERO);
    let mut node = Replica::new(&dir);
    let log_entries: Vec<_> = (1..=300)
        .map(|index| {
            // The log does not compress entries, but random data keeps the test independent of
            // that.
            let noise: Vec<u8> = std::iter::repeat_with(rand::random).take(100_000).collect();
            let payload = Payload {
                batches: vec![noise.into()],
                ..Payload::default()
            };
            Entry::new_normal(log_id(index), payload)
        })
        .collect();
    let runtime = runtime();
    for chunk in log_entries.chunks(20) {
        runtime
            .block_on(append(&mut node.store.log, chunk.to_vec()))
            .unwrap();
    }
    for _ in 0..300 {
        node.put("x");
    }
    let size = || -> u64 {
        let files = list_files(&dir.path().join("log"));
        files.iter().map(|(_, len)| len).sum()
    };
    assert!(size() > 25_000_000, "{} bytes", size());
    let snapshot = node.snapshot().position();
    assert_eq!(snapshot.index, 300);
    runtime
        .block_on(node.store.log.purge(snapshot.into()))
        .unwrap();
    // The purged segments are freed by the write that follows the purge. The purge is not awaited,
    // so the first entry can share its write.
    for index in [301, 302] {
        runtime
            .block_on(append(&mut node.store.log, vec![entry(index, 10)]))
            .unwrap();
    }
    eventually(size, |size| *size < 5_000_000);
    assert_eq!(dir.failures(), [""; 0]);
}
