//! Tests of writes, reads, segment reuse and full disks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::*;

#[test]
fn writes_are_readable_before_and_after_a_restart() {
    let dir = LogDir::new();
    let log = dir.open();
    let mut expected = LogContents::default();
    for index in 5..40 {
        let frame = vec![index as u8; 37 * index as usize];
        put(&log, index, &frame);
        expected.frames.insert(index, frame);
    }
    set_value(&log, "vote", b"node #1");
    expected
        .named_values
        .insert("vote".into(), b"node #1".to_vec());
    assert_eq!(read_contents(&log), expected);
    drop(log);
    assert_eq!(dir.contents(), expected);
}

/// P1 depends on this sync. Without a power failure, a missing sync is visible only in the counter.
#[test]
fn every_write_is_synced_before_it_returns() {
    let dir = LogDir::new();
    let log = dir.open();
    for count in 1..50 {
        put(&log, count, &[b'x'; 100]);
        assert_eq!(log.syncs(), count);
    }
}

#[test]
fn a_read_is_bounded_and_starts_at_the_first_stored_frame() {
    let dir = LogDir::new();
    let log = dir.open();
    for index in 10..60 {
        put(&log, index, &[b'x'; 100]);
    }
    let indexes = |range, bytes| -> Vec<u64> {
        let frames = log.read(range, bytes).unwrap();
        frames.into_iter().map(|(index, _)| index).collect()
    };
    assert_eq!(indexes(0..u64::MAX, 250), [10, 11, 12]);
    assert_eq!(indexes(31..33, usize::MAX), [31, 32]);
    assert_eq!(indexes(57..u64::MAX, 1), [57]);
    assert_eq!(indexes(60..u64::MAX, usize::MAX), [0; 0]);
    remove(&log, 0, 20);
    remove(&log, 55, 100);
    assert_eq!(
        indexes(0..u64::MAX, usize::MAX),
        (20..55).collect::<Vec<_>>()
    );
}

/// Even a very large write must be atomic, so it is never split across segments.
#[test]
fn a_write_larger_than_a_segment_has_a_file_of_its_own() {
    let dir = LogDir::new();
    let log = dir.open();
    set_value(&log, "vote", b"kept");
    let large = vec![b'l'; 20 * SECTOR_BYTES];
    for index in (0..12).step_by(2) {
        put(&log, index, &large);
        put(&log, index + 1, b"small");
    }
    let before = read_contents(&log);
    assert_eq!(before.frames.len(), 12);
    drop(log);
    assert_eq!(dir.contents(), before);

    // The oversized files are deleted once their frames are purged.
    let log = dir.open();
    remove(&log, 0, 12);
    put(&log, 12, b"behind");
    eventually(|| count_large_files(&dir), |count| *count == 0);
    drop(log);
    let after = dir.contents();
    assert_eq!(after.frames, BTreeMap::from([(12, b"behind".to_vec())]));
    assert_eq!(after.named_values, before.named_values);
}

fn count_large_files(dir: &LogDir) -> usize {
    let image = dir.segment_files();
    let large = image
        .values()
        .filter(|file| file.len() > SEGMENT_SECTORS * SECTOR_BYTES);
    large.count()
}

