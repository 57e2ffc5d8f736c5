use std::sync::Arc;
use std::time::Duration;

use trellis_types::limits;

use crate::FailStop;

/// How a store behaves. The defaults are what a production node runs with.
#[derive(Clone)]
pub struct StoreOptions {
    /// The raft log.
    pub log: LogOptions,
    /// The mirror of the machine.
    pub state: StateOptions,
    /// Called once, with one sentence, when a write or fsync failed.
    pub fail_stop: FailStop,
    /// Called instead when what was read is not what was written; the folder is quarantined then.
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
    /// The same for a process that may use so many bytes of memory: what is kept or gathered there is
    /// less where there is little.
    #[must_use]
    pub fn scaled_to_memory(mut self, bytes: u64) -> Self {
        let scale = |full_size: usize| {
            let scaled = full_size as u128 * u128::from(bytes) / u128::from(FULL_SIZE_MEMORY_BYTES);
            usize::try_from(scaled)
                .unwrap_or(full_size)
                .clamp(full_size / 16, full_size)
        };
        let Self { log, state, .. } = &mut self;
        for bytes in [
            &mut log.tail_bytes,
            &mut log.queue_bytes,
            &mut log.batch_bytes,
            &mut state.window_bytes,
            &mut state.body_cache_bytes,
            &mut state.block_cache_bytes,
            &mut state.memtable_bytes,
        ] {
            *bytes = scale(*bytes);
        }
        state.flush_bytes = state.flush_bytes.min(state.memtable_bytes as u64 / 2);
        self
    }

    /// The same for a volume of so many bytes: on a small one nothing is written in such large pieces
    /// that a few of them fill it.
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

/// Memory from which on nothing is made smaller.
const FULL_SIZE_MEMORY_BYTES: u64 = 2 * 1024 * MIB;

/// Bounds of the raft log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Whether a write is on the disk before it is acknowledged. `false` breaks promise P1 and is
    /// for benchmarks that want to know what the syncs cost, and for tests of other things.
    pub sync: bool,
    /// Bytes of newest entries kept in memory for replication and apply. A follower that is
    /// further behind is served from disk.
    pub tail_bytes: usize,
    /// Bytes that may wait for the writer; beyond it an append waits, which is the last resort:
    /// Raft itself stands still meanwhile, and hears no leader. The tail holds the same bytes, so
    /// that what waits here costs no further memory up to [`Self::tail_bytes`].
    pub queue_bytes: usize,
    /// Bytes written with one sync at most; one entry is written however large.
    pub batch_bytes: usize,
    /// Bytes of entries that one read of the log returns at most, but always one entry.
    pub read_bytes: usize,
    /// How long a write may be outstanding before it counts as failed (design 10.7).
    pub write_timeout: Duration,
    /// Bytes of one file of the log. A write is in one of them; a larger one has a file of its own.
    /// Two are there at least.
    pub segment_bytes: usize,
    /// Bytes of files that are kept for what comes when a purge has freed them, but always one.
    pub spare_bytes: usize,
    /// Accept a first entry with an index above 0 in an empty log. openraft's own storage tests
    /// do that; a node never does.
    pub allow_any_first_index: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            sync: true,
            tail_bytes: 32 * 1024 * 1024,
            queue_bytes: 256 * 1024 * 1024,
            batch_bytes: 16 * 1024 * 1024,
            read_bytes: 4 * 1024 * 1024,
            write_timeout: Duration::from_secs(10),
            segment_bytes: 16 * 1024 * 1024,
            spare_bytes: 512 * 1024 * 1024,
            allow_any_first_index: false,
        }
    }
}

/// Bounds of the mirror of the machine.
#[derive(Clone, Debug)]
pub struct StateOptions {
    /// Changes are gathered so long before they are written as one window.
    pub window_duration: Duration,
    /// Or until they are so many bytes.
    pub window_bytes: usize,
    /// Closed windows that may wait for the writer; when they do and the next one is full, apply
    /// waits.
    pub queued_windows_max: usize,
    /// Bytes of windows after which a flush makes them durable.
    pub flush_bytes: u64,
    /// Bytes of log that a restart may have to replay before a flush is forced.
    pub replay_bytes: u64,
    /// Bytes of bodies kept in memory beside those of open windows.
    pub body_cache_bytes: usize,
    /// Bodies of at least so many bytes lie in blob files, which compactions seldom copy.
    pub blob_bytes_min: u64,
    /// Bytes of RocksDB's cache of blocks.
    pub block_cache_bytes: usize,
    /// Bytes of one table.
    pub table_bytes: u64,
    /// Bytes of the first level of tables; a compaction takes at most twice as many at once, and as
    /// many have to be free meanwhile.
    pub level_bytes: u64,
    /// Bytes of a memtable of the families that hold most (jobs, bodies). More than
    /// [`Self::flush_bytes`], so that RocksDB rarely flushes unasked.
    pub memtable_bytes: usize,
}

impl Default for StateOptions {
    fn default() -> Self {
        Self {
            window_duration: Duration::from_millis(200),
            window_bytes: 32 * 1024 * 1024,
            queued_windows_max: 2,
            flush_bytes: 32 * 1024 * 1024,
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
