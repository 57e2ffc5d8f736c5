use proptest::prelude::*;

use super::*;

fn damaged_at(journal: &[u8]) -> Option<usize> {
    match judge(journal) {
        End::Damaged(at) => Some(at),
        End::Sound | End::Unwritten(_) => None,
    }
}

/// As RocksDB writes it: whole records, cut at blocks.
fn journal(payloads: &[Vec<u8>]) -> Vec<u8> {
    let mut all = Vec::new();
    for payload in payloads {
        let mut rest = payload.as_slice();
        let mut first = true;
        loop {
            all.resize(skip_trailer(all.len()), 0);
            let room = BLOCK - all.len() % BLOCK - HEADER;
            let (part, behind) = rest.split_at(rest.len().min(room));
            let kind = match (first, behind.is_empty()) {
                (true, true) => 1,
                (true, false) => 2,
                (false, false) => 3,
                (false, true) => 4,
            };
            let sum = masked(crc32c::crc32c_append(crc32c::crc32c(&[kind]), part));
            all.extend(sum.to_le_bytes());
            all.extend(u16::try_from(part.len()).unwrap().to_le_bytes());
            all.push(kind);
            all.extend(part);
            (rest, first) = (behind, false);
            if rest.is_empty() {
                break;
            }
        }
    }
    all
}

