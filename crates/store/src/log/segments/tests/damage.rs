//! Tests that damage to the log's files is detected, and is not mistaken for a torn write.

use super::super::active;
use super::*;

/// Returns a log that spans several segments, with writes of one and of three sectors, together
/// with its image and contents.
fn filled_log() -> (LogDir, DiskImage, LogContents) {
    let dir = LogDir::new();
    let log = dir.open();
    for index in 0..24 {
        let frame = vec![b'x'; if index % 3 == 0 { 1_200 } else { 100 }];
        put(&log, index, &frame);
    }
    let (image, expected) = (dir.segment_files(), read_contents(&log));
    (dir, image, expected)
}

mod in_memory {
    use super::*;

    /// Fault 33: no flipped bit in a header can make a sector look unwritten.
    #[test]
    fn every_flipped_bit_of_a_sector_header_is_rejected() {
        let (_dir, image, _) = filled_log();
        for (path, sector, _) in sector_headers(&image) {
            for bit in 0..24 * 8 {
                let mut damaged = image.clone();
                damaged.get_mut(&path).unwrap()[sector * SECTOR_BYTES + bit / 8] ^= 1 << (bit % 8);
                assert!(
                    is_rejected(&damaged),
                    "bit {bit} of sector {sector} of {path:?}"
                );
            }
        }
    }
}

#[test]
fn a_flipped_bit_is_rejected_even_in_obsolete_sectors() {
    let dir = LogDir::new();
    let log = dir.open();
    for index in 0..60 {
        put(&log, index, &[b'x'; 600]);
        if index % 20 == 0 {
            remove(&log, 0, index);
        }
    }
    let image = dir.segment_files();
    for (path, bytes) in &image {
        for byte in (0..bytes.len()).step_by(97) {
            let mut damaged = image.clone();
            damaged.get_mut(path).unwrap()[byte] ^= 0x10;
            assert!(is_rejected(&damaged), "byte {byte} of {path:?}");
        }
    }
}

/// Fault 36: the disk acknowledged a write that it did not perform. Only for the last write is that
/// indistinguishable from a crash.
#[test]
fn a_lost_sector_before_the_last_write_is_rejected() {
    let (_dir, image, original) = filled_log();
    let headers = sector_headers(&image);
    let last = headers
        .iter()
        .map(|item| item.2.write_number)
        .max()
        .unwrap();
    for (path, sector, header) in &headers {
        let lost = [(path.clone(), *sector)];
        let damaged = revert_sectors(&DiskImage::new(), &image, &lost);
        if header.write_number == last {
            let mut expected = original.clone();
            expected.frames.pop_last();
            assert_eq!(LogDir::from_image(&damaged).contents(), expected);
        } else {
            assert!(
                is_rejected(&damaged),
                "sector {sector} of {path:?}: {header:?}"
            );
        }
    }
    // A write that is missing completely is detected too.
    for write_number in 1..last {
        let lost: Vec<_> = headers
            .iter()
            .filter(|(_, _, header)| header.write_number == write_number)
            .map(|(path, sector, _)| (path.clone(), *sector))
            .collect();
        assert!(!lost.is_empty());
        assert!(
            is_rejected(&revert_sectors(&DiskImage::new(), &image, &lost)),
            "group {write_number}"
        );
    }
}

/// Fault 36: the sector is valid, but at the wrong position.
#[test]
fn a_misdirected_write_is_rejected() {
    let dir = LogDir::new();
    let log = dir.open();
    put(&log, 0, b"x");
    let before = dir.segment_files();
    put(&log, 1, b"y");
    let after = dir.segment_files();
    let [(path, sector)] = &changed_sectors(&before, &after)[..] else {
        panic!("one sector");
    };
    for wrong_sector in (0..SEGMENT_SECTORS).filter(|item| item != sector) {
        let mut damaged = before.clone();
        let content = &after[path][sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES];
        damaged.get_mut(path).unwrap()
            [wrong_sector * SECTOR_BYTES..(wrong_sector + 1) * SECTOR_BYTES]
            .copy_from_slice(content);
        assert!(
            is_rejected(&damaged),
            "at {wrong_sector} instead of {sector}"
        );
    }
}

#[test]
fn a_missing_segment_is_detected() {
    let (dir, segments, _) = filled_log();
    let image = dir.all_files();
    let mut live: Vec<_> = sector_headers(&segments)
        .into_iter()
        .map(|item| (item.2.write_number, item.0))
        .collect();
    live.sort();
    live.dedup_by(|one, other| one.1 == other.1);
    for (_, path) in &live {
        let mut damaged = image.clone();
        damaged.remove(path);
        assert!(is_rejected(&damaged), "without {path:?}");
    }
    // A duplicated segment is rejected too.
    for (_, path) in &live {
        let mut damaged = image.clone();
        damaged.insert("00000099.segment".into(), image[path].clone());
        assert!(is_rejected(&damaged), "{path:?} twice");
    }
}

