//! What lies in a generation's files under which name.

use std::ops::Range;

use rocksdb::{BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, Options};
use trellis_queue::{Key, Machine, managed::Span};
use trellis_rpc::queue::append_row;
use trellis_types::JobId;

use crate::options::StateOptions;

/// Small things: applied index, membership, the machine's one row of counters, orphans.
pub(super) const META: &str = "meta";
pub(super) const TUBES: &str = "tubes";
pub(super) const JOBS: &str = "jobs";
pub(super) const BODIES: &str = "bodies";
pub(super) const ORIGINS: &str = "origins";
pub(super) const WAITS: &str = "waits";
/// What only managed queues have. Every folder has this family, also those of versions that don't know
/// queues: a new one could not be opened by such a node, which gets a snapshot while a cluster is upgraded.
pub(super) const QUEUES: &str = "default";

/// Message history. It exists only once a record has been written, and is not among [`FAMILIES`].
pub(super) const ARCHIVE: &str = "archive";

pub(super) const FAMILIES: [&str; 7] = [META, TUBES, JOBS, BODIES, ORIGINS, WAITS, QUEUES];

/// Families whose rows are all the machine is made of, beside the one in `META`.
pub(super) const ROW_FAMILIES: [&str; 5] = [TUBES, ORIGINS, JOBS, WAITS, QUEUES];

pub(super) const APPLIED: &[u8] = b"applied";

pub(super) const MEMBERSHIP: &[u8] = b"membership";

pub(super) const MACHINE: &[u8] = b"machine";

/// The machine's digest at the applied index: what is loaded has the same, or is not what was
/// written (a write that the disk lost or put elsewhere has a good checksum, fault 36).
pub(super) const DIGEST: &[u8] = b"digest";

pub(super) const ORPHAN: &[u8] = b"orphan/";

/// The bytes under which a row lies.
pub(super) enum Name {
    Of(&'static [u8]),
    Numbers { bytes: [u8; 32], len: usize },
}

impl Name {
    pub(super) fn of(name: &'static [u8]) -> Self {
        Self::Of(name)
    }

    /// Up to four numbers, so that their order is that of the keys.
    pub(super) fn numbers(numbers: &[u64]) -> Self {
        let mut bytes = [0; 32];
        for (place, number) in bytes.chunks_exact_mut(8).zip(numbers) {
            place.copy_from_slice(&number.to_be_bytes());
        }
        Self::Numbers {
            bytes,
            len: 8 * numbers.len().min(4),
        }
    }
}

impl AsRef<[u8]> for Name {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Of(name) => name,
            Self::Numbers { bytes, len } => &bytes[..*len],
        }
    }
}

/// In which family the row of a key lies, and under which name.
pub(super) fn place_of(key: Key) -> (&'static str, Name) {
    match key {
        Key::Meta => (META, Name::of(MACHINE)),
        Key::Tube(tube) => (TUBES, Name::numbers(&[tube.0])),
        Key::Job(job) => (JOBS, Name::numbers(&[job.0])),
        Key::Origin(node) => (ORIGINS, Name::numbers(&[node.0])),
        Key::Wait(session) => {
            let origin = session.origin;
            let name = [origin.node.0, origin.run.0, session.connection.0];
            (WAITS, Name::numbers(&name))
        }
        // The kind stands first. Its numbers are promises.
        Key::Queue(tube) => (QUEUES, Name::numbers(&[1, tube.0])),
        Key::Counters(tube) => (QUEUES, Name::numbers(&[2, tube.0])),
        Key::History(tube, span) => {
            let span = match span {
                Span::Minute => 1,
                Span::Hour => 2,
                Span::Day => 3,
            };
            (QUEUES, Name::numbers(&[3, tube.0, span]))
        }
        Key::Attributes(job) => (QUEUES, Name::numbers(&[4, job.0])),
        Key::Lane(lane) => (QUEUES, Name::numbers(&[5, lane.0])),
        Key::Memo([first, second]) => (QUEUES, Name::numbers(&[6, first, second])),
        Key::Document(document) => (QUEUES, Name::numbers(&[7, document.0])),
        Key::Routing => (QUEUES, Name::numbers(&[8])),
        Key::Segment(number) => (QUEUES, Name::numbers(&[9, number])),
        Key::Worker(session) => {
            let origin = session.origin;
            let name = [10, origin.node.0, origin.run.0, session.connection.0];
            (QUEUES, Name::numbers(&name))
        }
    }
}

pub(super) fn orphan(job: JobId) -> Vec<u8> {
    [ORPHAN, &job.0.to_be_bytes()].concat()
}

/// The format of RocksDB's table files. Snapshots send these files to other nodes, and a node reports a format that it
/// cannot read as damage. Changing it therefore needs a feature level, and must not follow from a RocksDB upgrade.
const TABLE_FORMAT: i32 = 7;

fn table_options() -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_format_version(TABLE_FORMAT);
    table
}

pub(super) fn family_options(options: &StateOptions) -> Vec<ColumnFamilyDescriptor> {
    let blocks = Cache::new_lru_cache(options.block_cache_bytes);
    let family = |name: &str| {
        let mut table = table_options();
        table.set_block_cache(&blocks);
        table.set_bloom_filter(10.0, false);
        let mut family = Options::default();
        family.set_block_based_table_factory(&table);
        family.set_compression_type(DBCompressionType::Lz4);
        family.set_max_write_buffer_number(4);
        let large = name == JOBS || name == BODIES;
        family.set_write_buffer_size(if large {
            options.memtable_bytes
        } else {
            options.memtable_bytes / 8
        });
        family.set_target_file_size_base(options.table_bytes);
        family.set_max_bytes_for_level_base(options.level_bytes);
        family.set_max_compaction_bytes(2 * options.level_bytes);
        if name == BODIES {
            family.set_enable_blob_files(true);
            family.set_min_blob_size(options.blob_bytes_min);
            family.set_blob_compression_type(DBCompressionType::Lz4);
            family.set_enable_blob_gc(true);
            // Only files without a living body go, until there is much to collect: `Generation::flush`.
            family.set_blob_gc_age_cutoff(0.0);
        }
        ColumnFamilyDescriptor::new(name, family)
    };
    FAMILIES.into_iter().map(family).collect()
}

/// History is written once and rarely read. Large blocks and no filters keep its indexes, which stay in memory, small.
pub(super) fn archive_options(options: &StateOptions) -> Options {
    let mut table = table_options();
    table.disable_cache();
    table.set_block_size(32 * 1024);
    let mut family = Options::default();
    family.set_block_based_table_factory(&table);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_max_write_buffer_number(4);
    family.set_write_buffer_size(options.memtable_bytes / 16);
    family.set_target_file_size_base(options.table_bytes / 2);
    family.set_max_bytes_for_level_base(options.level_bytes / 4);
    family.set_max_compaction_bytes(options.level_bytes);
    family
}

/// Appends the row of `key` to `text`, as it lies on disk; where it is there. `None` if there is no
/// such row.
pub(super) fn encode(machine: &Machine, key: Key, text: &mut Vec<u8>) -> Option<Range<usize>> {
    let row = machine.row(key)?;
    let start = text.len();
    append_row(&row, text);
    Some(start..text.len())
}
