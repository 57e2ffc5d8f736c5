//! The command line, defined with clap. The doc comments of the clap types are the help text and
//! the published reference.

mod cluster;
mod config;
pub(crate) mod help;
mod local;
#[cfg(test)]
mod no_effect;
mod proxy;
mod serve;
mod token;
mod tubes;

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use trellis_cli::{
    admin::groups::GroupCommand,
    args::{AdminArgs, NodeArgs},
    outgoing::{OutgoingCommand, SchedulesCommand, WebhooksCommand},
    project::ApplyArgs,
    queues::QueuesCommand,
    units::seconds_within,
    worker::WorkerArgs,
};
use trellis_transfer::{ExportArgs, ImportArgs, backup::BackupCommand};

pub(crate) use cluster::{MemberCommand, UpgradeCommand};
pub(crate) use config::ConfigCommand;
pub(crate) use local::LocalArgs;
pub(crate) use proxy::ProxyArgs;
pub(crate) use serve::ServeArgs;
pub(crate) use token::TokenCommand;
pub(crate) use tubes::TubesCommand;

/// A replicated, highly available beanstalkd with managed queues.
#[derive(Debug, Parser)]
#[command(name = "trellis", version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

/// The top-level commands. `help.rs` groups them and adds examples.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run one node.
    ///
    /// Without `initial_members` or `join`, the node forms a durable single-node cluster.
    Serve(Box<ServeArgs>),
    /// Run a cluster on this machine.
    Local(LocalArgs),
    /// Hide node failures from beanstalkd clients.
    ///
    /// Runs beside the application and listens where beanstalkd did. When a node fails or drains,
    /// the proxy moves its clients to another one, with their tubes, reserved jobs and unanswered
    /// commands.
    Proxy(Box<ProxyArgs>),
    /// Show the status of a node and its cluster.
    Status {
        #[command(flatten)]
        admin: AdminArgs,
        /// Print the node's response as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Show nodes, rates and the largest backlogs live.
    Top {
        #[command(flatten)]
        admin: AdminArgs,
        /// Time between updates.
        #[arg(long, value_name = "TIME", default_value_t = 2,
              value_parser = seconds_within::<u64>(1..=3_600))]
        every: u64,
    },
    /// Manage queues and their messages.
    ///
    /// A managed queue is a tube with retries, dead letters and limits that apply to every worker.
    #[command(aliases = ["queue"])]
    Queues {
        #[command(subcommand)]
        what: Box<QueuesCommand>,
    },
    /// Run a command for each message of a queue.
    Worker(Box<WorkerArgs>),
    /// Create or update queues and schedules from a file.
    ///
    /// Prints the changes. Applying the same file again changes nothing.
    Apply(Box<ApplyArgs>),
    /// Deliver the messages of a queue to a URL.
    #[command(aliases = ["webhook"])]
    Webhooks {
        #[command(subcommand)]
        what: WebhooksCommand,
    },
    /// Manage cron and one-time schedules.
    #[command(aliases = ["schedule"])]
    Schedules {
        #[command(subcommand)]
        what: Box<SchedulesCommand>,
    },
    /// Pause or resume all webhooks and schedules.
    Outgoing {
        #[command(subcommand)]
        what: OutgoingCommand,
    },
    /// Inspect, clear and place beanstalkd tubes.
    #[command(aliases = ["tube"])]
    Tubes {
        #[command(subcommand)]
        what: TubesCommand,
    },
    /// List, add and remove cluster members.
    #[command(aliases = ["members"])]
    Member {
        #[command(subcommand)]
        what: MemberCommand,
    },
    /// Add, list and replace shards.
    ///
    /// Each shard, or group, is a cluster that stores some of the tubes. Clients can use every tube
    /// through any node.
    #[command(aliases = ["groups"])]
    Group {
        #[command(subcommand)]
        what: GroupCommand,
    },
    /// Check the cluster before an upgrade, or finish one.
    Upgrade {
        #[command(subcommand)]
        what: UpgradeCommand,
    },
    /// Change the number of voters.
    ///
    /// Changes one member at a time. Scaling down removes the nodes whose names end in the highest
    /// numbers; scaling up invites the missing ones.
    Scale {
        /// Number of voters. An even number would tolerate no more failures than the next lower
        /// one.
        #[arg(long = "to", value_name = "NODES", value_parser = ["1", "3", "5", "7"])]
        to: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Import jobs from a server, a binlog or a backup.
    ///
    /// Clients of a running source can continue during the import. An interrupted import loses no
    /// jobs; run it again to continue.
    Import(Box<ImportArgs>),
    /// Convert a backup to a beanstalkd binlog.
    Export(ExportArgs),
    /// Write a snapshot of a node's state.
    ///
    /// Waits up to 45 seconds for the snapshot to be written.
    Snapshot {
        #[command(flatten)]
        admin: NodeArgs,
    },
    /// Save, inspect and verify backups.
    Backup {
        #[command(subcommand)]
        what: BackupCommand,
    },
    /// Create a new cluster from a backup.
    ///
    /// Writes the first node of the new cluster into an empty data directory. Accepts the flags and
    /// settings of `serve`. Run it on one machine only. Afterwards, start that node with the same
    /// settings, and the other nodes with empty directories.
    Restore {
        /// The backup: a file, a directory for its latest backup, or - for standard input.
        file: PathBuf,
        /// Restore only a backup of this shard. Required if the directory has backups of several.
        #[arg(long, value_name = "N")]
        group: Option<u16>,
        /// Succeed without restoring if the directory contains a node or the cluster is running on
        /// other nodes; otherwise wait for all `initial_members`, as a new cluster does. Intended
        /// to run before every start.
        #[arg(long)]
        if_empty: bool,
        /// Restore even if another node's address accepts connections but does not answer.
        #[arg(long, conflicts_with = "if_empty")]
        force: bool,
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        serve: Box<ServeArgs>,
    },
    /// Create a new cluster from a surviving node.
    ///
    /// Use this command when a majority of the nodes is permanently lost. Without --give-up, it
    /// only shows what the node has and what may be lost. The node must be stopped. Accepts the
    /// flags and settings of `serve`.
    Recover {
        /// Abandon the cluster with this ID, which the command prints, and make this node the first
        /// node of a new cluster with all its jobs.
        #[arg(long, value_name = "CLUSTER")]
        give_up: Option<String>,
        /// Succeed without changes if the data directory is empty or was already recovered from
        /// CLUSTER.
        #[arg(long, requires = "give_up")]
        if_needed: bool,
        /// Succeed without changes unless this node's name is NAME, so that all pods can run the
        /// same command.
        #[arg(long, value_name = "NAME")]
        only_on: Option<String>,
        /// Recover even if the node is quarantined because its state differed from the other
        /// replicas, or if another member's address accepts connections but does not answer, or
        /// belongs to another cluster.
        #[arg(long)]
        force: bool,
        /// Print JSON.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        serve: Box<ServeArgs>,
    },
    /// Prepare a node for shutdown.
    ///
    /// Waits until the other nodes form a majority, transfers leadership, and disconnects each
    /// client when it has finished its reserved jobs. If the cluster still needs the node after 240
    /// seconds, the command fails, and the node keeps serving.
    Drain {
        /// Fail if the node is not drained 15 seconds after TIME (240 if no value is given). If it
        /// is waiting for jobs then, they keep running, and the drain continues.
        #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "240",
              value_parser = seconds_within::<u64>(1..=604_800))]
        wait: Option<u64>,
        /// Disconnect all clients at once, even if the cluster needs the node. A running job may be
        /// repeated.
        #[arg(long, conflicts_with = "wait")]
        now: bool,
        #[command(flatten)]
        admin: NodeArgs,
    },
    /// Replace a quarantined or damaged node's data from its peers.
    ///
    /// Has the other voters verify their data, and moves this node's data aside. The node then
    /// joins the cluster as a new member.
    Rebuild {
        /// Data directory of a stopped or quarantined node. Without this flag, the node at --addr
        /// rebuilds itself.
        #[arg(short = 'b', long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        /// Configuration file of the node. With peer TLS, --data-dir needs it to reach the other
        /// voters.
        #[arg(long, value_name = "FILE", env = "TRELLIS_CONFIG")]
        config: Option<PathBuf>,
        /// Rebuild even if the node may have the only copy of its jobs: it is the only voter, the
        /// cluster has lost them, or no majority of intact voters responds.
        #[arg(long, requires = "data_dir")]
        force: bool,
        /// Keep the node, and rewrite its state without the damage. Use this if no other node is
        /// intact.
        #[arg(long, requires = "data_dir", conflicts_with = "force")]
        salvage: bool,
        /// Take damaged bodies from this copy of another node's data directory. Can be repeated.
        #[arg(long, value_name = "DIR", requires = "salvage")]
        bodies_from: Vec<PathBuf>,
        /// Give up the bodies of these jobs if no copy is intact.
        #[arg(long, value_name = "ID", value_delimiter = ',', requires = "salvage")]
        discard: Vec<u64>,
        #[command(flatten)]
        admin: NodeArgs,
    },
    /// Check whether a node is ready.
    ///
    /// Exits with 0 if the node is ready and with 1 if it is not.
    Health {
        /// Retry for up to this long until the node is reachable and ready.
        #[arg(long, value_name = "TIME", default_value_t = 0,
              value_parser = seconds_within::<u64>(0..=604_800))]
        wait: u64,
        #[command(flatten)]
        admin: NodeArgs,
    },
    /// Wait until SIGTERM or SIGINT.
    ///
    /// Keeps a container without a shell running for `kubectl exec`.
    Idle,
    /// Create, list and revoke access tokens.
    #[command(aliases = ["tokens"])]
    Token {
        #[command(subcommand)]
        what: TokenCommand,
    },
    /// Validate or print the configuration of `serve`.
    Config {
        #[command(subcommand)]
        what: ConfigCommand,
    },
    /// Generate shell completions.
    Completions {
        /// Shell to generate completions for.
        shell: clap_complete::Shell,
    },
    /// Write the man pages to a directory, for packaging.
    #[command(hide = true)]
    Man {
        /// An existing directory.
        folder: PathBuf,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serve(line: &str) -> ServeArgs {
        let cli = Cli::try_parse_from(line.split(' ')).expect("the line parses");
        match cli.command {
            Command::Serve(args) => *args,
            other => panic!("expected serve, got {other:?}"),
        }
    }

    /// Existing unit files must keep working, so `trellis serve` accepts beanstalkd's flags.
    #[test]
    fn beanstalkd_flags_are_accepted_combined_and_with_attached_values() {
        let args =
            serve("trellis serve -VVz10 -l 0.0.0.0 -p 11400 -b /var/lib/beanstalkd -f0 -Fnc -s 1");
        assert_eq!(args.verbose, 2);
        assert_eq!(args.body_bytes_max, Some(10));
        assert_eq!(args.listen, ["0.0.0.0"]);
        assert_eq!(args.port, Some(11400));
        assert_eq!(
            args.ignored_flag_warnings().len(),
            5,
            "each ignored flag has a warning"
        );
    }

    #[test]
    fn the_clap_definition_is_valid() {
        use clap::CommandFactory as _;
        Cli::command().debug_assert();
    }
}
