//! The options of `trellis-bench managed` that its workloads read.

use std::path::PathBuf;

use clap::Args;

use crate::comparison::ComparisonArgs;

/// The programs that the workloads start, and the size of their load.
#[derive(Debug, Args)]
pub(super) struct WorkloadArgs {
    #[command(flatten)]
    pub(super) comparison: ComparisonArgs,
    /// The number of messages that wait for webhooks.
    #[arg(long, default_value_t = 100_000)]
    pub(super) backlog: usize,
    /// The `beanstalkd` binary.
    #[arg(long, default_value = "beanstalkd")]
    pub(super) beanstalkd: PathBuf,
    /// The `nats-server` binary.
    #[arg(long, default_value = "nats-server")]
    pub(super) nats: PathBuf,
    /// The `nginx` binary.
    #[arg(long, default_value = "nginx")]
    pub(super) nginx: PathBuf,
    /// Seconds of load on ElasticMQ before its first measurement.
    #[arg(long, default_value_t = 100.0)]
    pub(super) jvm_warm_up: f64,
}