fn eventually<T: std::fmt::Debug>(read: impl Fn() -> T, is_done: impl Fn(&T) -> bool) -> T {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let value = read();
        if is_done(&value) {
            return value;
        }
        assert!(Instant::now() < deadline, "it is still {value:?}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// A log of constant length overwrites its purged segments instead of creating new files.
#[test]
fn purged_segments_are_reused() {
    let dir = LogDir::new();
    let log = dir.open();
    set_value(&log, "vote", b"from the first file");
    let mut files_max = 0;
    for index in 0..2_000_u64 {
        put(&log, index, &index.to_le_bytes());
        if index >= 30 && index % 10 == 0 {
            remove(&log, 0, index - 30);
        }
        files_max = files_max.max(dir.segment_files().len());
    }
    assert!(
        files_max <= 12,
        "{files_max} files for 40 writes in segments of 8 sectors"
    );
    let before = read_contents(&log);
    assert_eq!(before.frames.len(), 40);
    assert_eq!(before.named_values["vote"], b"from the first file");
    drop(log);
    let write_numbers: Vec<u64> = sector_headers(&dir.segment_files())
        .iter()
        .map(|sector| sector.2.write_number)
        .collect();
    assert!(
        write_numbers
            .iter()
            .all(|write_number| *write_number > 1_500),
        "{write_numbers:?}"
    );
    assert_eq!(dir.contents(), before);
}

/// A steady workload reuses the segments that each purge frees. When it shrinks, the surplus is
/// deleted.
#[test]
fn as_many_spares_are_kept_as_are_used_between_two_purges() {
    let dir = LogDir::new();
    let log = dir.open();
    let mut next = 0;
    let mut round = |frames: u64| {
        for _ in 0..frames {
            put(&log, next, b"x");
            next += 1;
        }
        remove(&log, 0, next);
        put(&log, next, b"says so");
        next += 1;
        dir.segment_files();
        log.pool().len()
    };
    assert!(round(400) >= 45);
    let (spares, files) = (round(400), dir.segment_files().len());
    assert!(spares >= 45, "{spares} spares");
    round(400);
    assert!(
        dir.segment_files().len() <= files + 1,
        "no new file was created"
    );
    // The workload shrinks.
    round(10);
    assert!(round(10) < 10);
    eventually(|| dir.segment_files().len(), |files| *files < 12);
}

#[test]
fn reclaim_deletes_spare_segments() {
    let dir = LogDir::new();
    let log = dir.open();
    for index in 0..400 {
        put(&log, index, b"x");
    }
    remove(&log, 0, 400);
    assert!(dir.segment_files().len() > 40);
    log.reclaim().unwrap();
    eventually(|| dir.segment_files().len(), |files| *files <= 4);
    put(&log, 400, b"goes on");
    drop(log);
    assert_eq!(dir.contents().frames.len(), 1);
}

#[test]
fn truncated_frames_can_be_replaced() {
    let dir = LogDir::new();
    let log = dir.open();
    for index in 0..30 {
        put(&log, index, b"of the old leader");
    }
    remove(&log, 7, 30);
    put(&log, 7, b"of the new one");
    put(&log, 8, b"of the new one");
    remove(&log, 8, 9);
    put(&log, 8, b"of the newest one");
    let before = read_contents(&log);
    let frames: Vec<&[u8]> = before.frames.values().map(Vec::as_slice).collect();
    assert_eq!(frames[..7], [b"of the old leader"; 7]);
    assert_eq!(frames[7..], [&b"of the new one"[..], b"of the newest one"]);
    drop(log);
    assert_eq!(dir.contents(), before);
}

#[test]
fn operations_that_leave_a_gap_or_overwrite_are_rejected() {
    let dir = LogDir::new();
    let log = dir.open();
    put(&log, 3, b"x");
    for op in [
        LogOp::Put {
            index: 5,
            frame: b"y",
        },
        LogOp::Put {
            index: 3,
            frame: b"y",
        },
    ] {
        assert!(log.write(&[op]).is_err());
    }
    put(&log, 4, b"z");
    put(&log, 5, b"z");
    let remove_middle = LogOp::Remove { range: 4..5 };
    assert!(log.write(&[remove_middle]).is_err());
    drop(log);
    assert_eq!(dir.contents().frames.len(), 3);
}

/// A reader of frames that are purged meanwhile must not find new data in their place.
#[test]
fn a_segment_is_not_reused_while_it_is_read() {
    let dir = LogDir::new();
    let log = dir.open();
    for index in 0..8 {
        put(&log, index, b"read slowly");
    }
    let (_, run) = log.index().read().find(&(0..u64::MAX)).unwrap();
    let path = run.segment.path.clone();
    let content = fs::read(&path).unwrap();
    remove(&log, 0, 8);
    for index in 8..100 {
        put(&log, index, b"y");
        remove(&log, 0, index);
    }
    assert_eq!(fs::read(&path).unwrap(), content);
    assert_eq!(Arc::strong_count(&run.segment), 2);
    drop(run);
    let mut index = 100;
    while fs::read(&path).is_ok_and(|current| current == content) {
        assert!(index < 1_000, "the segment is never reused");
        put(&log, index, b"y");
        remove(&log, 0, index);
        index += 1;
    }
}

/// The index is sparse, so that even a log of a gigabyte needs little memory.
#[test]
fn the_index_is_small() {
    let dir = LogDir::new();
    let options = LogOptions {
        sync: false,
        segment_bytes: 16 * 1024 * 1024,
        ..LogOptions::default()
    };
    let log = SegmentLog::open(dir.path(), &options).unwrap();
    for index in 0..20_000 {
        put(&log, index, &[b'x'; 100]);
    }
    let (marks, size) = log.index().read().mark_count_and_size();
    println!("{marks} marks of {size} bytes for 20,000 frames of one sector each");
    assert!(marks * size <= 20_000, "more than a byte for each frame");
    assert_eq!(log.read(17_777..u64::MAX, 1).unwrap()[0].0, 17_777);
}

/// Writes continue in the preallocated segments until those are used up.
#[test]
fn a_full_disk_stops_the_log_only_when_it_needs_a_new_segment() {
    let dir = LogDir::new();
    // The temporary files become links to `/dev/full`, so creating a segment fails with `ENOSPC`.
    let temp_path = |number: u64| dir.path().join(format!("{number:08}.new"));
    let log = dir.open();
    put(&log, 0, b"x");
    eventually(|| log.pool().len(), |spares| *spares == 1);
    for number in 3..200 {
        std::os::unix::fs::symlink("/dev/full", temp_path(number)).unwrap();
    }
    let mut next = 1;
    // Write until the log takes the spare, so that the pool tries to create another.
    while log.pool().len() == 1 {
        put(&log, next, b"x");
        next += 1;
    }
    put(&log, next, b"there is room in this one");
    log.check_health().unwrap();
    let failed_index = (next + 1..next + 20).find(|index| {
        let frame = b"x";
        let op = LogOp::Put {
            index: *index,
            frame,
        };
        log.write(&[op]).is_err()
    });
    let failed_index = failed_index.expect("the log eventually needs a new segment");
    assert!(failed_index > next + 1);
    assert!(
        log.write(&[]).is_err(),
        "the log rejects writes after a failure"
    );
    drop(log);
    let contents = dir.contents();
    assert_eq!(
        contents.frames.len() as u64,
        failed_index,
        "all acknowledged frames survive"
    );
}

#[test]
fn a_spare_is_created_once_a_full_disk_has_space_again() {
    let dir = LogDir::new();
    let temp_path = dir.path().join("00000002.new");
    std::os::unix::fs::symlink("/dev/full", &temp_path).unwrap();
    let log = dir.open();
    put(&log, 0, b"x");
    eventually(|| log.pool().len(), |spares| *spares == 1);
    log.check_health().unwrap();
    put(&log, 1, b"x");
}
