use super::super::active;
use super::*;

/// Some segments with groups of one sector and of three, none of which is a spare.
fn full() -> (Place, Image, Held) {
    let place = Place::new();
    let log = place.open();
    for index in 0..24 {
        let frame = vec![b'x'; if index % 3 == 0 { 1_200 } else { 100 }];
        put(&log, index, &frame);
    }
    let (image, all) = (place.image(), held(&log));
    (place, image, all)
}

/// Fault 33: none of the bits that say where a sector belongs can make it look unwritten.
#[test]
fn every_flipped_bit_of_a_head_is_refused_wherever_it_is() {
    let (_place, image, _) = full();
    for (path, sector, _) in heads(&image) {
        for bit in 0..24 * 8 {
            let mut spoilt = image.clone();
            spoilt.get_mut(&path).unwrap()[sector * SECTOR + bit / 8] ^= 1 << (bit % 8);
            assert!(
                is_refused(&spoilt),
                "bit {bit} of sector {sector} of {path:?}"
            );
        }
    }
}

#[test]
fn a_flipped_bit_anywhere_is_refused_even_where_nothing_counts() {
    let place = Place::new();
    let log = place.open();
    for index in 0..60 {
        put(&log, index, &[b'x'; 600]);
        if index % 20 == 0 {
            remove(&log, 0, index);
        }
    }
    let image = place.image();
    for (path, bytes) in &image {
        for byte in (0..bytes.len()).step_by(97) {
            let mut spoilt = image.clone();
            spoilt.get_mut(path).unwrap()[byte] ^= 0x10;
            assert!(is_refused(&spoilt), "byte {byte} of {path:?}");
        }
    }
}

/// Fault 33: a disk that said that it had written, and had not. Only of the very last group this
/// looks as a crash does.
#[test]
fn a_hole_before_the_last_group_is_refused() {
    let (_place, image, all) = full();
    let heads = heads(&image);
    let last = heads.iter().map(|it| it.2.group).max().unwrap();
    for (path, sector, head) in &heads {
        let lost = [(path.clone(), *sector)];
        let spoilt = without(&Image::new(), &image, &lost);
        if head.group == last {
            let mut wanted = all.clone();
            wanted.frames.pop_last();
            assert_eq!(Place::of(&spoilt).held(), wanted);
        } else {
            assert!(is_refused(&spoilt), "sector {sector} of {path:?}: {head:?}");
        }
    }
    // A group that is missing as a whole is one as well.
    for group in 1..last {
        let lost: Vec<_> = heads
            .iter()
            .filter(|(_, _, head)| head.group == group)
            .map(|(path, sector, _)| (path.clone(), *sector))
            .collect();
        assert!(!lost.is_empty());
        assert!(
            is_refused(&without(&Image::new(), &image, &lost)),
            "group {group}"
        );
    }
}

/// Fault 36: the sectors are sound, and somewhere else.
#[test]
fn a_write_that_landed_elsewhere_is_refused() {
    let place = Place::new();
    let log = place.open();
    put(&log, 0, b"x");
    let before = place.image();
    put(&log, 1, b"y");
    let after = place.image();
    let [(path, sector)] = &written(&before, &after)[..] else {
        panic!("one sector");
    };
    for elsewhere in (0..SECTORS).filter(|it| it != sector) {
        let mut spoilt = before.clone();
        let content = &after[path][sector * SECTOR..(sector + 1) * SECTOR];
        spoilt.get_mut(path).unwrap()[elsewhere * SECTOR..(elsewhere + 1) * SECTOR]
            .copy_from_slice(content);
        assert!(is_refused(&spoilt), "at {elsewhere} instead of {sector}");
    }
}

#[test]
fn a_file_that_is_missing_is_noticed() {
    let (place, segments, _) = full();
    let image = place.all_files();
    let mut live: Vec<_> = heads(&segments)
        .into_iter()
        .map(|it| (it.2.group, it.0))
        .collect();
    live.sort();
    live.dedup_by(|one, other| one.1 == other.1);
    for (_, path) in &live {
        let mut spoilt = image.clone();
        spoilt.remove(path);
        assert!(is_refused(&spoilt), "without {path:?}");
    }
    // And so is one that is there twice.
    for (_, path) in &live {
        let mut spoilt = image.clone();
        spoilt.insert("00000099.segment".into(), image[path].clone());
        assert!(is_refused(&spoilt), "{path:?} twice");
    }
}

