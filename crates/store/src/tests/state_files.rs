//! Tests of the stored state's files: compaction, damage and an interrupted first start.

use trellis_consensus::StateStore;
use trellis_types::JobId;

use super::replica::*;
use super::snapshot::damage_table_of;
use super::state_store::{long_windows, window_per_entry};
use super::*;

fn sst_and_blob_files(dir: &TestDir) -> (Vec<PathBuf>, Vec<PathBuf>) {
    let state = dir.path().join("state/1");
    let with_suffix = |with_suffix| {
        let names = list_files(&state).into_iter().map(|(path, _)| path);
        names
            .filter(|path| path.to_string_lossy().ends_with(with_suffix))
            .collect()
    };
    (with_suffix(".sst"), with_suffix(".blob"))
}

fn flip_bit_in_each(files: &[PathBuf]) {
    for file in files {
        let mut bytes = std::fs::read(file).unwrap();
        // This offset is after any header, and before any index or footer.
        bytes[40] ^= 1;
        std::fs::write(file, bytes).unwrap();
    }
}

/// Rewriting a large backlog would fill the disk before it freed any space.
#[test]
fn compaction_does_not_rewrite_blob_files_with_little_garbage() {
    let dir = TestDir::with(long_windows);
    let mut node = Replica::new(&dir);
    let write_and_flush = |node: &Replica| {
        node.write_all();
        node.store.state.generation().flush().unwrap();
    };
    let mut written = Vec::new();
    for round in 0..12_u64 {
        for _ in 0..10 {
            node.put("letter".repeat(2_000));
        }
        // Workers delete the oldest jobs, so the key ranges of all table files overlap.
        node.apply_commands(vec![delete(JobId(round + 1))]);
        write_and_flush(&node);
        let files = sst_and_blob_files(&dir).1;
        written.extend(
            files
                .into_iter()
                .filter(|file| !written.contains(file))
                .collect::<Vec<_>>(),
        );
    }
    node.store.state.compact().unwrap();
    // Only the first blob file is gone, because all its jobs are deleted.
    assert_eq!(sst_and_blob_files(&dir).1, written[1..]);
    // Deleting the first half of the jobs frees about half of the files.
    node.apply_commands((13..=60).map(|job| delete(JobId(job))).collect());
    write_and_flush(&node);
    node.store.state.compact().unwrap();
    let remaining = sst_and_blob_files(&dir).1;
    assert!(remaining.len() <= written.len() / 2 + 1, "{remaining:?}");
}

#[test]
fn compaction_frees_blob_files_that_a_few_remaining_jobs_keep() {
    let dir = TestDir::with(long_windows);
    let mut node = Replica::new(&dir);
    for _ in 0..12 {
        for _ in 0..10 {
            node.put("letter".repeat(2_000));
        }
        node.write_all();
        node.store.state.generation().flush().unwrap();
    }
    let blob_bytes = || -> u64 {
        let files = sst_and_blob_files(&dir).1;
        files
            .iter()
            .map(|file| file.metadata().unwrap().len())
            .sum()
    };
    let full = blob_bytes();
    let drained = (1..=120).filter(|job| job % 10 != 0);
    node.apply_commands(drained.map(|job| delete(JobId(job))).collect());
    node.write_all();
    node.store.state.compact().unwrap();
    assert!(blob_bytes() < full / 5, "{} of {full} bytes", blob_bytes());
}

/// Fault 34.
#[test]
fn a_flipped_bit_in_the_rows_is_detected_at_startup() {
    // Opening reads some tables, such as that of the meta row. Damage to the jobs alone may be
    // found only by loading.
    for only_jobs in [false, true] {
        let dir = TestDir::with(window_per_entry);
        let mut node = Replica::new(&dir);
        node.put("x");
        node.write_all();
        node.store.state.flush();
        if only_jobs {
            damage_table_of(&node, &dir, "jobs");
        }
        let image = dir.crash_image();
        if !only_jobs {
            flip_bit_in_each(&sst_and_blob_files(&image).0);
        }
        match image.try_open() {
            Err(OpenError::StateDamaged { .. }) => {}
            Err(other) => panic!("{other}"),
            Ok(store) => {
                let error = store.state.load().unwrap_err();
                let message = error.to_string();
                assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{message}");
                assert!(message.contains("the state is damaged"), "{message}");
                assert!(message.contains("`trellis rebuild`"), "{message}");
                assert!(crate::Quarantine::exists(&image.path()));
            }
        }
    }
}

/// Fault 34.
#[test]
fn a_flipped_bit_in_a_body_stops_the_node_that_reads_it() {
    let dir = TestDir::with(window_per_entry);
    let mut node = Replica::new(&dir);
    let job = node.put("b".repeat(20_000));
    node.write_all();
    node.store.state.flush();
    let image = dir.crash_image();
    flip_bit_in_each(&sst_and_blob_files(&image).1);
    let reopened = Replica::load(image.open());
    let pinned = reopened.pin_body(job, 20_000);
    assert_eq!(pinned.in_memory(), None);
    assert!(pinned.read().is_err());
    assert!(pinned.read().is_err());
    assert_eq!(image.failures().len(), 1, "{:?}", image.failures());
}

#[test]
fn a_state_without_a_current_file_is_rejected_and_kept() {
    let dir = TestDir::with(window_per_entry);
    Replica::new(&dir).write_all();
    std::fs::remove_file(dir.path().join("state/CURRENT")).unwrap();
    assert!(matches!(
        dir.try_open(),
        Err(OpenError::StateDamaged { .. })
    ));
    assert!(dir.path().join("state/1").exists());
}

/// The process was killed while it wrote `CURRENT` for the first time.
#[test]
fn an_interrupted_first_start_can_be_repeated() {
    let dir = TestDir::with(window_per_entry);
    drop(dir.open());
    let state = dir.path().join("state");
    for partial in ["", "generat", "generation 1\n"] {
        std::fs::remove_dir_all(&state).unwrap();
        std::fs::create_dir(&state).unwrap();
        std::fs::write(state.join("CURRENT.new"), partial).unwrap();
        drop(dir.open());
        assert!(!state.join("CURRENT.new").exists());
    }
    // If a generation exists, `CURRENT.new` does not make up for a missing `CURRENT`.
    std::fs::rename(state.join("CURRENT"), state.join("CURRENT.new")).unwrap();
    assert!(matches!(
        dir.try_open(),
        Err(OpenError::StateDamaged { .. })
    ));
}
