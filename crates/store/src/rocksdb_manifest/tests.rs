//! Tests the MANIFEST check with synthetic files and with files that RocksDB wrote.

use proptest::prelude::*;

use super::*;

fn classify_end(content: &[u8]) -> ManifestEnd {
    classify_file(io::Cursor::new(content)).unwrap()
}

fn damaged_at(content: &[u8]) -> Option<usize> {
    match classify_end(content) {
        ManifestEnd::Damaged(offset) => Some(offset),
        ManifestEnd::Normal | ManifestEnd::TornBatch(_) => None,
    }
}

/// Encodes `payloads` as RocksDB does, splitting them into fragments at block boundaries.
fn encode_manifest(payloads: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for payload in payloads {
        let mut rest = payload.as_slice();
        let mut is_first = true;
        loop {
            bytes.resize(skip_trailer(bytes.len()), 0);
            let capacity = BLOCK_BYTES - bytes.len() % BLOCK_BYTES - HEADER_BYTES;
            let (fragment, remainder) = rest.split_at(rest.len().min(capacity));
            let kind = match (is_first, remainder.is_empty()) {
                (true, true) => 1,
                (true, false) => 2,
                (false, false) => 3,
                (false, true) => 4,
            };
            let checksum = mask_checksum(crc32c::crc32c_append(crc32c::crc32c(&[kind]), fragment));
            bytes.extend(checksum.to_le_bytes());
            bytes.extend(u16::try_from(fragment.len()).unwrap().to_le_bytes());
            bytes.push(kind);
            bytes.extend(fragment);
            (rest, is_first) = (remainder, false);
            if rest.is_empty() {
                break;
            }
        }
    }
    bytes
}

