//! What a node counts and remembers for statistics and queue statuses: commands, connections,
//! workers and throughput. None of it is replicated through the log.

pub(crate) mod census;
pub(crate) mod counters;
pub(crate) mod pull_workers;
pub(crate) mod queue_metrics;
pub(crate) mod refused_reports;
pub(crate) mod server_stats;
pub(crate) mod totals;
pub(crate) mod tube_series;
