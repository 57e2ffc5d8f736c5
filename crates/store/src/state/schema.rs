//! The RocksDB schema: column families, keys and options. All names and key encodings are part of
//! the disk format.
//!
//! Each row of the state machine is one key with a protobuf value. Bodies are stored separately
//! under their job's ID, so a change to a job does not rewrite its body.

use std::{io, ops::Range};

use rocksdb::{BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, Options};
use trellis_queue::{Key, Machine, managed::Resolution};
use trellis_rpc::codec::append_row;
use trellis_types::{JobId, SessionKey};

use crate::{codec, options::StateOptions};

/// The column family for the applied position, the membership, the digest and the state machine's
/// meta row. It also lists the job bodies that remain to be deleted or copied into history.
pub(super) const META_CF: &str = "meta";
pub(super) const TUBES_CF: &str = "tubes";
pub(super) const JOBS_CF: &str = "jobs";
pub(super) const BODIES_CF: &str = "bodies";
pub(super) const INCARNATIONS_CF: &str = "origins";
pub(super) const BLOCKED_RESERVES_CF: &str = "waits";
/// The rows of managed queues, and other rows that were added after feature level 1. They use
/// RocksDB's default family, which every version has. During an upgrade, an older node could not
/// open a snapshot with a new family (design 16.7).
pub(super) const QUEUES_CF: &str = "default";

/// The message history. This family exists only once a record has been written, and is not in
/// [`FAMILIES`].
pub(super) const HISTORY_CF: &str = "archive";

pub(super) const FAMILIES: [&str; 7] = [
    META_CF,
    TUBES_CF,
    JOBS_CF,
    BODIES_CF,
    INCARNATIONS_CF,
    BLOCKED_RESERVES_CF,
    QUEUES_CF,
];

/// The families that hold the state machine's rows, apart from the meta row in [`META_CF`].
pub(super) const ROW_FAMILIES: [&str; 5] = [
    TUBES_CF,
    INCARNATIONS_CF,
    JOBS_CF,
    BLOCKED_RESERVES_CF,
    QUEUES_CF,
];

pub(super) const APPLIED_KEY: &[u8] = b"applied";

pub(super) const MEMBERSHIP_KEY: &[u8] = b"membership";

pub(super) const META_ROW_KEY: &[u8] = b"machine";

/// The key of the state machine's digest at the applied index, which is verified on loading.
/// Checksums alone cannot detect a write that the disk lost or misdirected (fault 36).
pub(super) const DIGEST_KEY: &[u8] = b"digest";

/// The key prefix of the markers for bodies whose job is deleted, but which may still be pinned.
pub(super) const ORPHAN_PREFIX: &[u8] = b"orphan/";

/// The key prefix of the rows that list, for one job, the history records that still lack its body.
pub(super) const COPY_PREFIX: &[u8] = b"copy/";

/// A RocksDB key that needs no allocation.
pub(super) enum DbKey {
    Literal(&'static [u8]),
    Numbers { bytes: [u8; 32], len: usize },
}

impl DbKey {
    pub(super) fn literal(name: &'static [u8]) -> Self {
        Self::Literal(name)
    }

    /// Encodes up to four numbers in big-endian order, so that the keys sort like the numbers.
    pub(super) fn numbers(numbers: &[u64]) -> Self {
        let mut bytes = [0; 32];
        for (chunk, number) in bytes.as_chunks_mut().0.iter_mut().zip(numbers) {
            *chunk = number.to_be_bytes();
        }
        Self::Numbers {
            bytes,
            len: 8 * numbers.len().min(4),
        }
    }
}

impl AsRef<[u8]> for DbKey {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Literal(name) => name,
            Self::Numbers { bytes, len } => &bytes[..*len],
        }
    }
}