fn payloads() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let short = proptest::collection::vec(any::<u8>(), 1..300);
    let long = (20_000_usize..90_000, 1_u8..).prop_map(|(len, byte)| vec![byte; len]);
    proptest::collection::vec(prop_oneof![9 => short, 1 => long], 2..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Fault 32: a crash can truncate the file anywhere, and the records before that point remain
    /// valid.
    #[test]
    fn a_manifest_truncated_anywhere_is_not_damaged(payloads in payloads(), cut: prop::sample::Index) {
        let mut content = encode_manifest(&payloads);
        content.truncate(cut.index(content.len() + 1));
        prop_assert_eq!(damaged_at(&content), None);
        content.resize(content.len() + 5_000, 0);
        prop_assert_eq!(damaged_at(&content), None, "trailing zeros are preallocated space");
    }

    /// Fault 33, for any bit in the header of any record.
    #[test]
    fn a_flipped_header_bit_is_not_mistaken_for_truncation(
        payloads in payloads(), record_index: prop::sample::Index, bit in 0..8 * HEADER_BYTES,
    ) {
        let intact = encode_manifest(&payloads);
        let mut starts = vec![0];
        while let Some(end) = valid_record_end(&intact, *starts.last().unwrap()) {
            starts.push(skip_trailer(end));
        }
        let offset = starts[record_index.index(starts.len() - 1)];
        let is_last = starts.len() == 2 || offset == starts[starts.len() - 2];
        let mut flipped = intact;
        flipped[offset + bit / 8] ^= 1 << (bit % 8);
        let found = damaged_at(&flipped);
        // A wrong checksum in the last record is left to RocksDB, which rejects it.
        if !(is_last && bit < 32) {
            prop_assert_eq!(found, Some(offset));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    /// Fault 31: the disk wrote an arbitrary subset of the pages of the last batch.
    #[test]
    fn a_torn_batch_is_damage_only_if_another_batch_follows(
        before in payloads(), len in 3_000_usize..120_000, byte in 1_u8..,
        lost in proptest::collection::vec(any::<bool>(), 40),
    ) {
        let mut records = before;
        let start = encode_manifest(&records).len();
        records.push(vec![byte; len]);
        let intact = encode_manifest(&records);
        let mut torn = intact.clone();
        for (page, _) in (start / 4_096..).zip(&lost).filter(|(_, lost)| **lost) {
            let from = (page * 4_096).max(start).min(torn.len());
            let to = ((page + 1) * 4_096).min(torn.len()).max(from);
            torn[from..to].fill(0);
        }
        match classify_end(&torn) {
            ManifestEnd::TornBatch(offset) => {
                prop_assert!(offset >= start && torn != intact);
                // After the repair, the file looks as if a crash had truncated it.
                prop_assert_eq!(classify_end(&torn[..offset]), ManifestEnd::Normal);
            }
            // Either nothing was lost, or everything, or so little that RocksDB treats the file as
            // truncated.
            ManifestEnd::Normal => {}
            ManifestEnd::Damaged(offset) => prop_assert!(false, "at {}, the batch begins at {}", offset, start),
        }

        // A later batch proves that this one was synced, so the same holes are now damage.
        if torn != intact {
            let torn_len = torn.len();
            records.push(vec![7; 100]);
            let extended = encode_manifest(&records);
            torn.extend(&extended[torn_len..]);
            let found = classify_end(&torn);
            prop_assert!(matches!(found, ManifestEnd::Damaged(_)), "{:?}", found);
        }
    }
}

/// Faults 31 and 32 with a real database: however much of the last edit a power failure leaves, the
/// earlier data survives.
#[test]
fn rocksdb_opens_after_the_last_edit_is_truncated_anywhere() {
    let original = tempfile::tempdir().unwrap();
    let db = rocksdb::DB::open(&options(), original.path()).unwrap();
    let put = |key: &str, value: &str| {
        let mut no_wal = rocksdb::WriteOptions::default();
        no_wal.disable_wal(true);
        db.put_opt(key, value, &no_wal).unwrap();
        db.flush().unwrap();
    };
    put("first", "synced");
    let before = read_manifest(original.path()).1.len();
    put("last", "torn");
    let after = read_manifest(original.path()).1.len();
    assert!(before < after);
    for len in before..after {
        for zeros in [0, 5_000] {
            let dir = tempfile::tempdir().unwrap();
            for item in fs::read_dir(original.path()).unwrap() {
                let item = item.unwrap();
                fs::copy(item.path(), dir.path().join(item.file_name())).unwrap();
            }
            let (path, mut torn) = read_manifest(dir.path());
            torn.truncate(len);
            torn.resize(len + zeros, 0);
            fs::write(path, torn).unwrap();
            check_and_repair(dir.path()).unwrap();
            let reopened = rocksdb::DB::open(&options(), dir.path()).unwrap();
            let first = reopened.get("first").unwrap();
            assert_eq!(
                first.as_deref(),
                Some(&b"synced"[..]),
                "{len} bytes, {zeros} zeros"
            );
        }
    }
}

const FAMILIES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

fn open_families(dir: &Path) -> rocksdb::DB {
    let mut options = options();
    options.create_missing_column_families(true);
    options.set_atomic_flush(true);
    options.set_disable_auto_compactions(true);
    let families = FAMILIES.map(|name| {
        let mut family = rocksdb::Options::default();
        family.set_disable_auto_compactions(true);
        rocksdb::ColumnFamilyDescriptor::new(name, family)
    });
    rocksdb::DB::open_cf_descriptors(&options, dir, families).unwrap()
}

/// Writes `value` to all column families, and flushes them atomically.
fn flush_all(db: &rocksdb::DB, value: usize) {
    let mut no_wal = rocksdb::WriteOptions::default();
    no_wal.disable_wal(true);
    let families = FAMILIES.map(|name| db.cf_handle(name).unwrap());
    for family in &families {
        db.put_cf_opt(family, "value", value.to_string(), &no_wal)
            .unwrap();
    }
    db.flush_cfs_opt(&families.each_ref(), &rocksdb::FlushOptions::default())
        .unwrap();
}

/// Opens the database and returns its value, which must be the same in all column families.
fn read_common_value(dir: &Path) -> usize {
    let db = open_families(dir);
    let values = FAMILIES.map(|name| {
        let family = db.cf_handle(name).unwrap();
        let value = db.get_cf(&family, "value").unwrap().unwrap();
        String::from_utf8(value).unwrap().parse::<usize>().unwrap()
    });
    assert_eq!(
        values, [values[0]; 6],
        "all column families must be at the same flush"
    );
    values[0]
}

fn copy_with_manifest(original: &Path, content: &[u8]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for item in fs::read_dir(original).unwrap() {
        let item = item.unwrap();
        let target = dir.path().join(item.file_name());
        if item.path().extension().is_some_and(|kind| kind == "sst") {
            fs::hard_link(item.path(), target).unwrap()
        } else {
            fs::copy(item.path(), target).map(drop).unwrap()
        }
    }
    fs::write(read_manifest(dir.path()).0, content).unwrap();
    dir
}

/// Returns a copy of `intact` for every subset of the blocks of `size` bytes between `start` and
/// `end`, with that subset zeroed as if the disk had not written it.
fn torn_variants(intact: &[u8], start: usize, end: usize, size: usize) -> Vec<Vec<u8>> {
    let blocks: Vec<usize> = (start / size..end.div_ceil(size)).collect();
    let choices = 0_u32..1 << blocks.len();
    let lose = |choice: u32| {
        let mut torn = intact.to_vec();
        for (nth, block) in blocks.iter().enumerate() {
            if choice & (1 << nth) != 0 {
                torn[(block * size).max(start)..((block + 1) * size).min(end)].fill(0);
            }
        }
        torn
    };
    choices.map(lose).collect()
}

mod long {
    use super::*;

    /// Fault 31 for an atomic flush, which writes one edit per column family with one sync. The
    /// test covers many alignments of the batch to pages and blocks, and every subset of its pages.
    #[test]
    fn rocksdb_opens_after_a_torn_atomic_flush() {
        let original = tempfile::tempdir().unwrap();
        let db = open_families(original.path());
        flush_all(&db, 0);
        let mut start = read_manifest(original.path()).1.len();
        let (mut checked, mut blocks) = (0, 0);
        for value in 1.. {
            flush_all(&db, value);
            let intact = read_manifest(original.path()).1;
            let end = intact.len();
            let crosses_block = start / BLOCK_BYTES != (end - 1) / BLOCK_BYTES;
            let mut torn = torn_variants(&intact, start, end, 4_096);
            if value % 16 == 0 || crosses_block {
                torn.extend(torn_variants(&intact, start, end, SECTOR_BYTES));
            }
            for torn in torn {
                checked += 1;
                let found = classify_end(&torn);
                assert!(
                    !matches!(found, ManifestEnd::Damaged(_)),
                    "{found:?} after {start}"
                );
                if let ManifestEnd::TornBatch(offset) = found {
                    assert!(
                        (start..end).contains(&offset),
                        "{offset}, not {start} to {end}"
                    );
                    assert_ne!(torn, intact);
                }
                // Opening the database is slow, so only a sample of the variants is opened.
                if value % 16 != 0 && !crosses_block {
                    continue;
                }
                let dir = copy_with_manifest(original.path(), &torn);
                let copy = repaired_copy(dir.path()).unwrap();
                assert_eq!(read_manifest(dir.path()).1, torn);
                check_and_repair(dir.path()).unwrap();
                assert_eq!(copy.is_some(), matches!(found, ManifestEnd::TornBatch(_)));
                if let Some(copy) = copy {
                    assert_eq!(read_manifest(copy.path()).1, read_manifest(dir.path()).1);
                    rocksdb::DB::open_cf_for_read_only(&options(), copy.path(), FAMILIES, false)
                        .unwrap();
                }
                let is_intact = torn == intact;
                for _ in 0..2 {
                    assert_eq!(
                        read_common_value(dir.path()),
                        if is_intact { value } else { value - 1 }
                    );
                }
            }
            blocks += usize::from(crosses_block);
            if blocks == 2 {
                break;
            }
            start = end;
        }
        assert!(checked > 100, "{checked}");
    }
}

/// Fault 33: a later flush proves that the batch was synced, so it must not be discarded.
#[test]
fn a_torn_flush_is_damage_if_another_flush_follows() {
    let dir = tempfile::tempdir().unwrap();
    let db = open_families(dir.path());
    flush_all(&db, 0);
    for value in 1..40 {
        let start = read_manifest(dir.path()).1.len();
        flush_all(&db, value);
        let end = read_manifest(dir.path()).1.len();
        flush_all(&db, value);
        let intact = read_manifest(dir.path()).1;
        // The sector in which the next batch starts is excluded, because that batch rewrote it.
        for torn in torn_variants(
            &intact,
            start,
            end / SECTOR_BYTES * SECTOR_BYTES,
            SECTOR_BYTES,
        )
        .split_off(1)
        {
            let found = classify_end(&torn);
            assert!(
                matches!(found, ManifestEnd::Damaged(_)),
                "{found:?} of {start}..{end}"
            );
        }
    }
}

fn read_manifest(dir: &Path) -> (std::path::PathBuf, Vec<u8>) {
    let name = fs::read_to_string(dir.join("CURRENT")).unwrap();
    let path = dir.join(name.trim());
    let bytes = fs::read(&path).unwrap();
    (path, bytes)
}

fn options() -> rocksdb::Options {
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options
}

#[test]
fn current_must_name_an_existing_manifest() {
    let dir = tempfile::tempdir().unwrap();
    check_and_repair(dir.path()).unwrap();
    for bad in ["MANIFEST-000005\n", "MANIFEST-000005", "MAN\n", "\u{7f}"] {
        fs::write(dir.path().join("CURRENT"), bad).unwrap();
        assert_eq!(
            check_and_repair(dir.path()).unwrap_err().kind(),
            io::ErrorKind::InvalidData,
            "{bad:?}"
        );
    }
    fs::write(dir.path().join("CURRENT"), "MANIFEST-000005\n").unwrap();
    fs::write(
        dir.path().join("MANIFEST-000005"),
        encode_manifest(&[vec![1; 9], vec![2; 9]]),
    )
    .unwrap();
    check_and_repair(dir.path()).unwrap();
}

#[test]
fn a_manifest_that_is_too_long_to_load_is_checked_throughout() {
    let block = encode_manifest(&[vec![1; BLOCK_BYTES - HEADER_BYTES]]);
    let blocks = END_BYTES_MAX / BLOCK_BYTES + 10;
    let mut content = block.repeat(blocks);
    assert_eq!(classify_end(&content), ManifestEnd::Normal);
    for damaged_block in [blocks - 2, 3] {
        let offset = damaged_block * BLOCK_BYTES;
        content[offset + 100] ^= 1;
        assert_eq!(damaged_at(&content), Some(offset));
    }
}

/// A running database replaces a full MANIFEST. A crash can tear the first flush after that.
#[test]
fn a_full_manifest_is_replaced_and_its_successor_is_checked() {
    let original = tempfile::tempdir().unwrap();
    let (mut options, _) = crate::rocks::instance_options();
    options.set_disable_auto_compactions(true);
    let db = rocksdb::DB::open(&options, original.path()).unwrap();
    let flush = |key: &[u8]| {
        let mut batch = rocksdb::WriteBatch::default();
        batch.put(key, "value");
        db.write_without_wal(batch).unwrap();
        db.flush().unwrap();
    };
    // An edit contains the first and last key of its table, so each flush adds 1 MiB.
    let long_key = vec![b'k'; 512 * 1024];
    let (first_path, _) = read_manifest(original.path());
    (0..6).for_each(|_| flush(&long_key));
    let (path, synced) = read_manifest(original.path());
    assert_ne!(path, first_path);

    flush(&[b'x'; BLOCK_BYTES]);
    let (_, mut torn) = read_manifest(original.path());
    let mut flipped = torn.clone();
    flipped[100] ^= 1;
    assert!(check_and_repair(copy_with_manifest(original.path(), &flipped).path()).is_err());

    torn[synced.len().next_multiple_of(BLOCK_BYTES)..].fill(0);
    let crashed = copy_with_manifest(original.path(), &torn);
    check_and_repair(crashed.path()).unwrap();
    let reopened = rocksdb::DB::open(&options, crashed.path()).unwrap();
    assert!(reopened.get(&long_key).unwrap().is_some());
    assert!(reopened.get([b'x'; BLOCK_BYTES]).unwrap().is_none());
}
