mod moving;
#[cfg(test)]
mod no_effect;

use std::path::PathBuf;

pub(crate) use moving::{ExportArgs, ImportArgs};

use clap::{ArgAction, Args, Parser, Subcommand};
use trellis_cli::{
    admin::{groups::GroupCommand, top::TubeOrder, upgrade::CheckArgs},
    args::{AdminArgs, CommonArgs, NodeArgs},
    confirm::ConfirmArgs,
    outgoing::{OutgoingCommand, SchedulesCommand, WebhooksCommand},
    project::ApplyArgs,
    queues::{FilterArgs, PageArgs, QueuesCommand},
    worker::WorkerArgs,
};

/// A replicated, highly available beanstalkd.
#[derive(Debug, Parser)]
#[command(name = "trellis", version, disable_help_subcommand = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

/// What the binary can do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run one node. Without members configured it is a cluster of one, just as durable.
    Serve(Box<ServeArgs>),
    /// Run a whole cluster on this machine: the quick start.
    Local(LocalArgs),
    /// Show what a node knows of itself and its cluster.
    Status {
        #[command(flatten)]
        admin: AdminArgs,
        /// Print the node's own JSON.
        #[arg(long)]
        json: bool,
    },
    /// Show nodes, rates and the tubes with most ready jobs, live.
    Top {
        #[command(flatten)]
        admin: AdminArgs,
        /// Seconds between two looks.
        #[arg(long, value_name = "SECONDS", default_value_t = 2,
              value_parser = clap::value_parser!(u64).range(1..=3_600))]
        every: u64,
    },
    /// Make tubes queues, with retries, dead letters and limits for every worker, and look after their messages.
    Queues {
        #[command(subcommand)]
        what: Box<QueuesCommand>,
    },
    /// Work for queues: run a command for each message.
    Worker(Box<WorkerArgs>),
    /// Make queues and schedules what a project file says, and show what changes. Run again it changes nothing.
    Apply(Box<ApplyArgs>),
    /// Send the messages of a queue to an address.
    Webhooks {
        #[command(subcommand)]
        what: WebhooksCommand,
    },
    /// Send messages at times.
    Schedules {
        #[command(subcommand)]
        what: Box<SchedulesCommand>,
    },
    /// Pause and resume all that the cluster sends by itself: webhooks and schedules.
    Outgoing {
        #[command(subcommand)]
        what: OutgoingCommand,
    },
    /// Look at tubes and their jobs.
    Tubes {
        #[command(subcommand)]
        what: TubesCommand,
    },
    /// List and change the members of the cluster.
    Member {
        #[command(subcommand)]
        what: MemberCommand,
    },
    /// Let several clusters share their tubes: any client at any node sees one queue.
    Group {
        #[command(subcommand)]
        what: GroupCommand,
    },
    /// Check the cluster before an upgrade, or finish one.
    Upgrade {
        #[command(subcommand)]
        what: UpgradeCommand,
    },
    /// Bring the cluster to so many voters, one change at a time: nodes whose names end in the highest numbers go, or
    /// those that are missing are invited.
    Scale {
        /// 1, 3, 5 or 7: an even number survives no more deaths than one less.
        #[arg(long = "to", value_name = "NODES", value_parser = ["1", "3", "5", "7"])]
        to: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Move jobs in: out of a running server while its clients go on, out of a beanstalkd's log folder, or out of a backup.
    /// Cut off at any moment it loses none: run it again.
    Import(Box<ImportArgs>),
    /// Make a backup the log folder of a beanstalkd: the way back.
    Export(ExportArgs),
    /// Make a node write a snapshot of its state now, and wait until it is written.
    Snapshot {
        #[command(flatten)]
        admin: NodeArgs,
    },
    /// Keep a copy of all jobs in a file, and look at such files.
    Backup {
        #[command(subcommand)]
        what: BackupCommand,
    },
    /// Make a backup the first node of a new cluster, in an empty data folder. Flags and settings are those of
    /// `serve`: start it with them afterwards, and the other nodes with empty folders.
    Restore {
        /// The backup: a file, a directory for its latest valid backup, or - for standard input.
        file: PathBuf,
        /// For what runs before each start: do nothing, and succeed, if the folder holds a node or the others' cluster lives; else wait for
        /// all of `initial_members`, as a new cluster does.
        #[arg(long)]
        if_empty: bool,
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        serve: Box<ServeArgs>,
    },
    /// Go on with what one node has left, when a majority of the cluster is lost for good. Says what that is, and what
    /// may be lost; changes nothing without --give-up. The node must not run; flags and settings are those of `serve`.
    Recover {
        /// Give the cluster up, whose id this command shows, and make the node the first of a new one with all its jobs.
        #[arg(long, value_name = "CLUSTER")]
        give_up: Option<String>,
        /// Succeed without changes if the data directory is empty or was already recovered from CLUSTER.
        #[arg(long, requires = "give_up")]
        if_needed: bool,
        /// Succeed without changes unless this node's name is NAME, so that all pods can run the same command.
        #[arg(long, value_name = "NAME")]
        only_on: Option<String>,
        /// Even if the node is quarantined because its state differed from the others'.
        #[arg(long)]
        force: bool,
        /// Print JSON.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        serve: Box<ServeArgs>,
    },
    /// Make a node ready to be stopped: hand leadership over, close its clients' connections.
    Drain {
        /// First wait until the other nodes are a majority, and then until clients have done the jobs that they hold; so many
        /// seconds in all.
        #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "240",
              value_parser = clap::value_parser!(u64).range(1..=604_800))]
        wait: Option<u64>,
        #[command(flatten)]
        admin: NodeArgs,
    },
    /// Get a quarantined node's data anew from the others: what it held is moved aside, and it joins
    /// as a new member.
    Rebuild {
        /// The data folder of a node that does not run, or is quarantined; without it the node at
        /// --addr is asked to do it.
        #[arg(short = 'b', long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        /// Even if the folder is that of the only voter of its cluster, so that nobody else has its
        /// jobs.
        #[arg(long, requires = "data_dir")]
        force: bool,
        #[command(flatten)]
        admin: NodeArgs,
    },
    /// Ask a node whether it is ready; exit code 0 if it is, 1 if not.
    Health {
        /// Retry for up to this long until the node is reachable and ready.
        #[arg(long, value_name = "SECONDS", default_value_t = 0,
              value_parser = clap::value_parser!(u64).range(..=604_800))]
        wait: u64,
        #[command(flatten)]
        admin: NodeArgs,
    },
    /// Do nothing until SIGTERM or SIGINT. Keeps a container without a shell running for `kubectl exec`.
    Idle,
    /// Make tokens for who may change a cluster.
    Token {
        #[command(subcommand)]
        what: TokenCommand,
    },
    /// Check or show the configuration that `serve` would use.
    Config {
        #[command(subcommand)]
        what: ConfigCommand,
    },
    /// Print what makes a shell complete this command line.
    Completions {
        /// Which shell.
        shell: clap_complete::Shell,
    },
    /// Write the manual's pages into a folder: for packages.
    #[command(hide = true)]
    Man {
        /// A folder that exists.
        folder: PathBuf,
    },
}