#[test]
fn a_truncated_segment_is_detected() {
    let (dir, segments, _) = filled_log();
    let image = dir.all_files();
    // Truncate the file at and within every sector that is in use.
    for (path, sector, _) in sector_headers(&segments) {
        for len in [0, 1, 511].map(|more| sector * SECTOR_BYTES + more) {
            let mut damaged = image.clone();
            damaged.get_mut(&path).unwrap().truncate(len);
            assert!(is_rejected(&damaged), "{len} bytes left of {path:?}");
        }
    }
}

#[test]
fn an_older_copy_of_the_segments_is_rejected() {
    let dir = LogDir::new();
    let log = dir.open();
    put(&log, 0, b"x");
    let older = dir.segment_files();
    for index in 1..=SEGMENT_SECTORS as u64 {
        put(&log, index, b"x");
    }
    let mut damaged = dir.all_files();
    damaged.retain(|path, _| path == Path::new(active::FILE_NAME));
    damaged.extend(older);
    assert!(is_rejected(&damaged));
}

#[test]
fn a_damaged_active_file_is_rejected() {
    let (dir, _, _) = filled_log();
    let damages: [fn(&mut Vec<u8>); 3] = [
        |bytes| bytes[9] ^= 1,
        |bytes| bytes.truncate(100),
        Vec::clear,
    ];
    for damage in damages {
        let mut damaged = dir.all_files();
        damage(damaged.get_mut(Path::new(active::FILE_NAME)).unwrap());
        assert!(is_rejected(&damaged));
    }
}

/// The process may end before it updates `ACTIVE`, and earlier releases never update it.
#[test]
fn an_outdated_active_file_is_accepted() {
    let dir = LogDir::new();
    let log = dir.open();
    put(&log, 0, b"x");
    let active_file = dir.all_files()[Path::new(active::FILE_NAME)].clone();
    for index in 1..60 {
        put(&log, index, b"x");
        remove(&log, 0, index);
        let mut image = dir.segment_files();
        image.insert(active::FILE_NAME.into(), active_file.clone());
        assert_eq!(LogDir::from_image(&image).contents(), read_contents(&log));
    }
}

#[test]
fn a_truncated_segment_is_rejected_without_an_active_file() {
    const MIB: usize = 1024 * 1024;
    let mut dir = LogDir::new().without_syncs();
    dir.options.segment_bytes = MIB;
    let log = dir.open();
    for index in 0..9 {
        put(&log, index, b"x");
    }
    drop(log);
    fs::remove_file(dir.path().join(active::FILE_NAME)).unwrap();
    let (path, ..) = &sector_headers(&dir.segment_files())[0];
    let file = fs::File::options().write(true).open(dir.path().join(path));
    let file = file.unwrap();
    for sectors in [8, 1, 0] {
        file.set_len(sectors * SECTOR_BYTES as u64).unwrap();
        let error = dir
            .try_open()
            .err()
            .expect("the truncated segment is rejected");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
    }
}

/// Sectors are verified on every read, not only at startup.
#[test]
fn a_read_detects_damage_that_occurs_after_opening() {
    let (dir, image, _) = filled_log();
    for (path, sector, header) in sector_headers(&image).into_iter().step_by(5) {
        let dir = LogDir::from_image(&image);
        let log = dir.open();
        let path = dir.path().join(path);
        let mut bytes = fs::read(&path).unwrap();
        bytes[sector * SECTOR_BYTES + 40] ^= 1;
        fs::write(&path, &bytes).unwrap();
        let error = log.read(0..u64::MAX, usize::MAX).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{header:?}");

        // A sector that has reverted to zeros has no wrong checksum, but must be detected too.
        bytes[sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES].fill(0);
        fs::write(&path, &bytes).unwrap();
        assert!(log.read(0..u64::MAX, usize::MAX).is_err(), "{header:?}");
    }
    drop(dir);
}

#[test]
fn a_segment_with_foreign_content_is_rejected() {
    let dir = LogDir::new();
    fs::write(
        dir.path().join("00000001.segment"),
        [b'x'; SEGMENT_SECTORS * SECTOR_BYTES],
    )
    .unwrap();
    assert!(dir.try_open().is_err());
}
