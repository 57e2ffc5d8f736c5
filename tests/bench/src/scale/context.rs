//! The arguments of `trellis-bench scale`, and the context in which an experiment runs.

use std::path::PathBuf;

use clap::Args;

use super::cluster::Cluster;
use crate::servers::WorkDir;

/// The arguments of `trellis-bench scale`.
#[derive(Debug, Args)]
pub(crate) struct ScaleArgs {
    /// The `trellis` binary.
    #[arg(long, default_value = "trellis")]
    pub(super) trellis: PathBuf,
    /// Experiments to run, separated by spaces or commas. The default is all of them, and `list`
    /// prints their names.
    #[arg(long, default_value = "")]
    pub(super) only: String,
    /// Number of tubes in the `tubes` experiment.
    #[arg(long, default_value_t = 30_000)]
    pub(super) tubes: usize,
    /// Number of blocked connections in the `waiting` experiment.
    #[arg(long, default_value_t = 10_000)]
    pub(super) waiting: usize,
    /// Number of jobs in the `ready` and `admin-jobs` experiments; `admin-keyed` has 30% as many
    /// messages. If it is above 1,000,000, `ready` measures that size too.
    #[arg(long, default_value_t = 1_000_000)]
    pub(super) jobs: u64,
    /// Number of jobs that become due, and that are kicked, in the `storms` experiment.
    #[arg(long, default_value_t = 1_000_000)]
    pub(super) storm: u64,
    /// Number of jobs that the `gone` experiment puts and deletes. Its target assumes 5,000,000.
    #[arg(long, default_value_t = 5_000_000)]
    pub(super) gone: u64,
    /// Duration of the `churn` experiment in minutes. Its target assumes 10.
    #[arg(long, default_value_t = 2.0)]
    pub(super) minutes: f64,
    /// Entries of the `commands` experiment, separated by commas, such as
    /// `http:ListNames,sqs:PurgeQueue,beanstalk:Kick`. The `growth` experiment runs the entries
    /// that contain one of these texts. The default is all of them.
    #[arg(long, value_delimiter = ',')]
    pub(super) entries: Vec<String>,
    /// Seconds for which the `commands` experiment repeats each entry.
    #[arg(long, default_value_t = 2.0)]
    pub(super) entry_seconds: f64,
    /// Multiplier for the number of jobs in the `commands` experiment.
    #[arg(long, default_value_t = 1.0)]
    pub(super) jobs_factor: f64,
    /// Number of jobs in the `scattered-*` experiments.
    #[arg(long, default_value_t = 300_000)]
    pub(super) scattered: u64,
    /// Seconds after which a `scattered-*` experiment ends, even if jobs remain.
    #[arg(long, default_value_t = 1_800)]
    pub(super) watch_seconds: u64,
    /// Directory for the servers' data. It should be on the disk that you want to measure, not in
    /// memory.
    #[arg(long, default_value = "data/bench")]
    pub(super) data_dir: PathBuf,
    /// Number of nodes in the cluster.
    #[arg(long, default_value_t = 3)]
    pub(super) nodes: u16,
    /// Write the results to this file as JSON.
    #[arg(long)]
    pub(super) json: Option<PathBuf>,
}

/// The arguments and the working directory that an experiment uses.
pub(super) struct ExperimentContext<'a> {
    pub(super) args: &'a ScaleArgs,
    pub(super) work_dir: &'a WorkDir,
}

impl ExperimentContext<'_> {
    /// Starts a new cluster. `settings` are `key=value` pairs that override the defaults.
    pub(super) fn start_cluster(&self, name: &str, settings: &[&str]) -> anyhow::Result<Cluster> {
        let launcher = self.work_dir.launcher(name)?;
        Cluster::start(&self.args.trellis, self.args.nodes, launcher, settings)
    }
}
