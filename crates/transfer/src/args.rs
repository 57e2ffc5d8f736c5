//! The arguments of `trellis import` and `trellis export`.

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use trellis_cli::{client::Credentials, confirm::ConfirmArgs, units::seconds_within};
use trellis_types::{TubeName, TubeNameError};

/// Arguments of `trellis import`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("source").required(true))]
pub struct ImportArgs {
    /// Move jobs from a running beanstalkd or Trellis node. Each job is deleted from the source
    /// once the target has it. Producers and workers can keep running. Write tls:HOST:PORT for a
    /// TLS port, and separate several nodes of one cluster with commas. If a managed queue could
    /// lose messages, keys or labels, the import asks for confirmation. It reads the queues through
    /// TRELLIS_API, or the port of --from plus 3.
    #[arg(long, value_name = "HOST:PORT", group = "source")]
    pub from: Option<String>,
    /// Copy jobs from the binlog directory (-b) of a stopped beanstalkd. The directory is not
    /// modified.
    #[arg(long, value_name = "DIR", group = "source")]
    pub binlog: Option<PathBuf>,
    /// Copy jobs from a backup. The file is not modified.
    #[arg(long, value_name = "FILE", group = "source")]
    pub backup: Option<PathBuf>,
    /// Import the intact parts of a damaged backup and report what is missing.
    #[arg(long, requires = "backup")]
    pub salvage: bool,
    /// Target: any Trellis node, or a running beanstalkd.
    /// Write tls:HOST:PORT for a TLS port, and separate several nodes of one cluster with commas.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:11300")]
    pub to: String,
    /// The HTTP API of the cluster at --to, through which managed queues are restored. Default:
    /// TRELLIS_API, or the port of --to plus 3.
    #[arg(long, value_name = "URL", conflicts_with_all = ["from", "binlog", "out"])]
    pub api: Option<String>,
    #[command(flatten)]
    pub credentials: Credentials,
    /// Import the messages of managed queues as plain jobs, without settings, keys, labels or
    /// attempt counts.
    #[arg(long, conflicts_with_all = ["from", "binlog", "api"])]
    pub jobs_only: bool,
    /// Write a new backup for `trellis restore` instead of importing into a server. Preserves job
    /// IDs, ages and counters.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["from", "to", "progress"])]
    pub out: Option<PathBuf>,
    /// Import only the jobs of this tube. Can be repeated.
    #[arg(long = "tube", value_name = "NAME", value_parser = tube)]
    pub tubes: Vec<TubeName>,
    /// Record progress in this file, so that an interrupted import can resume and report possible
    /// duplicates. The file keeps the old and new ID of every job. Without it, an import of a file
    /// asks for confirmation if the target has had jobs.
    #[arg(long, value_name = "FILE")]
    pub progress: Option<PathBuf>,
    /// With --from: how long to wait for reserved jobs when no others are left.
    #[arg(long, value_name = "TIME", default_value_t = 600,
          value_parser = seconds_within::<u64>(0..=604_800))]
    pub wait: u64,
    #[command(flatten)]
    pub confirm: ConfirmArgs,
    /// Print the report as JSON.
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `trellis export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// Backup file.
    pub file: PathBuf,
    /// Output directory, for beanstalkd's -b. It must be new or contain no binlog.
    #[arg(long, value_name = "DIR")]
    pub binlog: PathBuf,
    /// Export only the jobs of this tube. Can be repeated.
    #[arg(long = "tube", value_name = "NAME", value_parser = tube)]
    pub tubes: Vec<TubeName>,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
}

fn tube(text: &str) -> Result<TubeName, TubeNameError> {
    TubeName::parse(text.as_bytes())
}