#[test]
fn a_file_that_was_cut_off_is_noticed() {
    let (place, segments, _) = full();
    let image = place.all_files();
    // Cuts at every sector that is in use, and within it.
    for (path, sector, _) in heads(&segments) {
        for len in [0, 1, 511].map(|more| sector * SECTOR + more) {
            let mut spoilt = image.clone();
            spoilt.get_mut(&path).unwrap().truncate(len);
            assert!(is_refused(&spoilt), "{len} bytes left of {path:?}");
        }
    }
}

#[test]
fn an_older_copy_of_the_segments_is_noticed() {
    let place = Place::new();
    let log = place.open();
    put(&log, 0, b"x");
    let older = place.image();
    for index in 1..=SECTORS as u64 {
        put(&log, index, b"x");
    }
    let mut spoilt = place.all_files();
    spoilt.retain(|path, _| path == Path::new(active::NAME));
    spoilt.extend(older);
    assert!(is_refused(&spoilt));
}

#[test]
fn a_damaged_record_of_the_active_segment_is_refused() {
    let (place, _, _) = full();
    let damages: [fn(&mut Vec<u8>); 3] = [|it| it[9] ^= 1, |it| it.truncate(100), Vec::clear];
    for damage in damages {
        let mut spoilt = place.all_files();
        damage(spoilt.get_mut(Path::new(active::NAME)).unwrap());
        assert!(is_refused(&spoilt));
    }
}

/// The process may end before it updates the record, and an earlier release never does.
#[test]
fn an_outdated_record_of_the_active_segment_is_accepted() {
    let place = Place::new();
    let log = place.open();
    put(&log, 0, b"x");
    let record = place.all_files()[Path::new(active::NAME)].clone();
    for index in 1..60 {
        put(&log, index, b"x");
        remove(&log, 0, index);
        let mut image = place.image();
        image.insert(active::NAME.into(), record.clone());
        assert_eq!(Place::of(&image).held(), held(&log));
    }
}

#[test]
fn a_truncated_segment_of_an_earlier_release_is_noticed() {
    const MIB: usize = 1024 * 1024;
    let mut place = Place::new().without_syncs();
    place.options.segment_bytes = MIB;
    let log = place.open();
    for index in 0..9 {
        put(&log, index, b"x");
    }
    drop(log);
    fs::remove_file(place.path().join(active::NAME)).unwrap();
    let (path, ..) = &heads(&place.image())[0];
    let file = fs::File::options()
        .write(true)
        .open(place.path().join(path));
    let file = file.unwrap();
    for sectors in [8, 1, 0] {
        file.set_len(sectors * SECTOR as u64).unwrap();
        let error = place.try_open().err().expect("a refusal");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
    }
}

/// It is checked again when it is read.
#[test]
fn what_decays_while_the_log_is_open_is_found_by_its_reader() {
    let (place, image, _) = full();
    for (path, sector, head) in heads(&image).into_iter().step_by(5) {
        let place = Place::of(&image);
        let log = place.open();
        let path = place.path().join(path);
        let mut bytes = fs::read(&path).unwrap();
        bytes[sector * SECTOR + 40] ^= 1;
        fs::write(&path, &bytes).unwrap();
        let error = log.read(0..u64::MAX, usize::MAX).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{head:?}");

        // Or something older lies there again, with a good checksum.
        bytes[sector * SECTOR..(sector + 1) * SECTOR].fill(0);
        fs::write(&path, &bytes).unwrap();
        assert!(log.read(0..u64::MAX, usize::MAX).is_err(), "{head:?}");
    }
    drop(place);
}

#[test]
fn the_log_of_something_else_is_refused() {
    let place = Place::new();
    fs::write(
        place.path().join("00000001.segment"),
        [b'x'; SECTORS * SECTOR],
    )
    .unwrap();
    assert!(place.try_open().is_err());
}
