//! Stress tests with repeated power failures, deleted files that reappear, changing segment sizes
//! and concurrent readers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use proptest::prelude::*;

use super::*;

/// What a process does between two power failures.
#[derive(Clone, Debug)]
struct ProcessRun {
    /// For each write, the size of its frame and the number of earlier frames that a purge in that
    /// write keeps.
    writes: Vec<(usize, u64)>,
    /// The byte that fills the vote, which is stored with the last write.
    vote: u8,
    /// The number of sectors per segment in the next run.
    sectors: usize,
    /// Which sectors of the last write are lost.
    lost: Vec<bool>,
    /// Which deleted files reappear. That can happen because the log does not sync its directory
    /// after a deletion.
    reappearing: Vec<bool>,
}

fn run_strategy() -> impl Strategy<Value = ProcessRun> {
    let bytes = prop_oneof![8 => 0..1_500_usize, 1 => 2_000..9_000_usize];
    (
        prop::collection::vec((bytes, 0..30_u64), 1..40),
        any::<u8>(),
        prop_oneof![3 => Just(SEGMENT_SECTORS), 1 => 1..24_usize],
        prop::collection::vec(any::<bool>(), 1..20),
        prop::collection::vec(any::<bool>(), 7),
    )
        .prop_map(|(writes, vote, sectors, lost, reappearing)| ProcessRun {
            writes,
            vote,
            sectors,
            lost,
            reappearing,
        })
}

/// Adds the segments that are in `before` but not in `after` to `deleted`, with their last
/// contents.
fn record_deleted_files(deleted: &mut DiskImage, before: &DiskImage, after: &DiskImage) {
    for (path, bytes) in before {
        let is_segment = path
            .extension()
            .is_some_and(|extension| extension == "segment");
        if is_segment && !after.contains_key(path) {
            deleted.insert(path.clone(), bytes.clone());
        }
    }
}

mod in_memory {
    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(96))]

        /// Fault 31, repeatedly. Each power failure may tear a write that the previous one tore
        /// too, and may restore deleted files. The next run may use another segment size.
        #[test]
        fn the_log_survives_repeated_power_failures(runs in prop::collection::vec(run_strategy(), 1..14)) {
            let mut dir = LogDir::new().without_syncs();
            let mut expected = LogContents::default();
            let mut next = 0_u64;
            let mut deleted = DiskImage::new();
            for (number, run) in runs.iter().enumerate() {
                let log = dir.open();
                prop_assert_eq!(read_contents(&log), expected.clone(), "run {}", number);
                let mut before = (dir.segment_files(), expected.clone(), next);
                for (position, (bytes, kept)) in run.writes.iter().enumerate() {
                    before = (dir.segment_files(), expected.clone(), next);
                    let frame = vec![(number * 16 + position) as u8; *bytes];
                    let mut ops = Vec::new();
                    let first = next.saturating_sub(*kept);
                    if position % 3 == 2 {
                        ops.push(LogOp::Remove { range: 0..first });
                        expected.frames = expected.frames.split_off(&first);
                    }
                    if position % 7 == 6 && next > first + 2 {
                        let cut = next - 2;
                        ops.push(LogOp::Remove { range: cut..next });
                        expected.frames.split_off(&cut);
                        next = cut;
                    }
                    ops.push(LogOp::Put { index: next, frame: &frame });
                    if position + 1 == run.writes.len() {
                        let value = vec![run.vote; 40];
                        ops.push(LogOp::SetValue { name: "vote", value: value.clone() });
                        expected.named_values.insert("vote".into(), value);
                    }
                    expected.frames.insert(next, frame.clone());
                    next += 1;
                    log.write(&ops).unwrap();
                    record_deleted_files(&mut deleted, &before.0, &dir.segment_files());
                }
                drop(log);
                let after = dir.segment_files();
                record_deleted_files(&mut deleted, &before.0, &after);
                let has_oversized_file = after.iter().any(|(path, bytes)| {
                    bytes.len() != dir.options.segment_bytes && !before.0.contains_key(path)
                });
                let mut image = after.clone();
                if !has_oversized_file {
                    let sectors = changed_sectors(&before.0, &after);
                    let lost = sectors.into_iter().zip(run.lost.iter().cycle());
                    let lost: Vec<_> = lost.filter(|(_, lost)| **lost).map(|(item, _)| item).collect();
                    image = revert_sectors(&before.0, &after, &lost);
                    if !lost.is_empty() {
                        // A file is deleted only after the write that freed it is synced, so
                        // restore the deleted files.
                        for (path, bytes) in &before.0 {
                            image.entry(path.clone()).or_insert_with(|| bytes.clone());
                        }
                        (expected, next) = (before.1, before.2);
                    }
                }
                for ((path, bytes), _) in deleted.iter().zip(run.reappearing.iter().cycle()).filter(|item| *item.1) {
                    image.entry(path.clone()).or_insert_with(|| bytes.clone());
                }
                dir = LogDir::from_image(&image).without_syncs();
                dir.options.segment_bytes = run.sectors * SECTOR_BYTES;
            }
            prop_assert_eq!(dir.contents(), expected);
        }
    }
}

/// While the log is purged, truncated and overwritten, a read returns either the requested frame or
/// nothing, never another frame's bytes.
#[test]
fn concurrent_readers_get_correct_frames_while_segments_are_reused() {
    let dir = LogDir::new().without_syncs();
    let log = dir.open();
    let (done, end) = (AtomicBool::new(false), AtomicU64::new(0));
    let frame = |index: u64| index.to_le_bytes().repeat(4 + index as usize % 90);
    std::thread::scope(|scope| {
        let reader = || {
            let mut frames_read = 0_u64;
            while !done.load(Ordering::SeqCst) {
                let end = end.load(Ordering::SeqCst);
                for from in [0, end.saturating_sub(20), end.saturating_sub(3)] {
                    for (index, bytes) in log.read(from..u64::MAX, 4_000).unwrap() {
                        assert_eq!(bytes, frame(index), "frame {index}");
                        frames_read += 1;
                    }
                }
            }
            frames_read
        };
        let readers = [scope.spawn(reader), scope.spawn(reader)];
        let mut next = 0;
        for round in 0..6_000_u64 {
            put(&log, next, &frame(next));
            next += 1;
            if round % 11 == 0 {
                remove(&log, 0, next.saturating_sub(30));
            }
            if round % 37 == 0 && next > 5 {
                remove(&log, next - 5, next);
                next -= 5;
            }
            if round % 101 == 0 {
                log.reclaim().unwrap();
            }
            end.store(next, Ordering::SeqCst);
        }
        done.store(true, Ordering::SeqCst);
        for reader in readers {
            assert!(reader.join().unwrap() > 100);
        }
    });
}
