//! The command line, defined with clap. The doc comments of the clap types are the help text and the published
//! reference.

pub(crate) mod help;
#[cfg(test)]
mod no_effect;
mod transfer;

use std::path::PathBuf;

pub(crate) use transfer::{ExportArgs, ImportArgs};

use clap::{ArgAction, Args, Parser, Subcommand};
use trellis_cli::{
    admin::{groups::GroupCommand, top::TubeOrder, upgrade::CheckArgs},
    args::{AdminArgs, CommonArgs, NodeArgs},
    confirm::ConfirmArgs,
    outgoing::{OutgoingCommand, SchedulesCommand, WebhooksCommand},
    project::ApplyArgs,
    queues::{FilterArgs, PageArgs, QueuesCommand},
    units::{bytes, days, seconds_within},
    worker::WorkerArgs,
};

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
    /// Shard tubes across groups of nodes.
    ///
    /// Each group is a cluster that stores some of the tubes. Clients can use every tube through any node.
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
    /// Changes one member at a time. Scaling down removes the nodes whose names end in the highest numbers; scaling up
    /// invites the missing ones.
    Scale {
        /// Number of voters. An even number would tolerate no more failures than the next lower one.
        #[arg(long = "to", value_name = "NODES", value_parser = ["1", "3", "5", "7"])]
        to: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Import jobs from a server, a binlog or a backup.
    ///
    /// Clients of a running source can continue during the import. An interrupted import loses no jobs; run it again to
    /// continue.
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
    /// Writes the first node of the new cluster into an empty data directory. Accepts the flags and settings of
    /// `serve`. Afterwards, start that node with the same settings, and the other nodes with empty directories.
    Restore {
        /// The backup: a file, a directory for its latest valid backup, or - for standard input.
        file: PathBuf,
        /// Succeed without restoring if the directory contains a node or the cluster is running on other nodes;
        /// otherwise wait for all `initial_members`, as a new cluster does. Intended to run before every start.
        #[arg(long)]
        if_empty: bool,
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        serve: Box<ServeArgs>,
    },
    /// Create a new cluster from a surviving node.
    ///
    /// Use this command when a majority of the nodes is permanently lost. Without --give-up, it only shows what the
    /// node has and what may be lost. The node must be stopped. Accepts the flags and settings of `serve`.
    Recover {
        /// Abandon the cluster with this ID, which the command prints, and make this node the first node of a new
        /// cluster with all its jobs.
        #[arg(long, value_name = "CLUSTER")]
        give_up: Option<String>,
        /// Succeed without changes if the data directory is empty or was already recovered from CLUSTER.
        #[arg(long, requires = "give_up")]
        if_needed: bool,
        /// Succeed without changes unless this node's name is NAME, so that all pods can run the same command.
        #[arg(long, value_name = "NAME")]
        only_on: Option<String>,
        /// Recover even if the node is quarantined because its state differed from the other replicas.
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
    /// Transfers leadership and closes the node's client connections.
    Drain {
        /// First wait until the other nodes form a majority and clients have finished their reserved jobs, for at most
        /// TIME in total (240 seconds if no value is given).
        #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "240",
              value_parser = seconds_within::<u64>(1..=604_800))]
        wait: Option<u64>,
        #[command(flatten)]
        admin: NodeArgs,
    },
    /// Replace a quarantined node's data from its peers.
    ///
    /// Moves the node's data aside. The node then joins the cluster as a new member.
    Rebuild {
        /// Data directory of a stopped or quarantined node. Without this flag, the node at --addr rebuilds itself.
        #[arg(short = 'b', long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        /// Rebuild even if the node has the only copy of its jobs: it is the only voter, or the cluster has lost them.
        #[arg(long, requires = "data_dir")]
        force: bool,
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

/// Subcommands of `trellis token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token in the cluster or in an access file.
    ///
    /// The token is printed only once; only its hash is stored.
    Create {
        /// Name of the token's owner, which is logged with each change.
        name: String,
        /// Permissions, separated by commas: admin (everything) or backup; for the HTTP API also read, produce, consume
        /// or admin with :QUEUE or :PREFIX*.
        #[arg(long, value_name = "RIGHT", required = true, value_delimiter = ',')]
        rights: Vec<String>,
        /// Access file that the nodes read (`admin_access`). Created if missing. With -, the entry is printed
        /// after the token instead.
        /// Without this flag, the cluster stores the token, which is then valid only for the HTTP API.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Days until the token expires.
        #[arg(long, value_name = "DAYS", value_parser = days)]
        days: Option<u32>,
        /// Create an access key for SQS clients, and print it as environment variables.
        #[arg(long)]
        sqs: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// List tokens, without their secrets.
    #[command(alias = "ls")]
    List {
        /// Access file to read. Default: list the tokens that the cluster stores.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Revoke a token.
    #[command(aliases = ["rm", "remove", "delete"])]
    Revoke {
        /// ID or name of the token.
        token: String,
        /// Access file from which to remove it. Default: revoke a token that the cluster stores.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// Subcommands of `trellis tubes`.
#[derive(Debug, Subcommand)]
pub(crate) enum TubesCommand {
    /// List up to 100 tubes with their job counts.
    #[command(aliases = ["ls"])]
    List {
        #[command(flatten)]
        admin: AdminArgs,
        /// HTTP API endpoint to use instead of the admin endpoint.
        #[arg(long, value_name = "URL")]
        api: Option<String>,
        /// Sort order.
        #[arg(long, value_enum, default_value = "backlog")]
        sort: TubeOrder,
        /// List only tubes whose name starts with this prefix.
        #[arg(long, default_value = "")]
        prefix: String,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Assign tubes to a group (shard).
    ///
    /// The tubes must have no jobs.
    Place {
        /// Tube name, or a prefix followed by *.
        pattern: String,
        /// Group number. With several numbers, separated by commas, each tube is assigned to one of them by its name.
        #[arg(long, value_name = "GROUP", required = true, value_delimiter = ',')]
        group: Vec<u16>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Remove a placement rule.
    ///
    /// Tubes that change their group as a result must be empty.
    Unplace {
        /// Pattern of the rule, as shown by `trellis group list`.
        pattern: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// List jobs without changing them.
    #[command(aliases = ["messages"])]
    Jobs {
        /// Tube name.
        tube: String,
        #[command(flatten)]
        filter: FilterArgs,
        #[command(flatten)]
        page: PageArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Delete jobs, except reserved ones.
    #[command(aliases = ["purge"])]
    Clear {
        /// Tube name.
        tube: String,
        #[command(flatten)]
        filter: FilterArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
}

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
    /// Remove a member permanently.
    ///
    /// Its ID is never reused.
    #[command(aliases = ["rm", "delete"])]
    Remove {
        /// Member name or ID (16 hexadecimal digits).
        member: String,
        /// Remove the member even if that leaves two voters, which tolerate no failure.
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
        /// Make the stopped node in --data-dir a member of a new cluster, keeping all its jobs. Without ID, a random
        /// one is printed; pass it for the other copied directories.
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
        #[command(flatten)]
        admin: NodeArgs,
    },
}

/// Subcommands of `trellis backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Save a backup of a running cluster.
    Save(SaveArgs),
    /// List the backups in a directory, newest first.
    #[command(aliases = ["ls"])]
    List {
        /// Backup directory.
        directory: PathBuf,
        /// Also read and verify each backup.
        #[arg(long)]
        verify: bool,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Copy a backup and verify its checksums.
    ///
    /// Also works into or out of a container that has no shell.
    Copy {
        /// A file, a directory for its latest valid backup, or - for standard input.
        source: PathBuf,
        /// A new file, a directory in which the copy is named after the backup's time, or - for standard output.
        destination: PathBuf,
        /// Replace the destination file if it exists.
        #[arg(long)]
        force: bool,
    },
    /// Show a summary of a backup.
    ///
    /// Uses only its header and trailer; `verify` checks the contents.
    Info {
        /// The backup: a file, a directory for its latest valid backup, or - for standard input.
        file: PathBuf,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Verify the contents of a backup.
    ///
    /// Needs as much memory as a node with the same jobs.
    Verify {
        /// The backup: a file, a directory for its latest valid backup, or - for standard input.
        file: PathBuf,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
}

/// Arguments of `trellis backup save`.
#[derive(Debug, Args)]
pub(crate) struct SaveArgs {
    /// New file, directory in which to create a timestamped file, or - for standard output.
    pub file: PathBuf,
    /// Replace the file if it exists.
    #[arg(long)]
    pub force: bool,
    /// Keep only the N newest backups of this cluster in the directory FILE. Older ones that `save` named are deleted
    /// once the new one is complete.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    /// Save the node's state even if no majority can confirm that it is current.
    #[arg(long)]
    pub stale: bool,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Subcommands of `trellis upgrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Check that all voters are available, so that restarting one node at a time keeps the quorum.
    Check(CheckArgs),
    /// Enable the features of the new version.
    ///
    /// All members must run the new version, and none can be downgraded afterwards. Without this command, the cluster
    /// finishes the upgrade by itself after one day.
    Finish {
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// Subcommands of `trellis config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate the configuration.
    ///
    /// Exits with 78 if it is invalid.
    Check {
        /// Do not open the certificate and token files, which may exist only on the node's machine.
        #[arg(long)]
        skip_files: bool,
        #[command(flatten)]
        serve: Box<ServeArgs>,
    },
    /// Print the effective settings as a file that `--config` accepts.
    Show(Box<ServeArgs>),
}

/// The heading in `--help` for the beanstalkd flags that Trellis accepts but ignores.
const IGNORED_FLAGS_HEADING: &str = "Ignored beanstalkd flags";

/// Arguments of `trellis serve`: a configuration file and overrides of its settings.
#[derive(Debug, Default, Args)]
#[command(version, display_name = "trellis", disable_version_flag = true)]
pub(crate) struct ServeArgs {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE", env = "TRELLIS_CONFIG")]
    pub config: Option<PathBuf>,
    /// Listener for beanstalkd clients: ADDR, ADDR:PORT, tls:ADDR:PORT or unix:PATH. Can be repeated.
    #[arg(short = 'l', long, value_name = "ADDR", value_delimiter = ',')]
    pub listen: Vec<String>,
    /// Default port for --listen.
    #[arg(short = 'p', long, value_name = "PORT")]
    pub port: Option<u16>,
    /// Maximum size of a job body in bytes, up to 67108864.
    #[arg(short = 'z', long, value_name = "SIZE", value_parser = bytes)]
    pub body_bytes_max: Option<u64>,
    /// Switch to USER after binding the ports.
    #[arg(short = 'u', long, value_name = "USER")]
    pub user: Option<String>,
    /// Increase log verbosity; -VV logs all debug messages.
    #[arg(short = 'V', action = ArgAction::Count)]
    pub verbose: u8,
    /// Data directory.
    #[arg(short = 'b', long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Node name, which must be stable and unique in the cluster.
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Listener for other nodes, as ADDR:PORT.
    #[arg(long, value_name = "ADDR")]
    pub peer_listen: Option<String>,
    /// Address at which other nodes reach this node.
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_address: Option<String>,
    /// Listener for health checks, metrics and administration, as ADDR:PORT.
    #[arg(long, value_name = "ADDR")]
    pub admin_listen: Option<String>,
    /// Founding members of the cluster, separated by commas.
    #[arg(long, value_name = "NAME=HOST:PORT", value_delimiter = ',')]
    pub initial_members: Vec<String>,
    /// Join the cluster at one of these peer addresses, and never form a new one.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub join: Vec<String>,
    /// Override any setting of the configuration file. Can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,

    /// Print the version, as beanstalkd's -v does.
    #[arg(short = 'v', action = ArgAction::Version)]
    pub print_version: Option<bool>,
    /// Ignored (beanstalkd: sync interval).
    #[arg(short = 'f', value_name = "MS", help_heading = IGNORED_FLAGS_HEADING)]
    pub sync_interval: Option<String>,
    /// Ignored (beanstalkd: never sync).
    #[arg(short = 'F', help_heading = IGNORED_FLAGS_HEADING)]
    pub never_sync: bool,
    /// Ignored (beanstalkd: binlog file size).
    #[arg(short = 's', value_name = "BYTES", help_heading = IGNORED_FLAGS_HEADING)]
    pub binlog_bytes: Option<String>,
    /// Ignored (older beanstalkd: disable compaction).
    #[arg(short = 'n', help_heading = IGNORED_FLAGS_HEADING)]
    pub no_compaction: bool,
    /// Ignored (older beanstalkd: enable compaction).
    #[arg(short = 'c', help_heading = IGNORED_FLAGS_HEADING)]
    pub compaction: bool,

    /// Exit when this process exits. `trellis local` sets it for its nodes.
    #[arg(long, value_name = "PID", hide = true)]
    pub die_with_parent: Option<i32>,
}

impl ServeArgs {
    /// Returns a warning for each ignored beanstalkd flag that was given.
    pub(crate) fn ignored_flag_warnings(&self) -> Vec<&'static str> {
        let mut warnings = Vec::new();
        if self.sync_interval.is_some() {
            warnings.push(
                "-f is ignored: every change is synced on a majority before it is acknowledged",
            );
        }
        if self.never_sync {
            warnings.push(
                "-F is ignored: every change is synced on a majority before it is acknowledged",
            );
        }
        if self.binlog_bytes.is_some() {
            warnings.push("-s is ignored: the log is truncated after snapshots, not by file size");
        }
        if self.no_compaction {
            warnings.push("-n is ignored: the log is compacted in the background");
        }
        if self.compaction {
            warnings.push("-c is ignored: the log is always compacted in the background");
        }
        warnings
    }

    /// Returns the settings that flags override, as (flag, key, value), with lists joined by commas. Dedicated flags
    /// come after `--set`, so that they take precedence.
    ///
    /// The error is the first `--set` argument that has no `=`.
    pub(crate) fn overrides(&self) -> Result<Vec<(String, String, String)>, String> {
        let mut overrides = Vec::new();
        let mut add = |flag: &str, key: &str, value: String| {
            overrides.push((flag.to_owned(), key.to_owned(), value));
        };
        for pair in &self.set {
            let Some((key, value)) = pair.split_once('=') else {
                return Err(format!("{pair:?}"));
            };
            add("--set", key.trim(), value.trim().to_owned());
        }
        if !self.listen.is_empty() {
            add("--listen", "listen", self.listen.join(","));
        }
        if let Some(port) = self.port {
            add("--port", "port", port.to_string());
        }
        if let Some(bytes) = self.body_bytes_max {
            add("-z", "body_bytes_max", bytes.to_string());
        }
        if let Some(user) = &self.user {
            add("--user", "user", user.clone());
        }
        if let Some(dir) = &self.data_dir {
            add("--data-dir", "data_dir", dir.display().to_string());
        }
        if let Some(name) = &self.name {
            add("--name", "name", name.clone());
        }
        if let Some(address) = &self.peer_listen {
            add("--peer-listen", "peer_listen", address.clone());
        }
        if let Some(address) = &self.peer_address {
            add("--peer-address", "peer_address", address.clone());
        }
        if let Some(address) = &self.admin_listen {
            add("--admin-listen", "admin_listen", address.clone());
        }
        if !self.initial_members.is_empty() {
            add(
                "--initial-members",
                "initial_members",
                self.initial_members.join(","),
            );
        }
        if !self.join.is_empty() {
            add("--join", "join", self.join.join(","));
        }
        match self.verbose {
            0 => {}
            1 => add("-V", "log", "info,trellis=debug".to_owned()),
            _ => add("-VV", "log", "debug".to_owned()),
        }
        Ok(overrides)
    }
}

/// Arguments of `trellis local`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LocalArgs {
    /// Number of nodes per group.
    #[arg(long, default_value_t = 3, default_value_if("ephemeral", "true", "1"), value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Number of groups (shards). Assign tubes to them with `trellis tubes place`.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub groups: u16,
    /// Directory for the nodes' data (node-0, node-1, …). An existing cluster in it is restarted.
    #[arg(long, value_name = "DIR", default_value = "trellis-data")]
    pub data_dir: PathBuf,
    /// First port. Node i uses PORT+10*i for clients, and the next three ports for peers, administration and the HTTP
    /// API.
    #[arg(long, value_name = "PORT", default_value_t = 11300)]
    pub base_port: u16,
    /// Do not restart nodes that exit. By default, they are restarted after 3 seconds.
    #[arg(long)]
    pub no_restart: bool,
    /// Run a throwaway cluster for tests, with free ports, a temporary directory and, by default, one node. Prints its
    /// addresses as one line of JSON when it is ready, and deletes its data when it stops.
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
