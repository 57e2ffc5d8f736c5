//! The result of comparing Trellis with one peer under one load, and its rows in the table.

use serde::Serialize;

use super::load_spec::LoadSpec;
use super::peer::Peer;
use crate::disk;
use crate::measurement::{Latency, RunResult, median_by};
use crate::table;

/// The alternating rounds of a peer and Trellis under one load.
#[derive(Debug, Serialize)]
pub(crate) struct PeerResult {
    #[serde(serialize_with = "as_text", rename = "task")]
    pub(crate) spec: LoadSpec,
    pub(crate) peer: Peer,
    /// The disk's sync latency just before the first round.
    pub(crate) disk: disk::SyncLatency,
    /// The peer's result in each round.
    #[serde(rename = "of_peer")]
    pub(crate) peer_rounds: Vec<RunResult>,
    /// Trellis's result in each round.
    #[serde(rename = "of_trellis")]
    pub(crate) trellis_rounds: Vec<RunResult>,
    /// The peer's mean CPU usage while Trellis was under load, in cores. `idle_trellis_cores` is
    /// the reverse.
    pub(crate) idle_peer_cores: f64,
    pub(crate) idle_trellis_cores: f64,
    /// The sync calls of all the peer's processes per 1,000 operations, or `None` if they were not
    /// counted.
    #[serde(rename = "syncs_of_peer")]
    pub(crate) peer_syncs: Option<f64>,
    #[serde(rename = "syncs_of_trellis")]
    pub(crate) trellis_syncs: Option<f64>,
    pub(crate) trellis_nodes: u16,
}

impl PeerResult {
    /// Creates a result without any rounds.
    pub(crate) fn new(
        spec: LoadSpec,
        peer: Peer,
        disk: disk::SyncLatency,
        trellis_nodes: u16,
    ) -> Self {
        Self {
            spec,
            peer,
            disk,
            peer_rounds: Vec::new(),
            trellis_rounds: Vec::new(),
            idle_peer_cores: f64::NAN,
            idle_trellis_cores: f64::NAN,
            peer_syncs: None,
            trellis_syncs: None,
            trellis_nodes,
        }
    }

    /// Returns true if no operation failed in any round.
    pub(crate) fn succeeded(&self) -> bool {
        self.peer_rounds
            .iter()
            .chain(&self.trellis_rounds)
            .all(|round| round.failed == 0)
    }

    /// Returns the median over the rounds of Trellis's rate divided by the peer's, or `None` if an
    /// operation failed.
    pub(crate) fn ratio(&self) -> Option<f64> {
        let mut ratios: Vec<f64> = self
            .peer_rounds
            .iter()
            .zip(&self.trellis_rounds)
            .map(|(peer, trellis)| trellis.per_second / peer.per_second)
            .collect();
        ratios.sort_by(f64::total_cmp);
        let median = ratios.get(ratios.len().saturating_sub(1) / 2).copied();
        median.filter(|_| self.succeeded())
    }
}

/// Returns the table row of one server. If any of its operations failed, the row shows the number
/// of failures instead of measurements.
pub(crate) fn table_row(
    result: &PeerResult,
    name: &str,
    rounds: &[RunResult],
    syncs: Option<f64>,
    ratio: String,
) -> Vec<String> {
    let failed: u64 = rounds.iter().map(|value| value.failed).sum();
    if failed > 0 {
        let mut row = vec![result.spec.to_string(), name.to_owned()];
        row.push(format!("{failed} FAILED"));
        return row;
    }
    let latency = |metric: fn(&Latency) -> f64| {
        table::format_micros(median_by(rounds, |value| {
            table::main_latency(value).map_or(f64::NAN, metric)
        }))
    };
    let cpu_per_thousand = |value: &RunResult| {
        let cores = value.server_cpu_cores.unwrap_or(f64::NAN);
        cores * value.seconds / value.operations as f64 * 1000.0
    };
    let rss = |value: &RunResult| {
        value
            .server_rss_bytes
            .map_or(f64::NAN, |bytes| bytes as f64)
    };
    vec![
        result.spec.to_string(),
        name.to_owned(),
        format!("{:.0}", median_by(rounds, |value| value.per_second)),
        ratio,
        latency(|value| value.p50_us),
        latency(|value| value.p99_us),
        latency(|value| value.p999_us),
        syncs.map_or_else(|| "-".to_owned(), |value| format!("{value:.1}")),
        format!("{:.3} s", median_by(rounds, cpu_per_thousand)),
        format!("{:.0} MiB", median_by(rounds, rss) / f64::from(1 << 20)),
        format!("{:.0} %", 100.0 * client_cpu_cores(rounds)),
        format!(
            "{} / {}",
            table::format_micros(result.disk.p50_us),
            table::format_micros(result.disk.p99_us)
        ),
        format!("{:.1}", median_by(rounds, |value| value.load_average)),
    ]
}

/// Returns the CPU usage of the load generator's busiest thread, as the median over `rounds`.
pub(crate) fn client_cpu_cores(rounds: &[RunResult]) -> f64 {
    median_by(rounds, |round| {
        round.own_cpu_by_thread.iter().copied().fold(0.0, f64::max)
    })
}

/// The column titles for [`table_row`].
pub(crate) const HEADER: &[&str] = &[
    "load",
    "server",
    "per second",
    "Trellis is",
    "p50",
    "p99",
    "p99.9",
    "fsyncs per 1,000",
    "CPU per 1,000",
    "RSS",
    "client thread",
    "fdatasync p50 / p99",
    "load average",
];

fn as_text<S: serde::Serializer>(spec: &LoadSpec, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(spec)
}
