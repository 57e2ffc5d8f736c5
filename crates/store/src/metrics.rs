//! Prometheus metrics of the log and the stored state.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use trellis_metrics::MetricSet;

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
    set: MetricSet,
}

impl Default for LogMetrics {
    fn default() -> Self {
        let mut set = MetricSet::default();
        Self {
            sync_seconds: set.histogram(
                "log_sync_seconds",
                "Duration of a raft log write, including its sync",
                exponential_buckets(0.000_1, 2.0, 18),
            ),
            entries_per_sync: set.histogram(
                "log_entries_per_sync",
                "Raft entries written per sync",
                exponential_buckets(1.0, 2.0, 12),
            ),
            entries: set.counter("log_entries", "Raft entries written"),
            bytes: set.counter("log_written_bytes", "Bytes of raft entries written"),
            log_bytes: set.gauge("log_held_bytes", "Bytes of raft entries in the log"),
            tail_bytes: set.gauge("log_tail_bytes", "Bytes of raft entries in memory"),
            synced_index: set.gauge("log_flushed_index", "Latest raft index on this node's disk"),
            disk_reads: set.counter(
                "log_disk_reads",
                "Raft log reads that were not served from memory",
            ),
            set,
        }
    }
}

impl LogMetrics {
    /// Adds the metrics to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        self.set.register(registry);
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
    set: MetricSet,
}

impl Default for StateMetrics {
    fn default() -> Self {
        let mut set = MetricSet::default();
        Self {
            windows: set.counter(
                "state_windows",
                "Batches of state changes (windows) written",
            ),
            rows: set.counter("state_rows", "Rows and bodies written or deleted"),
            bytes: set.counter("state_written_bytes", "Bytes of rows and bodies written"),
            short_lived_jobs: set.counter(
                "state_annihilated_jobs",
                "Jobs deleted before they were written to the state on disk",
            ),
            window_seconds: set.histogram(
                "state_window_seconds",
                "Duration of a window write",
                exponential_buckets(0.000_1, 2.0, 16),
            ),
            flush_seconds: set.histogram(
                "state_flush_seconds",
                "Duration of a flush",
                exponential_buckets(0.001, 2.0, 16),
            ),
            written_index: set.gauge(
                "state_written_index",
                "Applied index of the last written window",
            ),
            durable_index: set.gauge(
                "state_durable_index",
                "Applied index from which a restart replays the log",
            ),
            snapshot_index: set.gauge(
                "state_snapshot_index",
                "Applied index of the current snapshot",
            ),
            snapshots: set.counter("state_snapshots", "Snapshots built"),
            pinned_bytes: set.gauge(
                "state_owed_bytes",
                "Bytes of bodies waiting to be sent to clients",
            ),
            body_hits: set.counter("state_body_hits", "Bodies found in memory"),
            body_reads: set.counter("state_body_reads", "Bodies read from disk"),
            set,
        }
    }
}

impl StateMetrics {
    /// Adds the metrics to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        self.set.register(registry);
    }
}
