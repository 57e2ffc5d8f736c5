//! Prometheus metrics of the log and the stored state.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

/// The metrics of the Raft log. Clones share the same values.
#[derive(Clone, Debug)]
pub struct LogMetrics {
    /// The duration of each write, including its sync.
    pub sync_seconds: Histogram,
    pub entries_per_sync: Histogram,
    /// The number of entries written since the process started.
    pub entries: Counter,
    /// The total size of the entries written since the process started.
    pub bytes: Counter,
    /// The approximate size of the entries that are currently in the log.
    pub log_bytes: Gauge,
    /// The size of the entries that are currently cached in memory.
    pub tail_bytes: Gauge,
    /// The last index that is synced to this node's disk.
    pub synced_index: Gauge,
    /// The number of reads that the in-memory tail could not serve.
    pub disk_reads: Counter,
}

impl Default for LogMetrics {
    fn default() -> Self {
        Self {
            sync_seconds: Histogram::new(exponential_buckets(0.000_1, 2.0, 18)),
            entries_per_sync: Histogram::new(exponential_buckets(1.0, 2.0, 12)),
            entries: Counter::default(),
            bytes: Counter::default(),
            log_bytes: Gauge::default(),
            tail_bytes: Gauge::default(),
            synced_index: Gauge::default(),
            disk_reads: Counter::default(),
        }
    }
}

impl LogMetrics {
    /// Registers the metrics with the prefix `log_`.
    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("log");
        registry.register_with_unit(
            "sync",
            "Duration of a raft log write, including its sync",
            Unit::Seconds,
            self.sync_seconds.clone(),
        );
        registry.register(
            "entries_per_sync",
            "Raft entries written per sync",
            self.entries_per_sync.clone(),
        );
        registry.register("entries", "Raft entries written", self.entries.clone());
        registry.register_with_unit(
            "written",
            "Bytes of raft entries written",
            Unit::Bytes,
            self.bytes.clone(),
        );
        registry.register_with_unit(
            "held",
            "Bytes of raft entries in the log",
            Unit::Bytes,
            self.log_bytes.clone(),
        );
        registry.register_with_unit(
            "tail",
            "Bytes of raft entries in memory",
            Unit::Bytes,
            self.tail_bytes.clone(),
        );
        registry.register(
            "flushed_index",
            "Latest raft index on this node's disk",
            self.synced_index.clone(),
        );
        registry.register(
            "disk_reads",
            "Raft log reads that were not served from memory",
            self.disk_reads.clone(),
        );
    }
}

/// The metrics of the stored state. Clones share the same values.
#[derive(Clone, Debug)]
pub struct StateMetrics {
    /// The number of write windows that were written to RocksDB.
    pub windows: Counter,
    /// The number of puts and deletions in those windows.
    pub rows: Counter,
    /// The approximate total size of those windows.
    pub bytes: Counter,
    /// The number of jobs that were created and deleted within one window, so that their rows were
    /// never written.
    pub short_lived_jobs: Counter,
    /// The time that writing each window to RocksDB took.
    pub window_seconds: Histogram,
    /// The duration of each flush that the store requested.
    pub flush_seconds: Histogram,
    /// The applied index of the last written window.
    pub written_index: Gauge,
    /// The applied index up to which the state is known to be flushed, so that it survives a power
    /// failure.
    pub durable_index: Gauge,
    /// The applied index of the current snapshot.
    pub snapshot_index: Gauge,
    /// The number of snapshots that this node has built.
    pub snapshots: Counter,
    /// The total size of the bodies that are pinned for replies.
    pub pinned_bytes: Gauge,
    /// The number of bodies that were found in memory when they were pinned.
    pub body_hits: Counter,
    /// The number of times that a pinned body was read from RocksDB.
    pub body_reads: Counter,
}

impl Default for StateMetrics {
    fn default() -> Self {
        Self {
            windows: Counter::default(),
            rows: Counter::default(),
            bytes: Counter::default(),
            short_lived_jobs: Counter::default(),
            window_seconds: Histogram::new(exponential_buckets(0.000_1, 2.0, 16)),
            flush_seconds: Histogram::new(exponential_buckets(0.001, 2.0, 16)),
            written_index: Gauge::default(),
            durable_index: Gauge::default(),
            snapshot_index: Gauge::default(),
            snapshots: Counter::default(),
            pinned_bytes: Gauge::default(),
            body_hits: Counter::default(),
            body_reads: Counter::default(),
        }
    }
}

impl StateMetrics {
    /// Registers the metrics with the prefix `state_`.
    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("state");
        registry.register(
            "windows",
            "Batches of state changes (windows) written",
            self.windows.clone(),
        );
        registry.register(
            "rows",
            "Rows and bodies written or deleted",
            self.rows.clone(),
        );
        registry.register_with_unit(
            "written",
            "Bytes of rows and bodies written",
            Unit::Bytes,
            self.bytes.clone(),
        );
        registry.register(
            "annihilated_jobs",
            "Jobs deleted before they were written to the state on disk",
            self.short_lived_jobs.clone(),
        );
        registry.register_with_unit(
            "window",
            "Duration of a window write",
            Unit::Seconds,
            self.window_seconds.clone(),
        );
        registry.register_with_unit(
            "flush",
            "Duration of a flush",
            Unit::Seconds,
            self.flush_seconds.clone(),
        );
        registry.register(
            "written_index",
            "Applied index of the last written window",
            self.written_index.clone(),
        );
        registry.register(
            "durable_index",
            "Applied index from which a restart replays the log",
            self.durable_index.clone(),
        );
        registry.register(
            "snapshot_index",
            "Applied index of the current snapshot",
            self.snapshot_index.clone(),
        );
        registry.register("snapshots", "Snapshots built", self.snapshots.clone());
        registry.register_with_unit(
            "owed",
            "Bytes of bodies waiting to be sent to clients",
            Unit::Bytes,
            self.pinned_bytes.clone(),
        );
        registry.register(
            "body_hits",
            "Bodies found in memory",
            self.body_hits.clone(),
        );
        registry.register(
            "body_reads",
            "Bodies read from disk",
            self.body_reads.clone(),
        );
    }
}