fn payloads() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let short = proptest::collection::vec(any::<u8>(), 1..300);
    let long = (20_000_usize..90_000, 1_u8..).prop_map(|(len, byte)| vec![byte; len]);
    proptest::collection::vec(prop_oneof![9 => short, 1 => long], 2..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Fault 32: wherever a crash cuts it off, what is before counts.
    #[test]
    fn a_journal_may_be_cut_off_anywhere(payloads in payloads(), cut: prop::sample::Index) {
        let mut journal = journal(&payloads);
        journal.truncate(cut.index(journal.len() + 1));
        prop_assert_eq!(damaged_at(&journal), None);
        journal.resize(journal.len() + 5_000, 0);
        prop_assert_eq!(damaged_at(&journal), None, "room that was taken and not used");
    }

    /// Fault 33: with any bit of the header of any record flipped.
    #[test]
    fn no_bit_of_a_header_makes_a_journal_seem_cut_off(
        payloads in payloads(), which: prop::sample::Index, bit in 0..8 * HEADER,
    ) {
        let whole = journal(&payloads);
        let mut begins = vec![0];
        while let Some(end) = record(&whole, *begins.last().unwrap()) {
            begins.push(skip_trailer(end));
        }
        let at = begins[which.index(begins.len() - 1)];
        let last = begins.len() == 2 || at == begins[begins.len() - 2];
        let mut flipped = whole;
        flipped[at + bit / 8] ^= 1 << (bit % 8);
        let found = damaged_at(&flipped);
        // The checksum of the last record: RocksDB refuses that by itself.
        if !(last && bit < 32) {
            prop_assert_eq!(found, Some(at));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    /// Fault 31: of the last batch the disk wrote any of the pages.
    #[test]
    fn a_batch_with_holes_is_cut_off_unless_another_follows(
        before in payloads(), len in 3_000_usize..120_000, byte in 1_u8..,
        lost in proptest::collection::vec(any::<bool>(), 40),
    ) {
        let mut all = before;
        let begin = journal(&all).len();
        all.push(vec![byte; len]);
        let whole = journal(&all);
        let mut torn = whole.clone();
        for (page, _) in (begin / 4_096..).zip(&lost).filter(|(_, lost)| **lost) {
            let from = (page * 4_096).max(begin).min(torn.len());
            let to = ((page + 1) * 4_096).min(torn.len()).max(from);
            torn[from..to].fill(0);
        }
        match judge(&torn) {
            End::Unwritten(at) => {
                prop_assert!(at >= begin && torn != whole);
                // What is left ends as a crash leaves it.
                prop_assert_eq!(judge(&torn[..at]), End::Sound);
            }
            // Nothing was lost, or all, or so few bytes that RocksDB takes it for a cut-off end.
            End::Sound => {}
            End::Damaged(at) => prop_assert!(false, "at {}, the batch begins at {}", at, begin),
        }

        // Whatever follows was written after a sync: then it is damage.
        if torn != whole {
            let room = torn.len();
            all.push(vec![7; 100]);
            let followed = journal(&all);
            torn.extend(&followed[room..]);
            let found = judge(&torn);
            prop_assert!(matches!(found, End::Damaged(_)), "{:?}", found);
        }
    }
}

/// Faults 31, 32, with the real thing: whatever a power cut leaves of the last change of a
/// manifest, the instance opens with all that was before.
#[test]
fn rocksdb_opens_whatever_a_power_cut_leaves_of_the_last_change() {
    let folder = tempfile::tempdir().unwrap();
    let db = rocksdb::DB::open(&options(), folder.path()).unwrap();
    let put = |key: &str, value: &str| {
        let mut unlogged = rocksdb::WriteOptions::default();
        unlogged.disable_wal(true);
        db.put_opt(key, value, &unlogged).unwrap();
        db.flush().unwrap();
    };
    put("first", "synced");
    let before = manifest(folder.path()).1.len();
    put("last", "torn");
    let after = manifest(folder.path()).1.len();
    assert!(before < after);
    for len in before..after {
        for zeros in [0, 5_000] {
            let dir = tempfile::tempdir().unwrap();
            for item in fs::read_dir(folder.path()).unwrap() {
                let item = item.unwrap();
                fs::copy(item.path(), dir.path().join(item.file_name())).unwrap();
            }
            let (path, mut torn) = manifest(dir.path());
            torn.truncate(len);
            torn.resize(len + zeros, 0);
            fs::write(path, torn).unwrap();
            check(dir.path()).unwrap();
            let again = rocksdb::DB::open(&options(), dir.path()).unwrap();
            let first = again.get("first").unwrap();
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

/// The same in all families, as one flush.
fn flush_all(db: &rocksdb::DB, value: usize) {
    let mut unlogged = rocksdb::WriteOptions::default();
    unlogged.disable_wal(true);
    let families = FAMILIES.map(|name| db.cf_handle(name).unwrap());
    for family in &families {
        db.put_cf_opt(family, "value", value.to_string(), &unlogged)
            .unwrap();
    }
    db.flush_cfs_opt(&families.each_ref(), &rocksdb::FlushOptions::default())
        .unwrap();
}

/// The one value of all families.
fn value_of(dir: &Path) -> usize {
    let db = open_families(dir);
    let values = FAMILIES.map(|name| {
        let family = db.cf_handle(name).unwrap();
        let value = db.get_cf(&family, "value").unwrap().unwrap();
        String::from_utf8(value).unwrap().parse::<usize>().unwrap()
    });
    assert_eq!(values, [values[0]; 6], "of one moment");
    values[0]
}

fn linked(folder: &Path, journal: &[u8]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for item in fs::read_dir(folder).unwrap() {
        let item = item.unwrap();
        let to = dir.path().join(item.file_name());
        match item.path().extension().is_some_and(|kind| kind == "sst") {
            true => fs::hard_link(item.path(), to).unwrap(),
            false => fs::copy(item.path(), to).map(drop).unwrap(),
        }
    }
    fs::write(manifest(dir.path()).0, journal).unwrap();
    dir
}

/// Every choice of the `size`d pieces between `begin` and `end`, as they are when the disk did
/// not write them.
fn losses(whole: &[u8], begin: usize, end: usize, size: usize) -> Vec<Vec<u8>> {
    let pieces: Vec<usize> = (begin / size..end.div_ceil(size)).collect();
    let choices = 0_u32..1 << pieces.len();
    let lose = |choice: u32| {
        let mut torn = whole.to_vec();
        for (nth, piece) in pieces.iter().enumerate() {
            if choice & (1 << nth) != 0 {
                torn[(piece * size).max(begin)..((piece + 1) * size).min(end)].fill(0);
            }
        }
        torn
    };
    choices.map(lose).collect()
}

/// Fault 31, with a flush of all families: one record for each and one sync. Wherever the batch
/// lies within pages and blocks, whatever the disk wrote of it.
#[test]
fn rocksdb_opens_whatever_a_power_cut_leaves_of_a_flush_of_all_families() {
    let folder = tempfile::tempdir().unwrap();
    let db = open_families(folder.path());
    flush_all(&db, 0);
    let mut begin = manifest(folder.path()).1.len();
    let (mut looked_at, mut blocks) = (0, 0);
    for value in 1.. {
        flush_all(&db, value);
        let whole = manifest(folder.path()).1;
        let end = whole.len();
        let over_block = begin / BLOCK != (end - 1) / BLOCK;
        let mut torn = losses(&whole, begin, end, 4_096);
        if value % 16 == 0 || over_block {
            torn.extend(losses(&whole, begin, end, SECTOR));
        }
        for torn in torn {
            looked_at += 1;
            let found = judge(&torn);
            assert!(!matches!(found, End::Damaged(_)), "{found:?} after {begin}");
            if let End::Unwritten(at) = found {
                assert!((begin..end).contains(&at), "{at}, not {begin} to {end}");
                assert_ne!(torn, whole);
            }
            // To open it is slow.
            if value % 16 != 0 && !over_block {
                continue;
            }
            let dir = linked(folder.path(), &torn);
            check(dir.path()).unwrap();
            let is_whole = torn == whole;
            for _ in 0..2 {
                assert_eq!(
                    value_of(dir.path()),
                    if is_whole { value } else { value - 1 }
                );
            }
        }
        blocks += usize::from(over_block);
        if blocks == 2 {
            break;
        }
        begin = end;
    }
    assert!(looked_at > 100, "{looked_at}");
}

/// Fault 33: what a later flush proves to have been synced is not dropped.
#[test]
fn a_hole_in_a_flush_is_damage_if_another_one_follows() {
    let folder = tempfile::tempdir().unwrap();
    let db = open_families(folder.path());
    flush_all(&db, 0);
    for value in 1..40 {
        let begin = manifest(folder.path()).1.len();
        flush_all(&db, value);
        let end = manifest(folder.path()).1.len();
        flush_all(&db, value);
        let whole = manifest(folder.path()).1;
        // The sector in which the next one begins may have been written with that.
        for torn in losses(&whole, begin, end / SECTOR * SECTOR, SECTOR).split_off(1) {
            let found = judge(&torn);
            assert!(
                matches!(found, End::Damaged(_)),
                "{found:?} of {begin}..{end}"
            );
        }
    }
}

fn manifest(dir: &Path) -> (std::path::PathBuf, Vec<u8>) {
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
fn what_current_names_must_be_there() {
    let dir = tempfile::tempdir().unwrap();
    check(dir.path()).unwrap();
    for bad in ["MANIFEST-000005\n", "MANIFEST-000005", "MAN\n", "\u{7f}"] {
        fs::write(dir.path().join("CURRENT"), bad).unwrap();
        assert_eq!(
            check(dir.path()).unwrap_err().kind(),
            io::ErrorKind::InvalidData,
            "{bad:?}"
        );
    }
    fs::write(dir.path().join("CURRENT"), "MANIFEST-000005\n").unwrap();
    fs::write(
        dir.path().join("MANIFEST-000005"),
        journal(&[vec![1; 9], vec![2; 9]]),
    )
    .unwrap();
    check(dir.path()).unwrap();
}
