//! Arguments of `trellis webhooks`, `trellis schedules` and `trellis outgoing`.

use clap::{Args, Subcommand, ValueEnum};

use crate::{args::CommonArgs, confirm::ConfirmArgs, units::seconds};

/// Subcommands of `trellis webhooks`.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "flattened arguments have no help text")]
pub enum WebhooksCommand {
    /// Deliver a queue's messages to a URL as signed webhooks.
    ///
    /// A generated signing secret is shown only once.
    Set {
        /// Name of an existing queue.
        queue: String,
        /// URL of the receiver. It must be a public https URL unless its network is in
        /// `push_allow`.
        #[arg(long)]
        url: String,
        /// Maximum number of concurrent requests. Default: the queue's concurrency limit. A new
        /// webhook gets 10 if the queue has none.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        concurrency: Option<u32>,
        /// How long an outage of the receiver costs no retries: seconds, or 5m, 2h, 7d; 0 counts
        /// every failure. A timeout, or a status such as 500 that reports no outage, costs a retry
        /// until the circuit breaker opens. If omitted, the current value stays; the default is 1d.
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        outage_grace: Option<u32>,
        /// Use this signing secret (whsec_…) instead of generating one.
        #[arg(long, env = "TRELLIS_WEBHOOK_SECRET", hide_env_values = true)]
        secret: Option<String>,
        /// Header to add to each request. Can be repeated, and replaces all custom headers. If
        /// omitted, they stay, and a URL with another scheme, host or port is refused.
        #[arg(long = "header", short = 'H', value_name = "NAME:VALUE")]
        headers: Vec<String>,
        /// Remove all custom headers.
        #[arg(long, conflicts_with = "headers")]
        no_headers: bool,
        /// Prefix of the webhook-id header; '' for none. If omitted, a new webhook gets a random
        /// prefix, and an existing one keeps its own.
        #[arg(long, value_name = "TEXT")]
        id_prefix: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// List webhooks with their URL and state.
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Remove a queue's webhook, so that workers can pull its messages.
    #[command(aliases = ["rm", "delete"])]
    Remove {
        /// Queue name.
        queue: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Generate a new signing secret.
    ///
    /// During the overlap, webhooks are signed with both the old and the new secret.
    RotateSecret {
        /// Queue name.
        queue: String,
        /// How long the old secret stays in use: seconds, or 5m, 2h, 7d; 0 revokes it immediately.
        /// Default: 1d.
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        overlap: Option<u32>,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// Subcommands of `trellis schedules`.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "flattened arguments have no help text")]
pub enum SchedulesCommand {
    /// Create a schedule and show its next run times.
    Create(CreateArgs),
    /// List schedules.
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Pause a schedule.
    ///
    /// Runs that are due during the pause are skipped.
    Pause {
        /// Schedule name.
        name: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Resume a paused schedule.
    Resume {
        /// Schedule name.
        name: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Send a schedule's message now.
    ///
    /// Its regular run times do not change.
    Run {
        /// Schedule name.
        name: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Delete a schedule.
    ///
    /// Messages that it has already sent are kept. If it has a URL, the command offers to delete
    /// the runs that are still being tried or are buried. --yes deletes them. Without --yes or a
    /// terminal, it does not ask, and keeps them.
    #[command(aliases = ["rm", "delete"])]
    Remove {
        /// Schedule name.
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// Arguments of `trellis schedules create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Schedule name. Without --cron and --at, this is the cron expression instead.
    #[arg(value_name = "NAME", required_unless_present_any = ["cron", "at"])]
    pub name_or_cron: Option<String>,
    /// Schedule name, if the first argument is not the name. Default: derived from the schedule.
    #[arg(long)]
    pub name: Option<String>,
    /// Cron expression, such as '30 9 * * MON-FRI' (minute, hour, day of month, month, day of
    /// week), or @hourly, @daily, @weekly or @monthly.
    #[arg(long, conflicts_with = "at")]
    pub cron: Option<String>,
    /// Time zone of --cron or --at, such as Europe/Berlin. Default for --cron: the node's
    /// `schedule_zone`.
    #[arg(long, aliases = ["tz", "timezone"])]
    pub zone: Option<String>,
    /// Run once at this time, such as 2027-01-04T09:00:00+01:00, or '2027-01-04 09:00' with --zone.
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
    /// Queue that receives the messages.
    #[arg(long, required_unless_present = "url", conflicts_with = "url")]
    pub queue: Option<String>,
    /// URL that receives the messages as webhooks.
    #[arg(long)]
    pub url: Option<String>,
    /// Message body, as JSON. Default: null.
    #[arg(long, value_name = "JSON")]
    pub body: Option<String>,
    /// What to do about missed runs. Default: once.
    #[arg(long, value_enum)]
    pub missed: Option<Missed>,
    /// Change an existing schedule with this name. Give its times and its target again. It keeps
    /// its pause and the other settings that you omit.
    #[arg(long)]
    pub replace: bool,
    /// Show the next run times without saving the schedule.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub common: CommonArgs,
}

/// Values of `--missed`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Missed {
    /// Send one message for all missed runs.
    Once,
    /// Skip them.
    Skip,
}

/// Subcommands of `trellis outgoing`.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "flattened arguments have no help text")]
pub enum OutgoingCommand {
    /// Show whether webhooks and schedules are active.
    Show {
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Pause all webhooks and schedules.
    Pause {
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Resume all webhooks and schedules.
    ///
    /// A cluster that was restored from a backup sends nothing until you run this command.
    Resume {
        #[command(flatten)]
        common: CommonArgs,
    },
}