/// Returns the column family and the RocksDB key of a row.
pub(super) fn locate_row(key: Key) -> (&'static str, DbKey) {
    match key {
        Key::Meta => (META_CF, DbKey::literal(META_ROW_KEY)),
        Key::Tube(tube) => (TUBES_CF, DbKey::numbers(&[tube.0])),
        Key::Job(job) => (JOBS_CF, DbKey::numbers(&[job.0])),
        Key::Incarnation(node) => (INCARNATIONS_CF, DbKey::numbers(&[node.0])),
        Key::BlockedReserve(session) => {
            let incarnation = session.incarnation;
            let parts = [
                incarnation.node.0,
                incarnation.epoch.0,
                session.connection.0,
            ];
            (BLOCKED_RESERVES_CF, DbKey::numbers(&parts))
        }
        // In the shared family, the first number identifies the kind of row. These numbers must
        // never change.
        Key::Queue(tube) => (QUEUES_CF, DbKey::numbers(&[1, tube.0])),
        Key::Counters(tube) => (QUEUES_CF, DbKey::numbers(&[2, tube.0])),
        Key::TimeSeries(tube, resolution) => {
            let resolution = match resolution {
                Resolution::Minute => 1,
                Resolution::Hour => 2,
                Resolution::Day => 3,
            };
            (QUEUES_CF, DbKey::numbers(&[3, tube.0, resolution]))
        }
        Key::Attributes(job) => (QUEUES_CF, DbKey::numbers(&[4, job.0])),
        Key::MessageGroup(message_group) => (QUEUES_CF, DbKey::numbers(&[5, message_group.0])),
        Key::DedupRecord([first, second]) => (QUEUES_CF, DbKey::numbers(&[6, first, second])),
        Key::Document(document) => (QUEUES_CF, DbKey::numbers(&[7, document.0])),
        Key::Routing => (QUEUES_CF, DbKey::numbers(&[8])),
        Key::HistorySegment(number) => (QUEUES_CF, DbKey::numbers(&[9, number])),
        Key::Worker(session) => {
            let incarnation = session.incarnation;
            let parts = [
                10,
                incarnation.node.0,
                incarnation.epoch.0,
                session.connection.0,
            ];
            (QUEUES_CF, DbKey::numbers(&parts))
        }
        Key::Resumable(SessionKey([high, low])) => (QUEUES_CF, DbKey::numbers(&[11, high, low])),
    }
}

pub(super) fn orphan_key(job: JobId) -> Vec<u8> {
    [ORPHAN_PREFIX, &job.0.to_be_bytes()].concat()
}

/// Decodes a big-endian job ID from a key whose prefix has been removed.
pub(super) fn decode_job_key(key: &[u8]) -> io::Result<JobId> {
    Ok(JobId(u64::from_be_bytes(
        key.try_into().map_err(codec::invalid_data)?,
    )))
}

pub(super) fn copy_key(job: JobId) -> Vec<u8> {
    [COPY_PREFIX, &job.0.to_be_bytes()].concat()
}

/// History records of at least this size are stored in blob files. Smaller records stay in table
/// files, where they are compressed together and take less space.
const HISTORY_BLOB_BYTES_MIN: u64 = 512;

/// The format of RocksDB's table files. Snapshots send these files to other nodes, and a node
/// reports a format that it cannot read as damage. Changing it therefore needs a feature level, and
/// must not follow from a RocksDB upgrade.
const TABLE_FORMAT: i32 = 7;

fn table_options() -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_format_version(TABLE_FORMAT);
    table
}

/// Returns history's part of the block cache. It is separate, so that a scan of history does not
/// evict the blocks of waiting jobs.
fn history_cache_bytes(options: &StateOptions) -> usize {
    options.block_cache_bytes / 8
}

