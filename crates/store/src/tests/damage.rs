//! Tests that damage to the files of a data directory is detected and quarantines the node.

use openraft::storage::RaftLogReader;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use trellis_consensus::StateStore;

use super::replica::*;
use super::*;
use crate::{Quarantine, QuarantineKind, rebuild};

/// Returns the crash image of a node with every kind of file: tables, blob files, a snapshot, and a
/// log that extends beyond the stored state.
fn populated_dir() -> TestDir {
    let dir = TestDir::with(|options| {
        options.state.window_duration = Duration::ZERO;
        // Small segments make the log span several files.
        options.log.segment_bytes = 64 * 1024;
    });
    let mut node = Replica::new(&dir);
    node.store
        .identity_store
        .set_name("trellis-0")
        .and_then(|()| node.store.identity_store.next_epoch().map(drop))
        .unwrap();
    let runtime = runtime();
    let vote = openraft::storage::RaftLogStorage::save_vote(
        &mut node.store.log,
        &trellis_consensus::raft::RaftVote {
            leader_id: trellis_consensus::raft::LeaderId {
                term: 1,
                node_id: NodeId(7),
            },
            committed: true,
        },
    );
    runtime.block_on(vote).unwrap();
    for round in 0..60_u8 {
        let noise: Vec<u8> = std::iter::repeat_with(rand::random).take(6_000).collect();
        node.put(noise);
        node.put(vec![round; 50]);
        // Large entries fill several segments.
        let log_entries = vec![super::entry(node.next_index, 4_000)];
        runtime
            .block_on(append(&mut node.store.log, log_entries))
            .unwrap();
        node.apply_commands(vec![]);
        if round == 30 {
            node.write_all();
            node.snapshot();
        }
    }
    node.write_all();
    node.store.state.flush();
    for _ in 0..20 {
        node.put("only in the log");
    }
    eventually(
        || node.store.log.synced_index(),
        |flushed| *flushed == Some(node.next_index - 1),
    );
    dir.crash_image()
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap()
}

/// All stored data on which a node relies when it starts and serves clients.
#[derive(Debug, PartialEq)]
struct StoredData {
    identity: crate::StoredIdentity,
    vote: u64,
    log: Vec<(u64, Vec<u8>)>,
    applied: Option<Position>,
    digest: u64,
    bodies: Vec<Bytes>,
}

/// Opens the directory and reads all its data, or returns the first error or failure.
fn read_stored_data(dir: &TestDir) -> Result<StoredData, String> {
    let mut store = dir.try_open().map_err(|error| error.to_string())?;
    let loaded = store.state.load().map_err(|error| error.to_string())?;
    let runtime = runtime();
    let mut reader = runtime.block_on(store.log.get_log_reader());
    let entries = runtime
        .block_on(reader.try_get_log_entries(0..u64::MAX))
        .map_err(|error| error.to_string())?;
    let mut bodies = Vec::new();
    for row in loaded.machine.rows() {
        if let trellis_queue::Row::Job(job) = row {
            let pinned = store.state.bodies().pin_body(job.id, job.body_bytes);
            bodies.push(pinned.read().map_err(|error| error.to_string())?);
        }
    }
    let data = StoredData {
        identity: store.identity.clone(),
        vote: store.log.vote_term(),
        log: entries
            .into_iter()
            .map(|entry| (entry.position().index, entry.to_bytes().to_vec()))
            .collect(),
        applied: loaded.applied,
        digest: loaded.machine.digest(),
        bodies,
    };
    match dir.failures().first() {
        None => Ok(data),
        Some(failure) => Err(failure.clone()),
    }
}

/// Classifies a file by its part of the store and its type, such as `state/sst`.
fn file_kind(path: &Path) -> String {
    let name = path.file_name().unwrap().to_string_lossy().into_owned();
    let dir = path.parent().unwrap().to_string_lossy().into_owned();
    let part = ["snapshots", "log", "state"]
        .into_iter()
        .find(|part| dir.contains(&format!("/{part}")))
        .unwrap_or("folder");
    let kind = match name.rsplit_once('.') {
        Some((_, extension)) => extension,
        None => name.split('-').next().unwrap_or(&name),
    };
    format!("{part}/{kind}")
}

