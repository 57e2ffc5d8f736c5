//! Arguments of `trellis queues` and `trellis tubes`. Flags are named after the API's fields.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand, ValueEnum, builder::PossibleValue};
use jiff::{SignedDuration, Timestamp};
use trellis_api::{
    causes::mask_values, history::SearchQuery, messages::MessageState, search::Filter, stats::Range,
};

use super::{keys::KeysArgs, settings::SettingsArgs};
use crate::{
    args::{ApiArgs, CommonArgs},
    client::ClientError,
    confirm::ConfirmArgs,
    exit::{Exit, Failure},
    units::{seconds, seconds_within},
};

/// Subcommands of `trellis queues`.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "flattened arguments have no help text")]
pub enum QueuesCommand {
    /// Create a queue.
    ///
    /// Fails if the queue already exists. By default, the queue buries a job at its fourth failure,
    /// and each beanstalkd `release` is a failure. If your workers decide when to retry, as in
    /// Laravel, use `trellis tubes convert` instead.
    Create {
        /// Queue name. An existing tube with this name is converted and keeps its jobs and workers.
        queue: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        common: CommonArgs,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// List queues with their message counts and status.
    ///
    /// Queues that need attention come first.
    #[command(alias = "ls")]
    List {
        /// List only queues whose name starts with this prefix.
        #[arg(long, default_value = "")]
        prefix: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Change the settings of a queue.
    ///
    /// Omitted settings keep their values. A plain tube or a new name becomes a managed queue. It
    /// delivers as a tube does, without a retry limit or a backoff, unless you give a retry setting
    /// or a dead-letter queue. The other retry settings then get their defaults.
    Set {
        /// Queue name, or a pattern such as 'mail.*' for all existing tubes and queues with that
        /// prefix.
        queue: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        common: CommonArgs,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Delete a queue and its messages.
    ///
    /// The name then refers to a plain tube again.
    #[command(aliases = ["rm", "remove"])]
    Delete {
        /// Queue name.
        queue: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Show the status, settings, backlog, counters, webhook and shard of a queue.
    Stats {
        /// Queue name, or a pattern such as 'mail.*'.
        queue: String,
        /// Show the counters over time instead: for the last 1h, 24h or 7d.
        #[arg(long, value_name = "TIME", value_parser = range)]
        range: Option<Range>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show a message's state and its recorded delivery attempts.
    ///
    /// Given a queue name instead of an ID, this is the same as `stats`.
    Show {
        /// Message ID, such as msg_41, an SQS MessageId, the ID of a beanstalkd job, or the UUID in
        /// a job's body.
        id: String,
        /// The job, if the first argument is its queue.
        #[arg(hide = true, conflicts_with = "range")]
        job: Option<String>,
        #[arg(long, value_name = "TIME", value_parser = range, hide = true)]
        range: Option<Range>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Find messages in all states, including finished ones if the queue keeps history.
    Search(SearchArgs),
    /// Send finished messages again, as new messages.
    ///
    /// The queue must keep history. A copy has the same body, key, labels and priority, and the
    /// label `resent_from`. With --state, the matching messages are sent oldest first, except those
    /// that were already resent. With --state failed, this is the same as `retry --state failed`.
    Resend(ResendArgs),
    /// List failed jobs, and count dead letters and buried jobs. Start here.
    ///
    /// The rows are the jobs that their framework has given up on; `retry --state failed` runs them
    /// again. A job that ran out of retries or was buried is listed by `dead-letters` instead.
    ///
    /// Jobs that were retried, superseded or dismissed are left out; `search --state failed` lists
    /// those too. To download the jobs with their bodies, pass --all --json.
    #[command(alias = "failed-jobs")]
    Failed {
        /// Queue name, or a pattern such as 'mail.*'.
        #[arg(default_value = "*")]
        queue: String,
        #[command(flatten)]
        conditions: MatchArgs,
        #[command(flatten)]
        page: PageArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Dismiss failed jobs without retrying them.
    ///
    /// They stay in history, but are no longer counted or retried.
    #[command(alias = "forget")]
    Dismiss(DismissArgs),
    /// List the keys of a queue, such as its tenants, with their backlog.
    #[command(alias = "tenants")]
    Keys(KeysArgs),
    /// List the workers of queues and plain tubes, and the messages that they hold.
    Workers {
        /// Queue or tube, or a pattern such as 'mail.*'. Default: all.
        queue: Option<String>,
        /// Maximum number of workers.
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        limit: u32,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Return the running jobs that have no connected worker.
    ///
    /// When a node fails or a node or proxy stops, its workers' jobs stay reserved until their time
    /// to run ends. If those workers have gone too, this makes the jobs ready at once. It uses no
    /// retry. A job whose worker is still running runs twice. `workers` lists these jobs.
    Release {
        /// Queue or tube, or a pattern such as 'mail.*'.
        queue: String,
        /// Act only on these message IDs or UUIDs, without asking for confirmation.
        #[arg(value_name = "ID")]
        ids: Vec<String>,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Pause deliveries from a queue.
    ///
    /// Messages can still be sent to it.
    Pause {
        /// Queue name, or a pattern such as 'mail.*' for all existing tubes and queues with that
        /// prefix.
        queue: String,
        /// Length of the pause: seconds, or 5m, 2h, 7d. Default: until resumed.
        #[arg(long = "for", value_name = "TIME", value_parser = seconds)]
        time: Option<u32>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Resume deliveries from a queue.
    Resume {
        /// Queue name, or a pattern such as 'mail.*' for all existing tubes and queues with that
        /// prefix.
        queue: String,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// List messages without changing them.
    Messages {
        /// Queue name, or a pattern such as 'mail.*'.
        queue: String,
        #[command(flatten)]
        filter: FilterArgs,
        #[command(flatten)]
        page: PageArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Send a message, or one message per line of input.
    Send(SendArgs),
    /// Receive messages as a worker.
    ///
    /// Each message has a lease ID to pass to `ack` or `fail`.
    Pull {
        /// Queue name.
        queue: String,
        /// Maximum number of messages.
        #[arg(long, value_name = "N", default_value_t = 1,
              value_parser = clap::value_parser!(u32).range(1..=100))]
        max: u32,
        /// Visibility timeout, after which a message is delivered again: seconds, or 5m, 2h.
        /// Default: the queue's processing timeout.
        #[arg(long, alias = "visibility-timeout", value_name = "TIME", value_parser = seconds)]
        timeout: Option<u32>,
        /// How long to wait for a message, up to 60s.
        #[arg(long, value_name = "TIME", default_value_t = 0, value_parser = seconds_within::<u32>(0..=60))]
        wait: u32,
        /// Key that identifies this request, so that a retry receives no additional messages.
        #[arg(long, value_name = "KEY")]
        idempotency_key: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Acknowledge messages, which deletes them.
    Ack {
        /// Queue name.
        queue: String,
        /// Lease IDs printed by `pull`.
        #[arg(required = true, value_name = "LEASE")]
        leases: Vec<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Report failed deliveries.
    ///
    /// The messages are retried later, or become dead letters if they have no retries left.
    Fail {
        /// Queue name.
        queue: String,
        /// Lease IDs printed by `pull`.
        #[arg(required = true, value_name = "LEASE")]
        leases: Vec<String>,
        /// Error text, shown by `dead-letters`.
        #[arg(long, value_name = "TEXT", default_value = "")]
        error: String,
        /// Minimum retry delay: seconds, or 5m, 2h. The queue's backoff applies if it is longer.
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        delay: Option<u32>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// List the dead letters of a queue.
    ///
    /// Includes its buried messages and its messages in the dead-letter queue.
    DeadLetters {
        /// Queue in which the messages failed, or a pattern such as 'mail.*'.
        #[arg(default_value = "*")]
        queue: String,
        #[command(flatten)]
        content: ContentArgs,
        #[command(flatten)]
        page: PageArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Count the dead letters or failed jobs of a queue by cause.
    ///
    /// A cause is an error text with each number and ID, except status codes, replaced by `#`, and
    /// other varying values by `<*>`. Pass it to --cause of `retry`, `dismiss`, `move` or `purge`.
    Causes {
        /// Queue in which the messages failed, or a pattern such as 'mail.*'.
        #[arg(default_value = "*")]
        queue: String,
        /// Count the messages in this state, such as `delayed` for pending retries.
        #[arg(long, value_enum, default_value_t = State::Dead)]
        state: State,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Count jobs by their class or task, with the failures and run times in history.
    Names {
        /// Queue or tube, or a pattern such as 'mail.*'.
        #[arg(default_value = "*")]
        queue: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Return the messages in a dead-letter queue to their source queues.
    Redrive {
        /// Name of the dead-letter queue.
        queue: String,
        #[command(flatten)]
        subset: SubsetArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Retry the dead letters or failed jobs of a queue, or run its pending retries now.
    ///
    /// Dead letters include its buried messages and its messages in the dead-letter queue. The
    /// failure count of each message is reset. A failed job is sent as a copy, unless a later job
    /// does the same work. If Trellis cannot check for such a job, it asks on a terminal, and
    /// otherwise skips the job unless --force is given.
    ///
    /// A failed Laravel job is skipped if its `retryUntil` has passed. Dead letters are not
    /// checked, so Laravel fails such a job without running it.
    Retry(RetryArgs),
    /// Move messages to another queue or tube, except those in flight.
    ///
    /// Buried messages become ready in the target, so they move only by ID or with `--state dead`,
    /// which `--error` and `--cause` imply.
    #[command(alias = "mv")]
    Move {
        /// Source queue or tube, or a pattern such as 'mail.*'.
        queue: String,
        /// Target queue or tube.
        #[arg(long = "to", value_name = "QUEUE")]
        target: String,
        /// Act only on these message IDs or UUIDs, without asking for confirmation.
        #[arg(value_name = "ID", conflicts_with_all = ["state", "key", "labels", "name", "text", "error", "cause"])]
        ids: Vec<String>,
        #[command(flatten)]
        filter: FilterArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Delete messages. Running ones are skipped without --in-flight.
    #[command(alias = "clear")]
    Purge {
        /// Queue name, or a pattern such as 'mail.*'.
        queue: String,
        /// Act only on these message IDs or UUIDs, without asking for confirmation.
        #[arg(value_name = "ID", conflicts_with_all = ["state", "key", "labels", "name", "text", "error", "cause"])]
        ids: Vec<String>,
        /// Also delete messages in flight. `trellis worker` then ends their commands within 20 s.
        /// Other workers notice it only at their next request for the message.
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

/// Arguments of `trellis queues retry`.
#[derive(Debug, Args)]
pub struct RetryArgs {
    /// Queue in which the messages failed, or a pattern such as 'mail.*' or '*'.
    pub(super) queue: String,
    /// Retry the messages in this state. A message given by ID may be in any of these states.
    #[arg(long, value_enum, default_value_t = RetryState::Dead)]
    pub(super) state: RetryState,
    /// With --state delayed, also deliver messages now that were sent with a delay and have had no
    /// attempt yet.
    #[arg(long, requires = "state", conflicts_with = "ids")]
    pub(super) include_scheduled: bool,
    #[command(flatten)]
    pub(super) subset: SubsetArgs,
    #[command(flatten)]
    pub(super) period: PeriodArgs,
    /// Also retry the unchecked failed jobs, for which Trellis cannot tell whether they have run
    /// again. --yes alone skips them, and exits with 1.
    #[arg(long)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) confirm: ConfirmArgs,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments of `trellis queues dismiss`.
#[derive(Debug, Args)]
pub struct DismissArgs {
    /// Queue in which the jobs failed, or a pattern such as 'mail.*' or '*'.
    pub(super) queue: String,
    /// Has no effect. It is accepted so that the arguments of `retry` also work for `dismiss`.
    #[arg(long, value_parser = ["failed"], hide = true)]
    state: Option<String>,
    #[command(flatten)]
    pub(super) subset: SubsetArgs,
    /// Dismiss only the failed jobs that have expired from history, without asking for
    /// confirmation.
    #[arg(long, conflicts_with_all = ["ids", "limit", "key", "labels", "name", "text", "error", "cause", "since", "until"])]
    pub(super) expired: bool,
    #[command(flatten)]
    pub(super) period: PeriodArgs,
    #[command(flatten)]
    pub(super) confirm: ConfirmArgs,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments that restrict an action to some of the dead letters or failed jobs.
#[derive(Debug, Args)]
pub struct SubsetArgs {
    /// Act only on these message IDs or UUIDs, without asking for confirmation.
    #[arg(value_name = "ID", conflicts_with_all = ["key", "labels", "name", "text", "error", "cause"])]
    pub ids: Vec<String>,
    #[command(flatten)]
    pub content: ContentArgs,
    /// Act only on the first N messages, without asking for confirmation.
    #[arg(long, value_name = "N", conflicts_with = "ids",
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub limit: Option<u32>,
}

fn search_states() -> Vec<PossibleValue> {
    let states = State::value_variants()
        .iter()
        .filter_map(State::to_possible_value);
    let outcomes = [
        "finished",
        "succeeded",
        "done",
        "dropped",
        "expired",
        "deleted",
        "moved",
        "replaced",
    ];
    states
        .map(|state| state.help(None::<&str>))
        .chain(outcomes.map(PossibleValue::new))
        .collect()
}

fn cause(text: &str) -> anyhow::Result<String> {
    match mask_values(text) {
        cause if cause == text => Ok(cause),
        cause => {
            bail!("its cause is {cause:?}; pass that to match similar errors too, or use --error")
        }
    }
}

/// Parses a time, or a duration that counts back from now.
fn time(text: &str) -> anyhow::Result<Timestamp> {
    let ago = |seconds: u32| {
        Timestamp::now()
            .checked_sub(SignedDuration::from_secs(seconds.into()))
            .ok()
    };
    let time = text.parse().ok().or_else(|| ago(seconds(text).ok()?));
    time.context(
        "expected a time with a zone, such as 2027-01-04T10:00:00Z, or a duration such as 5m, 2h, 7d",
    )
}

pub(super) fn range(text: &str) -> anyhow::Result<Range> {
    match seconds(text) {
        Ok(3_600) => Ok(Range::Hour),
        Ok(86_400) => Ok(Range::Day),
        Ok(604_800) => Ok(Range::Week),
        _ => bail!("expected 1h, 24h or 7d"),
    }
}

/// Flags that filter messages.
#[derive(Debug, Args)]
pub struct FilterArgs {
    /// Match only this state. Default: ready when listing; dead with --error or --cause; otherwise
    /// all states except in flight.
    #[arg(long, value_enum)]
    pub state: Option<State>,

    #[command(flatten)]
    #[expect(missing_docs, reason = "flattened arguments have no help text")]
    pub content: ContentArgs,
}

/// Flags that filter messages by their key, labels, body or last error.
#[derive(Debug, Args)]
pub struct ContentArgs {
    /// Match only messages with this key.
    #[arg(long)]
    pub key: Option<String>,
    /// Match only messages with this label. Can be repeated.
    #[arg(long = "label", value_name = "NAME=VALUE")]
    pub labels: Vec<String>,
    /// Match only jobs with this class or task, as printed by `queues names`.
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Match only messages whose body contains this text. Escapes in a JSON body are decoded.
    /// Lists, and commands for finished jobs, also match arguments as shown, such as User#3.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub text: Option<String>,
    /// Match only messages whose last error contains this text.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub error: Option<String>,
    /// Match only messages with this cause, as printed by `queues causes`.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true, value_parser = cause)]
    pub cause: Option<String>,
}

/// Values of `--state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum State {
    /// Available for delivery.
    Ready,
    /// Not yet due.
    Delayed,
    /// Delivered to a worker.
    #[value(aliases = ["reserved", "in_flight"])]
    InFlight,
    /// Out of retries, or buried by a worker.
    #[value(alias = "buried")]
    Dead,
    /// Given up on by its framework, and not yet retried, dismissed or superseded.
    Failed,
}

/// Values of `--state` of `trellis queues retry`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum RetryState {
    /// Out of retries, or buried by a worker.
    #[value(alias = "buried")]
    Dead,
    /// Waiting for a retry.
    Delayed,
    /// Given up on by its framework, and not yet retried, dismissed or superseded.
    Failed,
}

/// Pagination flags.
#[derive(Debug, Args)]
pub struct PageArgs {
    /// Maximum number of results.
    #[arg(long, value_name = "N", default_value_t = 20,
          value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
    /// List all results. With --json, this or a --limit above 100 fails if a body is missing.
    #[arg(long, conflicts_with = "limit")]
    pub all: bool,
    /// Cursor of the next page, printed on the last line of the previous page.
    #[arg(long, value_name = "CURSOR")]
    pub cursor: Option<String>,
}

/// Flags that filter the messages of a search.
#[derive(Debug, Args)]
pub struct MatchArgs {
    #[command(flatten)]
    content: ContentArgs,
    #[command(flatten)]
    period: PeriodArgs,
}

/// Flags that filter messages by time.
#[derive(Debug, Args)]
pub(super) struct PeriodArgs {
    /// Match only messages that finished since this time: 2027-01-04T10:00:00Z, or 2h for two hours
    /// ago. For unfinished messages, the time of sending counts.
    #[arg(long, value_name = "TIME", value_parser = time)]
    since: Option<Timestamp>,
    /// As --since, but before this time.
    #[arg(long, value_name = "TIME", value_parser = time)]
    until: Option<Timestamp>,
}

/// Arguments of `trellis queues search`.
#[derive(Debug, Args)]
pub struct SearchArgs {
    /// Queue or tube, or a pattern such as 'mail.*'. Default: all. An ID or UUID is searched for in
    /// all queues.
    pub(super) queue: Option<String>,
    /// The same as --id.
    #[arg(value_name = "ID", conflicts_with = "id")]
    pub(super) job: Option<String>,
    /// Match only the message with this ID, or the jobs that contain this UUID.
    #[arg(long)]
    pub(super) id: Option<String>,
    #[command(flatten)]
    pub(super) conditions: MatchArgs,
    /// Match only this state, or finished messages with this outcome. Default: all.
    #[arg(long, value_parser = search_states())]
    pub(super) state: Option<String>,
    #[command(flatten)]
    pub(super) page: PageArgs,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments of `trellis queues resend`.
#[derive(Debug, Args)]
pub struct ResendArgs {
    /// Queue whose history contains the messages, or a pattern such as 'mail.*'.
    pub(super) queue: String,
    /// Send only the message with this ID or UUID, without asking for confirmation.
    #[arg(required_unless_present = "state",
          conflicts_with_all = ["state", "name", "text", "key", "labels", "error", "cause", "since", "until"])]
    pub(super) id: Option<String>,
    /// Send all matching messages that finished with this outcome.
    #[arg(long, value_parser = ["failed", "dropped", "expired", "deleted", "succeeded", "done"])]
    pub(super) state: Option<String>,
    #[command(flatten)]
    pub(super) conditions: MatchArgs,
    /// With --state, also send the unchecked jobs, for which Trellis cannot tell whether they have
    /// run again. --yes alone skips them, and exits with 1.
    #[arg(long, requires = "state", conflicts_with = "id")]
    pub(super) force: bool,
    /// Key that identifies this request, so that a retry sends no second copy.
    #[arg(long, value_name = "KEY", conflicts_with = "state")]
    pub(super) idempotency_key: Option<String>,
    #[command(flatten)]
    pub(super) confirm: ConfirmArgs,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments of `trellis queues send`.
#[derive(Debug, Args)]
pub struct SendArgs {
    /// Queue name.
    pub queue: String,
    /// Message body, as JSON. Default: standard input.
    pub message: Option<String>,
    /// Send each line of standard input as a message of up to 128 KiB. A file is validated
    /// completely before anything is sent; from a pipe that stays open, lines are sent as they
    /// arrive.
    #[arg(long, conflicts_with = "message")]
    pub lines: bool,
    /// Send the bytes unchanged, even if they are empty, not JSON or not UTF-8.
    #[arg(long, conflicts_with = "lines")]
    pub raw: bool,
    /// Delay before delivery: seconds, or 5m, 2h, 7d.
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub delay: Option<u32>,
    /// Priority; lower values are delivered first. Default: 1024.
    #[arg(long, value_name = "N")]
    pub priority: Option<u32>,
    /// Message group, to which the --per-key-… settings of the queue apply (FIFO order, concurrency
    /// and fairness).
    #[arg(long)]
    pub key: Option<String>,
    /// Label for filtering. Can be repeated.
    #[arg(long = "label", value_name = "NAME=VALUE")]
    pub labels: Vec<String>,
    /// Deduplication ID: later messages with the same ID are ignored for ten minutes.
    #[arg(long, value_name = "ID", conflicts_with = "lines")]
    pub dedup_id: Option<String>,
    /// Key that identifies this request, so that a retry sends no duplicates.
    #[arg(long, value_name = "KEY", conflicts_with = "lines")]
    pub idempotency_key: Option<String>,
    #[command(flatten)]
    pub common: CommonArgs,
}

impl State {
    /// Converts this to the state of a message that is still in its queue. Returns `None` for
    /// failed jobs, which exist only in history.
    pub(super) fn live(self) -> Option<MessageState> {
        match self {
            Self::Ready => Some(MessageState::Ready),
            Self::Delayed => Some(MessageState::Delayed),
            Self::InFlight => Some(MessageState::InFlight),
            Self::Dead => Some(MessageState::Dead),
            Self::Failed => None,
        }
    }

    /// Restricts a search to this state.
    pub(super) fn restrict(self, mut query: SearchQuery) -> SearchQuery {
        let is_failed = self == Self::Failed;
        query.list.state = self.live();
        SearchQuery {
            only_finished: is_failed,
            only_failed: is_failed,
            only_unresolved: is_failed,
            ..query
        }
    }
}

impl ContentArgs {
    pub(super) fn conditions(&self) -> Result<Filter, Failure> {
        Ok(Filter {
            key: self.key.clone(),
            labels: parse_labels(&self.labels)?,
            name: self.name.clone(),
            text: self.text.clone(),
            error: self.error.clone(),
            cause: self.cause.clone(),
            ..Filter::default()
        })
    }

    pub(super) fn query(&self) -> Result<SearchQuery, Failure> {
        let mut query = SearchQuery::default();
        query.list.filter = self.conditions()?;
        Ok(query)
    }
}

impl PeriodArgs {
    pub(super) fn is_set(&self) -> bool {
        self.since.or(self.until).is_some()
    }

    pub(super) fn restrict(&self, query: SearchQuery) -> SearchQuery {
        SearchQuery {
            since: self.since.map(|time| time.to_string()),
            until: self.until.map(|time| time.to_string()),
            ..query
        }
    }
}

impl MatchArgs {
    pub(super) fn query(&self, state: Option<&str>) -> Result<SearchQuery, Failure> {
        let mut query = self.period.restrict(self.content.query()?);
        if let Some(state) = state {
            let state = if state == "succeeded" { "done" } else { state };
            match State::from_str(state, false).ok().and_then(State::live) {
                None => query.set_state(state).map_err(ClientError::from)?,
                live => query.list.state = live,
            }
        }
        Ok(query)
    }
}

impl FilterArgs {
    pub(super) fn state(&self) -> Option<State> {
        // A filter by error defaults to dead messages. Otherwise purging a cause would delete
        // pending retries and miss the dead-letter queue.
        let by_error =
            (self.content.error.is_some() || self.content.cause.is_some()).then_some(State::Dead);
        self.state.or(by_error)
    }
}

/// Parses `NAME=VALUE` pairs.
pub(super) fn parse_labels(labels: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let pairs = labels.iter().map(|label| {
        let pair = label.split_once('=').filter(|(name, _)| !name.is_empty());
        let invalid = || {
            Failure::new(
                Exit::Usage,
                format!("invalid --label {label:?}; expected NAME=VALUE"),
            )
        };
        let (name, value) = pair.ok_or_else(invalid)?;
        Ok((name.to_owned(), value.to_owned()))
    });
    pairs.collect()
}
