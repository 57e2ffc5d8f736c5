//! The arguments of `trellis member` and `trellis upgrade`.

use std::path::PathBuf;

use clap::Subcommand;
use trellis_cli::{
    admin::upgrade::CheckArgs,
    args::{AdminArgs, NodeArgs},
};

/// Subcommands of `trellis member`.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List the members.
    #[command(aliases = ["ls"])]
    List {
        #[command(flatten)]
        admin: AdminArgs,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Add a node that is waiting to join.
    ///
    /// The node catches up and then becomes a voter.
    Add {
        /// Peer address of the node, as HOST:PORT.
        address: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Accept calls from the nodes of another cluster.
    ///
    /// Run this on a new shard before `group add`, with the address of a node of shard 0. That
    /// cluster gets full access to this one. The command needs no leader.
    Trust {
        /// Peer address of any node of that cluster, as HOST:PORT.
        address: String,
        #[command(flatten)]
        admin: NodeArgs,
    },
    /// Remove a member permanently.
    ///
    /// A reachable member is drained first, which takes up to its `drain_timeout_s`. Its ID is
    /// never reused.
    #[command(aliases = ["rm", "delete"])]
    Remove {
        /// Member name or ID (16 hexadecimal digits).
        member: String,
        /// Remove the member even if that leaves two voters, which tolerate no failure, if it is
        /// running but cannot be asked to drain, if no majority of the other voters is healthy,
        /// or if it may have the only intact copy of the data.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Transfer leadership to another voter.
    TransferLeader {
        /// Member name or ID (16 hexadecimal digits). Default: the most up-to-date voter.
        member: Option<String>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Release a node from a cluster that never formed.
    ///
    /// With --new-cluster, create a separate cluster from copied data directories instead.
    Unbind {
        /// Make the stopped node in --data-dir a member of a new cluster, keeping all its jobs.
        /// Without ID, a random one is printed; pass it for the other copied directories.
        #[arg(
            long,
            value_name = "ID",
            num_args = 0..=1,
            require_equals = true,
            default_missing_value = "",
            requires = "data_dir"
        )]
        new_cluster: Option<String>,
        /// Copied data directory.
        #[arg(short = 'b', long, value_name = "DIR", requires = "new_cluster")]
        data_dir: Option<PathBuf>,
        /// Proceed even if the node has run in this directory, which suggests that it is no copy.
        #[arg(long, requires = "new_cluster")]
        force: bool,
        #[command(flatten)]
        admin: NodeArgs,
    },
}

/// Subcommands of `trellis upgrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Check that all voters are available, so that restarting one node at a time keeps the quorum.
    Check(CheckArgs),
    /// Enable the features of the new version.
    ///
    /// All members must run the new version, and none can be downgraded afterwards. Without this
    /// command, the cluster finishes the upgrade by itself after one day.
    Finish {
        #[command(flatten)]
        admin: AdminArgs,
    },
}
