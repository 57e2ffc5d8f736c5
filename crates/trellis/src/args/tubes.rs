//! The arguments of `trellis tubes`.

use clap::Subcommand;
use trellis_cli::{
    admin::top::TubeOrder,
    args::{AdminArgs, CommonArgs, EitherPortArgs},
    confirm::ConfirmArgs,
    queues::{FilterArgs, JobsCommand, PageArgs},
    units::seconds_within,
};
use trellis_transfer::relocation::RelocateArgs;

/// Subcommands of `trellis tubes`.
#[derive(Debug, Subcommand)]
pub(crate) enum TubesCommand {
    /// List up to 100 tubes with their job counts.
    #[command(aliases = ["ls"])]
    List {
        #[command(flatten)]
        endpoint: EitherPortArgs,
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
    #[command(flatten)]
    OneTube(JobsCommand),
    /// Assign tubes to a shard.
    ///
    /// The tubes must have no jobs, and must not be queues. Otherwise use `relocate`.
    Place {
        /// Tube name, or a prefix followed by *.
        pattern: String,
        /// Shard number. With several numbers, separated by commas, each tube is assigned to one of
        /// them by its name.
        #[arg(long, value_name = "GROUP", required = true, value_delimiter = ',')]
        group: Vec<u16>,
        /// Wait up to this long, at most 20s, for the tubes to become empty. Puts to them are held
        /// back meanwhile.
        #[arg(long, value_name = "TIME", default_value_t = 0, value_parser = seconds_within::<u32>(0..=20))]
        wait: u32,
        /// Assign one tube to the shard in which a restore has stranded its jobs. Its jobs in the
        /// current shard wait until you assign it back.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Move queues and tubes to another shard, with their jobs and settings.
    ///
    /// Shows a plan and asks first. The queues stop during the move. After an interruption, run the
    /// same command again.
    Relocate(RelocateArgs),
    /// Remove a placement rule.
    ///
    /// Tubes that change their shard as a result must be empty.
    Unplace {
        /// Pattern of the rule, as shown by `trellis group list`.
        pattern: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// List jobs without changing them.
    #[command(aliases = ["messages"])]
    Jobs {
        /// Tube name, or a pattern such as 'mail.*'.
        tube: String,
        #[command(flatten)]
        filter: FilterArgs,
        #[command(flatten)]
        page: PageArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Delete jobs. Reserved ones are skipped without --in-flight.
    #[command(aliases = ["purge"])]
    Clear {
        /// Tube name, or a pattern such as 'mail.*'.
        tube: String,
        /// Act only on the jobs with these IDs or UUIDs, without asking for confirmation.
        #[arg(value_name = "ID", conflicts_with_all = ["state", "key", "labels", "name", "text", "error", "cause"])]
        ids: Vec<String>,
        /// Also delete reserved jobs. Their workers are not interrupted.
        #[arg(long)]
        in_flight: bool,
        #[command(flatten)]
        filter: FilterArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
}