/// Faults 33 to 35 and 38, for every kind of file. After a bit flip, the node either has exactly
/// the same data, or fails and cannot be opened again.
#[test]
fn one_flipped_bit_anywhere_is_harmless_or_detected() {
    let rounds: u64 = std::env::var("TRELLIS_ROUNDS").map_or(3, |text| text.parse().unwrap());
    let seed: u64 =
        std::env::var("TRELLIS_SEED").map_or_else(|_| rand::random(), |text| text.parse().unwrap());
    println!(
        "TRELLIS_ROUNDS={rounds} TRELLIS_SEED={seed} sh tests/scripts/cargo.sh test -p trellis-store one_flipped_bit -- --nocapture"
    );
    let mut random = StdRng::seed_from_u64(seed);
    let original = populated_dir();
    let before = read_stored_data(&original.crash_image()).unwrap();
    assert!(before.log.len() > 100 && before.vote == 1 && before.bodies.len() > 100);

    let mut kinds: std::collections::BTreeMap<String, Vec<PathBuf>> = Default::default();
    for (path, len) in list_files(&original.path()) {
        let path = path.strip_prefix(original.path()).unwrap().to_owned();
        if len > 0 {
            kinds
                .entry(file_kind(&original.path().join(&path)))
                .or_default()
                .push(path);
        }
    }
    for needed in [
        "log/segment",
        "state/sst",
        "state/blob",
        "state/MANIFEST",
        "state/CURRENT",
        "folder/FORMAT",
        "snapshots/manifest",
    ] {
        assert!(
            kinds.contains_key(needed),
            "no {needed} in {:?}",
            kinds.keys()
        );
    }
    for (kind, paths) in kinds {
        let (mut harmless, mut detected) = (0, 0);
        for round in 0..rounds {
            let image = original.crash_image();
            let path = &paths[random.random_range(0..paths.len())];
            let mut content = std::fs::read(image.path().join(path)).unwrap();
            let bit = random.random_range(0..content.len() * 8);
            content[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(image.path().join(path), content).unwrap();
            match read_stored_data(&image) {
                Ok(data) => {
                    harmless += 1;
                    assert!(
                        data == before,
                        "round {round}: bit {bit} of {path:?} is not noticed"
                    );
                }
                Err(reason) => {
                    detected += 1;
                    let second_error = match image.try_open() {
                        Ok(_) => panic!(
                            "round {round}: bit {bit} of {path:?} ({reason}), but it opens again"
                        ),
                        Err(error) => error,
                    };
                    let is_rejected = matches!(
                        second_error,
                        OpenError::Quarantined { .. }
                            | OpenError::NoFormat { .. }
                            | OpenError::NewerFormat { .. }
                            | OpenError::OlderFormat { .. }
                    );
                    assert!(
                        is_rejected,
                        "round {round}: bit {bit} of {path:?}: {reason}, then {second_error}"
                    );
                }
            }
        }
        println!("{kind}: {harmless} harmless, {detected} found");
    }
}

#[test]
fn a_damaged_directory_stays_quarantined_until_a_rebuild_moves_it_to_evidence() {
    let image = populated_dir();
    let path = list_files(&image.path())
        .into_iter()
        .map(|(path, _)| path)
        .find(|path| file_kind(path) == "log/segment")
        .unwrap();
    let mut content = std::fs::read(&path).unwrap();
    let flipped = content.len() / 2;
    content[flipped] ^= 1;
    std::fs::write(&path, &content).unwrap();

    assert!(matches!(
        image.try_open(),
        Err(OpenError::LogDamaged { .. })
    ));
    let quarantine = Quarantine::read(&image.path()).unwrap().unwrap();
    assert_eq!(quarantine.kind, QuarantineKind::Damaged);
    assert!(
        quarantine.reason.starts_with("the raft log is damaged: "),
        "{}",
        quarantine.reason
    );
    // The quarantine remains even if the damage disappears.
    content[flipped] ^= 1;
    std::fs::write(&path, &content).unwrap();
    assert!(matches!(
        image.try_open(),
        Err(OpenError::Quarantined { .. })
    ));

    let evidence = rebuild(&image.path()).unwrap();
    assert!(evidence.join("log").exists() && evidence.join("state/CURRENT").exists());
    let store = image.open();
    assert_eq!(store.log.last_index(), None);
    assert_eq!(store.quarantine_reason, None);
    assert_eq!(image.failures(), [""; 0]);
    assert!(
        matches!(rebuild(&image.path()), Err(OpenError::InUse { .. })),
        "a directory that is in use cannot be rebuilt"
    );
}

/// The log and the vote of a diverged node are still valid.
#[test]
fn a_diverged_directory_opens_and_reports_the_reason() {
    let dir = TestDir::new();
    drop(dir.open());
    let reason = "the state differs from those of a, b at index 7";
    Quarantine::diverged(reason).write(&dir.path()).unwrap();
    assert_eq!(dir.open().quarantine_reason.as_deref(), Some(reason));
}

/// Fault 36: all checksums are valid, but the rows do not match the stored digest, as after a lost
/// write.
#[test]
fn a_state_with_a_wrong_digest_is_rejected() {
    let dir = TestDir::with(|options| options.state.window_duration = Duration::ZERO);
    let mut node = Replica::new(&dir);
    node.put("x");
    node.write_all();
    node.store.state.flush();
    let generation = node.store.state.generation();
    let mut window = empty_window(&node);
    window.rows.clear();
    window.digest ^= 1;
    generation.write(&window).unwrap();
    node.store.state.flush();
    let image = dir.crash_image();
    let store = image.open();
    assert!(store.state.load().is_err());
    assert!(
        image.failures()[0].contains("state's digest is"),
        "{:?}",
        image.failures()
    );
    drop(store);
    assert!(matches!(
        image.try_open(),
        Err(OpenError::Quarantined { .. })
    ));
}

fn empty_window(node: &Replica) -> crate::state::WriteWindow {
    crate::state::WriteWindow {
        may_defer_copies: false,
        moves: Vec::new(),
        removals: Vec::new(),
        applied: at(node.next_index - 1),
        membership: Default::default(),
        digest: node.machine.digest(),
        rows: Vec::new(),
        encoded_rows: Vec::new(),
        bodies: Vec::new(),
        deleted_bodies: Vec::new(),
        new_orphans: Vec::new(),
        deleted_orphans: Vec::new(),
        records: Vec::new(),
        bytes: 0,
    }
}
