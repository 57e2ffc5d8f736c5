//! Tests that a crash during a write leaves either all of that write or none of it.

use super::*;

/// Reverts every subset of the sectors that changed between two images. The log must then have its
/// old contents, or its new ones if no sector was reverted.
fn check_all_torn_variants(
    before: &DiskImage,
    after: &DiskImage,
    contents_before: &LogContents,
    contents_after: &LogContents,
) {
    let sectors = changed_sectors(before, after);
    assert!((2..=10).contains(&sectors.len()), "{sectors:?}");
    for lost in 0..1_u32 << sectors.len() {
        let is_lost = |(position, sector): (usize, &(PathBuf, usize))| {
            (lost >> position & 1 == 1).then(|| sector.clone())
        };
        let lost: Vec<_> = sectors.iter().enumerate().filter_map(is_lost).collect();
        let dir = LogDir::from_image(&revert_sectors(before, after, &lost)).without_syncs();
        let expected = if lost.is_empty() {
            contents_after
        } else {
            contents_before
        };
        assert_eq!(dir.contents(), *expected, "without {lost:?}");
        // The recovered log must accept further writes, across two more restarts.
        let mut expected = expected.clone();
        for round in 0..2 {
            let log = dir.open();
            let next = expected
                .frames
                .last_key_value()
                .map_or(0, |(index, _)| index + 1);
            let frame = vec![b'n'; if round == 0 { 10 } else { 700 }];
            put(&log, next, &frame);
            expected.frames.insert(next, frame);
            drop(log);
            assert_eq!(dir.contents(), expected, "round {round}, without {lost:?}");
        }
    }
}

/// Faults 31 and 32.
#[test]
fn the_last_write_is_atomic() {
    let dir = LogDir::new();
    let log = dir.open();
    put(&log, 0, b"x");
    set_value(&log, "vote", b"node #1");
    let (before, contents_before) = (dir.segment_files(), read_contents(&log));
    let ops = [
        LogOp::Put {
            index: 1,
            frame: &[b'a'; 900],
        },
        LogOp::SetValue {
            name: "vote",
            value: b"node #2".to_vec(),
        },
        LogOp::Put {
            index: 2,
            frame: &[b'b'; 1_000],
        },
    ];
    log.write(&ops).unwrap();
    check_all_torn_variants(
        &before,
        &dir.segment_files(),
        &contents_before,
        &read_contents(&log),
    );
}

#[test]
fn the_first_write_to_a_new_segment_is_atomic() {
    let dir = LogDir::new();
    let log = dir.open();
    put(&log, 0, &[b'x'; 3_000]);
    let (before, contents_before) = (dir.segment_files(), read_contents(&log));
    put(&log, 1, &[b'y'; 2_000]);
    check_all_torn_variants(
        &before,
        &dir.segment_files(),
        &contents_before,
        &read_contents(&log),
    );
}

/// In a reused segment, an unwritten sector contains valid data of an old write instead of zeros.
#[test]
fn a_write_to_a_reused_segment_is_atomic() {
    for purge_interval in [1, 3, 8, 20] {
        let dir = LogDir::new();
        let log = dir.open();
        for index in 0..60 {
            put(&log, index, &[b'x'; 600]);
            if index % purge_interval == 0 {
                remove(&log, 0, index);
            }
        }
        for index in 60..64 {
            let (before, contents_before) = (dir.segment_files(), read_contents(&log));
            put(&log, index, &[b'y'; 1_200]);
            let after = dir.segment_files();
            check_all_torn_variants(&before, &after, &contents_before, &read_contents(&log));
        }
    }
}

#[test]
fn the_first_write_to_a_new_log_is_atomic() {
    let dir = LogDir::new();
    let log = dir.open();
    let before = dir.segment_files();
    put(&log, 0, &[b'x'; 1_000]);
    let after = dir.segment_files();
    check_all_torn_variants(
        &before,
        &after,
        &LogContents::default(),
        &read_contents(&log),
    );
}

/// Two attempts have the same write number and position, and together they cover all sectors.
#[test]
fn two_torn_writes_do_not_combine_into_a_complete_one() {
    let dir = LogDir::new();
    let log = dir.open();
    put(&log, 0, b"x");
    let (before, expected) = (dir.segment_files(), read_contents(&log));
    put(&log, 1, &[b'1'; 1_300]);
    let after = dir.segment_files();
    let sectors = changed_sectors(&before, &after);
    assert_eq!(sectors.len(), 3);
    drop(log);
    // The first attempt stores all sectors except the first.
    let torn = revert_sectors(&before, &after, &sectors[..1]);
    let dir = LogDir::from_image(&torn);
    let log = dir.open();
    let before = dir.segment_files();
    put(&log, 1, &[b'2'; 1_300]);
    let after = dir.segment_files();
    // The second attempt stores only the first sector.
    let mixed = revert_sectors(&before, &after, &sectors[1..]);
    let found_headers: Vec<_> = sector_headers(&mixed)
        .into_iter()
        .map(|sector| sector.2)
        .collect();
    assert!(
        found_headers
            .iter()
            .filter(|header| header.write_number == 2)
            .count()
            == 3,
        "{found_headers:?}"
    );
    assert_eq!(LogDir::from_image(&mixed).contents(), expected);
}

/// The process was killed while it created a segment, and left no spare.
#[test]
fn a_partly_created_segment_is_removed() {
    let dir = LogDir::new();
    let log = dir.open();
    for index in 0..20 {
        put(&log, index, b"x");
    }
    let (mut image, expected) = (dir.segment_files(), read_contents(&log));
    drop(log);
    let live: Vec<_> = sector_headers(&image)
        .into_iter()
        .map(|sector| sector.0)
        .collect();
    image.retain(|path, _| live.contains(path));
    image.insert("00000099.new".into(), vec![0; 700]);
    let dir = LogDir::from_image(&image);
    let log = dir.open();
    for index in 20..40 {
        put(&log, index, b"x");
    }
    assert!(!dir.path().join("00000099.new").exists());
    drop(log);
    assert_eq!(dir.contents().frames.len(), expected.frames.len() + 20);
}

/// After a failed sync, the page cache may still return data that is not on disk. Opening the log
/// must make what it has read durable.
#[test]
fn opening_the_log_rewrites_the_last_write() {
    let dir = LogDir::new();
    let log = dir.open();
    for index in 0..3 {
        put(&log, index, &[b'x'; 700]);
    }
    drop(log);
    let path = dir.path().join("00000001.segment");
    let before = fs::metadata(&path).unwrap().modified().unwrap();
    let image = dir.segment_files();
    repeat_until_modified(&path, before, || drop(dir.open()));
    assert_eq!(
        dir.segment_files()[Path::new("00000001.segment")],
        image[Path::new("00000001.segment")]
    );
}

/// Repeats `action` until the file's modification time advances, because file timestamps are
/// coarse.
fn repeat_until_modified(path: &Path, before: std::time::SystemTime, action: impl Fn()) {
    for _ in 0..1_000 {
        action();
        if fs::metadata(path).unwrap().modified().unwrap() > before {
            return;
        }
    }
    panic!("{} was not rewritten", path.display());
}
