//! The settings of the log and the stored state.

use std::sync::Arc;
use std::time::Duration;

use trellis_types::limits;

/// The hook that a store calls, with the reason, at its first failure. It normally ends the
/// process.
///
/// The default is [`trellis_consensus::fail_stop`]. Tests install a hook that returns.
pub type FailStop = Arc<dyn Fn(&str) + Send + Sync>;

/// The settings of a store. The defaults are the production values, before scaling to the memory
/// and the volume.
#[derive(Clone)]
pub struct StoreOptions {
    pub log: LogOptions,
    pub state: StateOptions,
    /// Called with the reason if the store's first failure is an I/O error or a violated invariant.
    pub fail_stop: FailStop,
    /// Called instead of `fail_stop` if the first failure quarantines the directory, for example
    /// because data is damaged.
    pub on_damage: FailStop,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            log: LogOptions::default(),
            state: StateOptions::default(),
            fail_stop: Arc::new(|reason| trellis_consensus::fail_stop(reason)),
            on_damage: Arc::new(|reason| trellis_consensus::fail_stop(reason)),
        }
    }
}

impl StoreOptions {
    /// Limits the sizes of files and flushes on a volume of `bytes`, so that a few of them cannot
    /// fill a small volume.
    #[must_use]
    pub fn scaled_to_volume(mut self, bytes: u64) -> Self {
        let (total_max, file_max) = ((bytes / 16).max(MIB), (bytes / 64).max(MIB));
        let round_down_to_mib =
            |bytes: u64| usize::try_from(bytes / MIB * MIB).unwrap_or(usize::MAX);
        let Self { log, state, .. } = &mut self;
        log.segment_bytes = log.segment_bytes.min(round_down_to_mib(file_max));
        log.spare_bytes = log.spare_bytes.min(round_down_to_mib(total_max));
        state.flush_bytes = state.flush_bytes.min(file_max);
        state.replay_bytes = state.replay_bytes.min(total_max);
        state.table_bytes = state.table_bytes.min(file_max);
        state.level_bytes = state.level_bytes.min(total_max);
        self
    }
}

const MIB: u64 = 1024 * 1024;

/// The settings of the Raft log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Whether a write is synced before it is acknowledged. `false` breaks P1, and is only for
    /// tests and for benchmarks that measure the cost of syncs.
    pub sync: bool,
    /// The size of the newest entries that are kept in memory for replication and `apply`. A
    /// follower that lags further is served from disk.
    pub tail_bytes: usize,
    /// The size of the entries that may be queued for the writer before an append blocks. That is a
    /// last resort, because it stalls Raft, including its handling of the leader's messages.
    ///
    /// The queue shares its entries with the tail, so up to [`Self::tail_bytes`] it uses no
    /// additional memory.
    pub queue_bytes: usize,
    /// The maximum size of the entries that share one sync. A single larger append is still written
    /// whole.
    pub batch_bytes: usize,
    /// The size at which a read for replication stops. It returns at least one entry, however
    /// large. A follower applies nothing of a request until all of it has arrived, so a small size
    /// keeps a node behind a narrow link live.
    pub read_bytes: usize,
    /// A write that has not completed after this time counts as failed and stops the store
    /// (design 10.7).
    pub write_timeout: Duration,
    /// The size of a segment file. A write never spans segments, and a larger write gets a file of
    /// its own. The log normally has at least two files: the active segment and a spare.
    pub segment_bytes: usize,
    /// The maximum total size of the freed segments that are kept for reuse. One spare is allowed
    /// regardless of this limit.
    pub spare_bytes: usize,
    /// Lets an empty log start at an index above 0. Only openraft's storage tests need this.
    pub allow_any_first_index: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            sync: true,
            tail_bytes: 32 * 1024 * 1024,
            queue_bytes: 256 * 1024 * 1024,
            batch_bytes: 16 * 1024 * 1024,
            read_bytes: 32 * 1024,
            write_timeout: Duration::from_secs(300),
            segment_bytes: 16 * 1024 * 1024,
            spare_bytes: 512 * 1024 * 1024,
            allow_any_first_index: false,
        }
    }
}

/// The settings of the stored state.
#[derive(Clone, Debug)]
pub struct StateOptions {
    /// How long a window collects changes. The first entry that is applied after this time closes
    /// it, unless the window queue is full.
    pub window_duration: Duration,
    /// The estimated size at which a window is closed early.
    pub window_bytes: usize,
    /// The number of closed windows that may wait for the writer. When that many are waiting and
    /// the open window is full, `apply` blocks.
    pub queued_windows_max: usize,
    /// How long the writer may spend reading job bodies for the history records in one batch of
    /// changes. After that, it writes records without bodies, and a background thread adds the
    /// bodies later.
    pub body_read_time: Duration,
    /// The size of the written windows that triggers a flush, which makes them durable.
    pub flush_bytes: u64,
    /// Once this much is unflushed, writes wait for the next flush to start. That limits the
    /// memtables of all column families together to about twice this size.
    ///
    /// RocksDB's `db_write_buffer_size` would only start more flushes, and its write buffer manager
    /// would stall a writer until memory is freed, even if the flush has failed.
    pub unflushed_bytes_max: u64,
    /// A flush is also triggered when a restart would have to replay more than this many bytes of
    /// log.
    pub replay_bytes: u64,
    /// The size of the cache for the bodies of recently written jobs. Bodies in unwritten windows
    /// are not counted.
    pub body_cache_bytes: usize,
    /// Bodies of at least this size are stored in RocksDB's blob files, which compactions rarely
    /// rewrite.
    pub blob_bytes_min: u64,
    /// The total size of RocksDB's block caches, including that of message history.
    pub block_cache_bytes: usize,
    /// The target size of a table file.
    pub table_bytes: u64,
    /// The target size of RocksDB's level 1. A compaction is limited to about twice this size, and
    /// needs that much free space while it runs.
    pub level_bytes: u64,
    /// The memtable size of the largest column families, `jobs` and `bodies`. It exceeds
    /// [`Self::flush_bytes`], so that RocksDB rarely flushes on its own.
    pub memtable_bytes: usize,
}

impl Default for StateOptions {
    fn default() -> Self {
        Self {
            window_duration: Duration::from_millis(200),
            window_bytes: 32 * 1024 * 1024,
            queued_windows_max: 2,
            body_read_time: Duration::from_millis(20),
            flush_bytes: 32 * 1024 * 1024,
            unflushed_bytes_max: 512 * 1024 * 1024,
            replay_bytes: 256 * 1024 * 1024,
            body_cache_bytes: limits::BODY_CACHE_BYTES_DEFAULT,
            blob_bytes_min: 4 * 1024,
            block_cache_bytes: 64 * 1024 * 1024,
            table_bytes: 64 * 1024 * 1024,
            level_bytes: 256 * 1024 * 1024,
            memtable_bytes: 128 * 1024 * 1024,
        }
    }
}
