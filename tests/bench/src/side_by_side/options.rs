//! The options of `trellis-bench side-by-side`.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::comparison::ComparisonArgs;

/// The results for `--json`, by the name of a scenario or a table.
pub(super) type Report = serde_json::Map<String, serde_json::Value>;

/// A part of the output that can be measured alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Table {
    /// Producers and workers with 1 ms round trips and 2 ms syncs, beside `beanstalkd -b -f0`. With
    /// --baseline, also beside that binary, with these delays and without them.
    Delays,
    /// Throughput and latency beside three configurations of beanstalkd.
    Scenarios,
    /// The commands that frameworks send, beside `beanstalkd -b -f0`.
    Frameworks,
    /// The commands of one client through `trellis proxy`, beside a direct connection.
    Proxy,
    /// Like `proxy`, with the round trips and syncs of `delays`, and with TLS. With --baseline,
    /// also beside the proxy and nodes of that binary.
    ProxyDelays,
    /// CPU time and throughput beside the binary that --baseline names.
    Baseline,
    /// CPU time with the runtime of an eight-core server, beside one worker thread.
    Runtime,
    /// CPU time of local and forwarded operations with two shards, beside a cluster without shards,
    /// and the computed throughput of 2, 4 and 8 shards.
    Shards,
}

/// The arguments of `trellis-bench side-by-side`.
#[derive(Debug, Args)]
pub(crate) struct SideBySideArgs {
    #[command(flatten)]
    pub(super) comparison: ComparisonArgs,
    /// The `beanstalkd` binary.
    #[arg(long, default_value = "beanstalkd")]
    pub(super) beanstalkd: PathBuf,
    /// Run only the scenarios whose name contains this text. With --tables, it also selects the
    /// rows of those tables.
    #[arg(long)]
    only: Option<String>,
    /// Measure only these tables, such as `baseline,runtime`. --rounds, --seconds and --warm-up
    /// apply only to `scenarios`; the others use --pairs and --pair-seconds.
    #[arg(long, value_enum, value_delimiter = ',')]
    tables: Vec<Table>,
    /// Another `trellis` binary to compare with.
    #[arg(long, required_if_eq("tables", "baseline"))]
    pub(super) baseline: Option<PathBuf>,
    /// Number of alternating pairs of runs for each ratio.
    #[arg(long, default_value = "5")]
    pub(super) pairs: NonZeroUsize,
    /// Measured seconds in each run of a pair [default: 0.7 for `delays`, 1 for `frameworks`,
    /// `proxy` and `proxy-delays`, otherwise 1.5].
    #[arg(long, value_parser = parse_seconds)]
    pub(super) pair_seconds: Option<f64>,
}

impl SideBySideArgs {
    pub(super) fn selected_tables(&self) -> Vec<Table> {
        if !self.tables.is_empty() {
            return self.tables.clone();
        }
        if self.only.is_some() {
            return vec![Table::Scenarios];
        }
        let tables = Table::value_variants().iter().copied();
        tables
            .filter(|table| *table != Table::Baseline || self.baseline.is_some())
            .collect()
    }

    /// Returns whether `--only` selects the scenario or row called `name`.
    pub(super) fn selects(&self, name: &str) -> bool {
        self.only.as_ref().is_none_or(|text| name.contains(text))
    }
}

fn parse_seconds(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|seconds: &f64| seconds.is_finite() && *seconds > 0.0)
        .ok_or("it must be a number above 0")
}
