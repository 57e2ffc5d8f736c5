//! The arguments of `trellis tubes relocate`.

use std::path::PathBuf;

use clap::Args;
use trellis_cli::{args::AdminArgs, confirm::ConfirmArgs, units::seconds_within};

/// Arguments of `trellis tubes relocate`.
#[derive(Debug, Args)]
pub struct RelocateArgs {
    /// Tube name, or a prefix followed by *.
    pub pattern: String,
    /// Shard number. With several numbers, separated by commas, each tube is assigned to one of
    /// them by its name.
    #[arg(long, value_name = "GROUP", required = true, value_delimiter = ',')]
    pub group: Vec<u16>,
    /// Directory for the copy of the jobs and the state of the move. It needs room for twice the
    /// tenant's jobs. Use a new one for each move, and the same one to finish an interrupted move,
    /// so give an absolute path.
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// How long to wait for the jobs in flight.
    #[arg(long, value_name = "TIME", default_value_t = 600,
          value_parser = seconds_within::<u64>(0..=604_800))]
    pub wait: u64,
    /// Reopen the queues of an interrupted move, provided that it has deleted nothing.
    #[arg(long)]
    pub abort: bool,
    #[command(flatten)]
    pub confirm: ConfirmArgs,
    /// HTTP API endpoint of any node, as HOST:PORT or a URL. Separate several with commas for
    /// failover.
    #[arg(
        long,
        value_name = "URL",
        env = "TRELLIS_API",
        default_value = "127.0.0.1:11303"
    )]
    pub api: String,
    #[command(flatten)]
    pub admin: AdminArgs,
}