/// Tokens for the admin port.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Make a token and print it, this once. What FILE gets tells nobody the token; to take its rights away, remove the
    /// entry there.
    Create {
        /// Whose it is: the log names it at each change.
        name: String,
        /// What it may do, separated by commas: admin (everything), backup; and for the API of queues read, produce,
        /// consume or admin with :QUEUE or :BEGINNING*.
        #[arg(long, value_name = "RIGHT", required = true, value_delimiter = ',')]
        rights: Vec<String>,
        /// The file that `admin_access` names on the nodes; created if it is missing. With -, the entry is printed
        /// after the token instead.
        #[arg(long, value_name = "FILE")]
        file: PathBuf,
        /// After so many days it is no good any more.
        #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u32).range(1..))]
        days: Option<u32>,
    },
}

/// What to see of tubes.
#[derive(Debug, Subcommand)]
pub(crate) enum TubesCommand {
    /// List up to 100 tubes with their jobs.
    List {
        #[command(flatten)]
        admin: AdminArgs,
        /// What comes first.
        #[arg(long, value_enum, default_value = "backlog")]
        sort: TubeOrder,
        /// Only tubes whose names begin so.
        #[arg(long, default_value = "")]
        prefix: String,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Give tubes without jobs to a group of nodes.
    Place {
        /// A tube's name, or the beginning of names and *.
        pattern: String,
        /// The group's number; of several, separated by commas, each tube gets one by its name.
        #[arg(long, value_name = "GROUP", required = true, value_delimiter = ',')]
        group: Vec<u16>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Take a pattern back that tubes were placed by; those of its tubes that change their group must be empty.
    Unplace {
        /// As `trellis group list` shows it.
        pattern: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Look at jobs; this changes nothing.
    Jobs {
        /// Of which tube.
        tube: String,
        #[command(flatten)]
        filter: FilterArgs,
        #[command(flatten)]
        page: PageArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Delete jobs, but for those that a worker has.
    Clear {
        /// Of which tube.
        tube: String,
        #[command(flatten)]
        filter: FilterArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// Changes of membership, one at a time.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List the members.
    List {
        #[command(flatten)]
        admin: AdminArgs,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Invite the waiting node whose peer port is at ADDRESS: it catches up, then votes.
    Add {
        /// Its peer address, host:port.
        address: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Remove a member for good. Its id is never used again.
    Remove {
        /// Its name or its id (16 hexadecimal digits).
        member: String,
        /// Even if two voters would be left, so that no death of either is survived.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Hand leadership over, to MEMBER or to the most advanced voter.
    TransferLeader {
        /// Its name or its id (16 hexadecimal digits).
        member: Option<String>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Make a node that never formed a cluster forget the cluster it was bound to; or make a cluster
    /// of its own out of copied data folders.
    Unbind {
        /// The node in --data-dir, which does not run, becomes a member of a new cluster with all its
        /// jobs. Without an ID one is drawn and printed: say it for the other copied folders.
        #[arg(
            long,
            value_name = "ID",
            num_args = 0..=1,
            require_equals = true,
            default_missing_value = "",
            requires = "data_dir"
        )]
        new_cluster: Option<String>,
        /// The copied data folder.
        #[arg(short = 'b', long, value_name = "DIR", requires = "new_cluster")]
        data_dir: Option<PathBuf>,
        #[command(flatten)]
        admin: NodeArgs,
    },
}

/// What to do with backups.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Save all jobs of the cluster as they are now, while it works.
    Save(SaveArgs),
    /// List the backups in a directory, newest first.
    List {
        /// The directory.
        directory: PathBuf,
        /// Also read and verify each backup.
        #[arg(long)]
        verify: bool,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Copy a backup and check its checksums, for example into or out of a container that has no shell.
    Copy {
        /// A file, a directory for its latest valid backup, or - for standard input.
        source: PathBuf,
        /// A new file, a directory in which the copy is named after the backup's time, or - for standard output.
        destination: PathBuf,
        /// Replace the destination file if it exists.
        #[arg(long)]
        force: bool,
    },
    /// Say what is in a backup, from its first and last lines.
    Info {
        /// The backup: a file, a directory for its latest valid backup, or - for standard input.
        file: PathBuf,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Read a whole backup and check all that is in it. Needs as much memory as a node with these jobs.
    Verify {
        /// The backup: a file, a directory for its latest valid backup, or - for standard input.
        file: PathBuf,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
}

/// How a backup is saved.
#[derive(Debug, Args)]
pub(crate) struct SaveArgs {
    /// A new file; a folder, in which the backup gets a name with the time; or - for standard output.
    pub file: PathBuf,
    /// Replace the file if it exists.
    #[arg(long)]
    pub force: bool,
    /// Keep so many backups of this cluster in the folder FILE: when the new one is whole, delete the oldest of those that
    /// `save` has named there.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    /// Save what the asked node has, even if no majority can say whether that is the newest.
    #[arg(long)]
    pub stale: bool,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// What to do with an upgrade.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Check that all voters are available, so that restarting one node at a time keeps the quorum.
    Check(CheckArgs),
    /// Use what the new version brings, now that every member runs it. After that no node can go back to
    /// the older version; without it the cluster does so by itself after a day.
    Finish {
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// What to do with the configuration.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Say whether it has a mistake; exit code 78 if it has.
    Check {
        /// Do not open the certificate and token files, which may exist only on the node's machine.
        #[arg(long)]
        skip_files: bool,
        #[command(flatten)]
        serve: Box<ServeArgs>,
    },
    /// Print every setting with its value, as a file that `--config` accepts.
    Show(Box<ServeArgs>),
}

/// Above the flags that only beanstalkd has a meaning for.
const UNUSED: &str = "beanstalkd's flags that do nothing here";

/// What the command line of `serve` may say: a file, and overrides named like its keys.
#[derive(Debug, Default, Args)]
#[command(version, display_name = "trellis", disable_version_flag = true)]
pub(crate) struct ServeArgs {
    /// The configuration file (TOML).
    #[arg(long, value_name = "FILE", env = "TRELLIS_CONFIG")]
    pub config: Option<PathBuf>,
    /// Where clients connect: ADDR, ADDR:PORT, tls:ADDR:PORT or unix:PATH; may be given several times.
    #[arg(short = 'l', long, value_name = "ADDR", value_delimiter = ',')]
    pub listen: Vec<String>,
    /// The port of each --listen that names none.
    #[arg(short = 'p', long, value_name = "PORT")]
    pub port: Option<u16>,
    /// Longest job body accepted, in bytes (at most 67108864).
    #[arg(short = 'z', long, value_name = "BYTES")]
    pub body_bytes_max: Option<u64>,
    /// Become USER once the addresses are bound.
    #[arg(short = 'u', long, value_name = "USER")]
    pub user: Option<String>,
    /// Say more on standard error; twice: everything.
    #[arg(short = 'V', action = ArgAction::Count)]
    pub verbose: u8,
    /// The data folder.
    #[arg(short = 'b', long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// This node's name: unique in its cluster and stable.
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Where the other nodes connect, ADDR:PORT.
    #[arg(long, value_name = "ADDR")]
    pub peer_listen: Option<String>,
    /// The peer address as others reach it, HOST:PORT.
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_address: Option<String>,
    /// Where health, metrics and the admin interface are, ADDR:PORT.
    #[arg(long, value_name = "ADDR")]
    pub admin_listen: Option<String>,
    /// All nodes of the cluster's first boot: NAME=HOST:PORT, separated by commas.
    #[arg(long, value_name = "NAME=HOST:PORT", value_delimiter = ',')]
    pub initial_members: Vec<String>,
    /// Join the cluster that one of these peer addresses belongs to; never forms a new one.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub join: Vec<String>,
    /// Any other key of the configuration file.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,

    /// Print the version, as beanstalkd's -v does.
    #[arg(short = 'v', action = ArgAction::Version)]
    pub print_version: Option<bool>,
    /// beanstalkd's sync interval: accepted, does nothing.
    #[arg(short = 'f', value_name = "MS", help_heading = UNUSED)]
    pub sync_interval: Option<String>,
    /// beanstalkd's "never sync": accepted, does nothing.
    #[arg(short = 'F', help_heading = UNUSED)]
    pub never_sync: bool,
    /// beanstalkd's binlog file size: accepted, does nothing.
    #[arg(short = 's', value_name = "BYTES", help_heading = UNUSED)]
    pub binlog_bytes: Option<String>,
    /// beanstalkd's old "no compaction": accepted, does nothing.
    #[arg(short = 'n', help_heading = UNUSED)]
    pub no_compaction: bool,
    /// beanstalkd's old "compact": accepted, does nothing.
    #[arg(short = 'c', help_heading = UNUSED)]
    pub compaction: bool,

    /// Set by `trellis local` in its children: end when that process ends.
    #[arg(long, value_name = "PID", hide = true)]
    pub die_with_parent: Option<i32>,
}

impl ServeArgs {
    /// What is said instead of each of beanstalkd's flags that have no meaning here.
    pub(crate) fn unused_flags(&self) -> Vec<&'static str> {
        let mut said = Vec::new();
        if self.sync_interval.is_some() {
            said.push(
                "-f does nothing: every change is synced on a majority before it is answered",
            );
        }
        if self.never_sync {
            said.push(
                "-F does nothing: every change is synced on a majority before it is answered",
            );
        }
        if self.binlog_bytes.is_some() {
            said.push("-s does nothing: the log is cut by snapshots, not by a file size");
        }
        if self.no_compaction {
            said.push("-n does nothing: the log is compacted in the background");
        }
        if self.compaction {
            said.push("-c does nothing: the log is compacted in the background anyway");
        }
        said
    }

    /// The overrides as (flag, key, value text); lists are joined by commas. Else the first `--set`
    /// that is no pair.
    pub(crate) fn overrides(&self) -> Result<Vec<(String, String, String)>, String> {
        let mut all = Vec::new();
        let mut say = |flag: &str, key: &str, value: String| {
            all.push((flag.to_owned(), key.to_owned(), value));
        };
        for pair in &self.set {
            let Some((key, value)) = pair.split_once('=') else {
                return Err(format!("{pair:?}"));
            };
            say("--set", key.trim(), value.trim().to_owned());
        }
        if !self.listen.is_empty() {
            say("--listen", "listen", self.listen.join(","));
        }
        if let Some(port) = self.port {
            say("--port", "port", port.to_string());
        }
        if let Some(bytes) = self.body_bytes_max {
            say("-z", "body_bytes_max", bytes.to_string());
        }
        if let Some(user) = &self.user {
            say("--user", "user", user.clone());
        }
        if let Some(dir) = &self.data_dir {
            say("--data-dir", "data_dir", dir.display().to_string());
        }
        if let Some(name) = &self.name {
            say("--name", "name", name.clone());
        }
        if let Some(address) = &self.peer_listen {
            say("--peer-listen", "peer_listen", address.clone());
        }
        if let Some(address) = &self.peer_address {
            say("--peer-address", "peer_address", address.clone());
        }
        if let Some(address) = &self.admin_listen {
            say("--admin-listen", "admin_listen", address.clone());
        }
        if !self.initial_members.is_empty() {
            say(
                "--initial-members",
                "initial_members",
                self.initial_members.join(","),
            );
        }
        if !self.join.is_empty() {
            say("--join", "join", self.join.join(","));
        }
        match self.verbose {
            0 => {}
            1 => say("-V", "log", "info,trellis=debug".to_owned()),
            _ => say("-VV", "log", "debug".to_owned()),
        }
        Ok(all)
    }
}

/// The quick start: several nodes on this machine.
#[derive(Debug, Args)]
pub(crate) struct LocalArgs {
    /// How many nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// How many groups of so many nodes share the tubes; `trellis tubes place` gives them some.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub groups: u16,
    /// Where their data is: node-0, node-1, … in this folder. Started again, it is found again.
    #[arg(long, value_name = "DIR", default_value = "trellis-data")]
    pub data_dir: PathBuf,
    /// Node i has its clients' port at PORT+10·i, its peers' one above, its admin port two above, its HTTP API three.
    #[arg(long, value_name = "PORT", default_value_t = 11300)]
    pub base_port: u16,
    /// Leave a node that died down (it is started again after 3 s otherwise).
    #[arg(long)]
    pub no_restart: bool,
    /// A configuration file for all nodes, below what `local` itself sets.
    #[arg(long, value_name = "FILE", env = "TRELLIS_CONFIG")]
    pub config: Option<PathBuf>,
    /// A key of the configuration file for all nodes.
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

    /// `doc/protocol.txt` aside, people's unit files are the contract: beanstalkd's own command
    /// line starts Trellis too.
    #[test]
    fn beanstalkds_flags_are_understood_bundled_and_attached() {
        let args =
            serve("trellis serve -VVz10 -l 0.0.0.0 -p 11400 -b /var/lib/beanstalkd -f0 -Fnc -s 1");
        assert_eq!(args.verbose, 2);
        assert_eq!(args.body_bytes_max, Some(10));
        assert_eq!(args.listen, ["0.0.0.0"]);
        assert_eq!(args.port, Some(11400));
        assert_eq!(
            args.unused_flags().len(),
            5,
            "each one is answered with a line"
        );
    }

    #[test]
    fn the_command_line_is_sound() {
        use clap::CommandFactory as _;
        Cli::command().debug_assert();
    }
}
