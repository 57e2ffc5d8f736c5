//! The arguments of `trellis backup`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use trellis_cli::args::AdminArgs;

/// Subcommands of `trellis backup`.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Save a backup of a running cluster.
    ///
    /// If the cluster has several shards, a directory gets all of them, as with --all-groups. A
    /// file or standard output holds only one, and then requires --own-group.
    Save(SaveArgs),
    /// List the backups in a directory, newest first.
    #[command(aliases = ["ls"])]
    List {
        /// Backup directory.
        directory: PathBuf,
        /// Also read and verify each backup. Fail unless all are valid, and warn if a shard has
        /// none.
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
        /// A file, a directory for its latest backup, or - for standard input.
        source: PathBuf,
        /// A new file, a directory in which the copy is named after the backup's time, or - for
        /// standard output.
        destination: PathBuf,
        /// Use only a backup of this shard. Required if the directory has backups of several.
        #[arg(long, value_name = "N")]
        group: Option<u16>,
        /// Replace the destination file if it exists.
        #[arg(long)]
        force: bool,
    },
    /// Show a summary of a backup.
    ///
    /// Uses only its header and trailer; `verify` checks the contents.
    Info {
        /// The backup: a file, a directory for its latest backup, or - for standard input.
        file: PathBuf,
        /// Use only a backup of this shard. Required if the directory has backups of several.
        #[arg(long, value_name = "N")]
        group: Option<u16>,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Verify the contents of a backup.
    ///
    /// Needs as much memory as a node with the same jobs.
    Verify {
        /// The backup: a file, a directory for its latest backup, or - for standard input.
        file: PathBuf,
        /// Use only a backup of this shard. Required if the directory has backups of several.
        #[arg(long, value_name = "N")]
        group: Option<u16>,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
}

/// Arguments of `trellis backup save`.
#[derive(Debug, Args)]
pub struct SaveArgs {
    /// New file, directory in which to create a timestamped file, or - for standard output.
    pub file: PathBuf,
    /// Back up every shard through this node, each into a subdirectory group-N of the existing
    /// directory FILE. If a shard fails, the others are still saved.
    #[arg(long)]
    pub all_groups: bool,
    /// Back up only the shard of this node, even if the cluster has others.
    #[arg(long, env = "TRELLIS_OWN_GROUP", conflicts_with = "all_groups")]
    pub own_group: bool,
    /// Replace the file if it exists.
    #[arg(long)]
    pub force: bool,
    /// Keep only the N newest backups of this cluster in the directory FILE. Older ones that `save`
    /// named are deleted once the new one is complete.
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
