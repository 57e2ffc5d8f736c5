//! The arguments of `trellis local`.

use std::path::PathBuf;

use clap::Args;

/// Arguments of `trellis local`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LocalArgs {
    /// Number of nodes per shard.
    #[arg(long, default_value_t = 3, default_value_if("ephemeral", "true", "1"), value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Number of shards. Assign tubes to them with `trellis tubes place`.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub groups: u16,
    /// Directory for the nodes' data (node-0, node-1, …). An existing cluster in it is restarted.
    #[arg(long, value_name = "DIR", default_value = "trellis-data")]
    pub data_dir: PathBuf,
    /// First port. Node i uses PORT+10*i for clients, and the next three ports for peers,
    /// administration and the HTTP API.
    #[arg(long, value_name = "PORT", default_value_t = 11300)]
    pub base_port: u16,
    /// Do not restart nodes that exit. By default, they are restarted after 3 seconds.
    #[arg(long)]
    pub no_restart: bool,
    /// Run a throwaway cluster for tests, with free ports, a temporary directory and, by default,
    /// one node. Prints its addresses as one line of JSON when it is ready, and deletes its data
    /// when it stops.
    #[arg(long, conflicts_with_all = ["data_dir", "base_port"])]
    pub ephemeral: bool,
    /// Apply this project file before the cluster is reported ready, as `trellis apply` does.
    #[arg(long, value_name = "FILE")]
    pub apply: Option<PathBuf>,
    /// Configuration file for all nodes. The settings that `local` chooses override it.
    #[arg(long, value_name = "FILE", env = "TRELLIS_CONFIG")]
    pub config: Option<PathBuf>,
    /// Override a setting on all nodes. Can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}