pub(super) fn family_options(options: &StateOptions) -> Vec<ColumnFamilyDescriptor> {
    let block_cache =
        Cache::new_lru_cache(options.block_cache_bytes - history_cache_bytes(options));
    let family = |name: &str| {
        let mut table = table_options();
        table.set_block_cache(&block_cache);
        table.set_bloom_filter(10.0, false);
        let mut family = Options::default();
        family.set_block_based_table_factory(&table);
        family.set_compression_type(DBCompressionType::Lz4);
        family.set_max_write_buffer_number(4);
        let is_large = name == JOBS_CF || name == BODIES_CF;
        family.set_write_buffer_size(if is_large {
            options.memtable_bytes
        } else {
            options.memtable_bytes / 8
        });
        family.set_target_file_size_base(options.table_bytes);
        family.set_max_bytes_for_level_base(options.level_bytes);
        family.set_max_compaction_bytes(2 * options.level_bytes);
        if name == BODIES_CF {
            enable_blobs(&mut family, options.blob_bytes_min);
        }
        ColumnFamilyDescriptor::new(name, family)
    };
    FAMILIES.into_iter().map(family).collect()
}

/// Stores large values in blob files, so that compactions copy only their keys.
fn enable_blobs(family: &mut Options, bytes_min: u64) {
    family.set_enable_blob_files(true);
    family.set_min_blob_size(bytes_min);
    family.set_blob_compression_type(DBCompressionType::Lz4);
    family.set_enable_blob_gc(true);
    // With a cutoff of 0, a blob file is deleted only once all its values are deleted.
    // `Generation::update_blob_gc` raises the cutoff when there is much garbage.
    family.set_blob_gc_age_cutoff(0.0);
}

/// Returns the options of the history family, which is written once and rarely read. Large blocks
/// and the lack of filters keep its indexes, which stay in memory, small.
pub(super) fn history_options(options: &StateOptions) -> Options {
    let mut table = table_options();
    // Without a cache, each lookup of a job would decompress a whole block.
    table.set_block_cache(&Cache::new_lru_cache(history_cache_bytes(options)));
    table.set_block_size(32 * 1024);
    let mut family = Options::default();
    family.set_block_based_table_factory(&table);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_max_write_buffer_number(4);
    family.set_write_buffer_size(options.memtable_bytes / 4);
    enable_blobs(&mut family, HISTORY_BLOB_BYTES_MIN);
    // Force the compaction of blob files that are half garbage. Otherwise a few records of a quiet
    // queue would keep alive the files that a busy queue has filled.
    family.set_blob_gc_force_threshold(0.5);
    family.set_target_file_size_base(options.table_bytes / 2);
    family.set_max_bytes_for_level_base(options.level_bytes / 4);
    family.set_max_compaction_bytes(options.level_bytes);
    family
}

/// Appends the encoded row for `key` to `buffer`, and returns its range there. Returns `None` if
/// the state machine has no such row.
pub(super) fn encode_row_into(
    machine: &Machine,
    key: Key,
    buffer: &mut Vec<u8>,
) -> Option<Range<usize>> {
    let row = machine.row(key)?;
    let start = buffer.len();
    append_row(&row, buffer);
    Some(start..buffer.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocks;

    #[test]
    fn history_has_a_part_of_the_block_cache() {
        let dir = tempfile::tempdir().unwrap();
        let options = StateOptions::default();
        let mut db_options = Options::default();
        db_options.create_if_missing(true);
        db_options.create_missing_column_families(true);
        let mut families = family_options(&options);
        families.push(ColumnFamilyDescriptor::new(
            HISTORY_CF,
            history_options(&options),
        ));
        let db = rocksdb::DB::open_cf_descriptors(&db_options, dir.path(), families).unwrap();
        let [history, jobs] = [HISTORY_CF, JOBS_CF].map(|name| {
            let family = rocks::family(&db, name).unwrap();
            let capacity = db.property_int_value_cf(&family, "rocksdb.block-cache-capacity");
            capacity.unwrap().expect("a block cache")
        });
        assert!(history > 0);
        assert_eq!(history + jobs, options.block_cache_bytes as u64);
    }
}
