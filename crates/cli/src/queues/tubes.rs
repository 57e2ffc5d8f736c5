//! The `trellis tubes` commands for one tube, in the words of beanstalkd.

use std::io::{self, Read as _};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use clap::Subcommand;
use trellis_api::{
    Operation as _,
    history::SearchQuery,
    names::NewJob,
    routes::{ListMessages, PutJob},
    stats::Range,
};
use trellis_types::{QueuePattern, limits::BODY_BYTES_MAX};

use super::{
    args::{ContentArgs, State, SubsetArgs, range},
    bulk, configure, history, overview,
    pages::Extent,
    search, series,
};
use crate::{
    args::{ApiArgs, CommonArgs},
    client::{ClientError, queue_name},
    confirm::ConfirmArgs,
    exit::{Exit, Failure},
    slips::check_tube_name,
    units::{period, seconds},
};

/// Subcommands of `trellis tubes` that use the HTTP API. All but `convert` also work on queues.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "flattened arguments have no help text")]
pub enum JobsCommand {
    /// Show the status, job counts and shard of a tube.
    Stats {
        /// Tube name, or a pattern such as 'mail.*'.
        tube: String,
        /// Show its throughput and backlog over time instead: for the last 1h, 24h or 7d.
        #[arg(long, value_name = "TIME", value_parser = range)]
        range: Option<Range>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show the first job of a tube without changing it.
    Peek {
        /// Tube name, or a pattern such as 'mail.*'.
        tube: String,
        /// Show the job with this ID or UUID instead.
        #[arg(conflicts_with = "state")]
        id: Option<String>,
        /// The state of the job.
        #[arg(long, value_enum, default_value_t = State::Ready)]
        state: State,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Put a job into a tube.
    Put {
        /// Tube name. The tube is created if necessary.
        tube: String,
        /// Job body, which is sent unchanged. Default: standard input.
        body: Option<String>,
        /// Priority; lower values are delivered first. Default: 1024.
        #[arg(long, value_name = "N")]
        priority: Option<u32>,
        /// Delay before delivery: seconds, or 5m, 2h, 7d.
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        delay: Option<u32>,
        /// Time to run: seconds, or 5m, 2h. Default: 60s.
        #[arg(long, value_name = "TIME", value_parser = seconds)]
        ttr: Option<u32>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Make dead (buried) jobs ready.
    ///
    /// Unlike beanstalkd's kick, this never affects delayed jobs; see `queues retry --state
    /// delayed`.
    Kick {
        /// Tube name, or a pattern such as 'mail.*'.
        tube: String,
        /// Kick only the first N jobs, without asking for confirmation. Default: all.
        #[arg(value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
        limit: Option<u32>,
        #[command(flatten)]
        content: ContentArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Pause deliveries from a tube.
    ///
    /// Unlike beanstalkd's pause-tube, the pause lasts even if the tube is empty and unwatched.
    Pause {
        /// Tube name, or a pattern such as 'mail.*'.
        tube: String,
        /// Length of the pause: seconds, or 5m, 2h, 7d. Default: until resumed.
        #[arg(long = "for", value_name = "TIME", value_parser = seconds)]
        time: Option<u32>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Resume deliveries from a tube.
    Resume {
        /// Tube name, or a pattern such as 'mail.*'.
        tube: String,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Make a tube a queue with history, without changing how its jobs are delivered.
    ///
    /// Workers keep their own delays, retries are unlimited, and jobs never expire. The command can
    /// be repeated.
    Convert {
        /// Tube name, or a pattern such as 'mail.*' for all existing tubes with that prefix.
        tube: String,
        /// How long finished jobs are kept, such as 2h or 7d. Default: the current value, or 24h.
        /// Failed jobs stay until they are resolved, or for 7d while an upgrade is unfinished.
        #[arg(long, value_name = "TIME", value_parser = period)]
        history: Option<u32>,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// Runs a subcommand of `trellis tubes`.
pub fn run(command: JobsCommand) -> Result<(), Failure> {
    match command {
        JobsCommand::Stats {
            tube,
            range,
            common,
        } => match range {
            Some(range) => series::show(&tube, range, &common),
            None => overview::stats(&tube, &common),
        },
        JobsCommand::Peek {
            tube,
            id,
            state,
            common,
        } => match id {
            Some(id) => history::show_job(&tube, &id, &common),
            None => peek(&tube, state, &common),
        },
        JobsCommand::Put {
            tube,
            body,
            priority,
            delay,
            ttr,
            common,
        } => {
            let job = NewJob {
                body_base64: STANDARD.encode(body.map_or_else(read_stdin, |text| Ok(text.into()))?),
                priority,
                delay_s: delay,
                ttr_s: ttr,
            };
            let request = PutJob::request(queue_name(&tube)?, job);
            let client = common.connect()?;
            check_tube_name(&client, &tube);
            let response = client.call(&request);
            let response = response.map_err(ClientError::into_write_failure)?;
            common.print(&response, |job| format!("{}\n", job.id))
        }
        JobsCommand::Kick {
            tube,
            limit,
            content,
            confirm,
            common,
        } => {
            let ids = Vec::new();
            let subset = SubsetArgs {
                ids,
                content,
                limit,
            };
            bulk::RETRY.apply_to_dead(&tube, &subset, &confirm, &common)
        }
        JobsCommand::Pause { tube, time, api } => overview::pause(&tube, time, &api),
        JobsCommand::Resume { tube, api } => overview::resume(&tube, &api),
        JobsCommand::Convert {
            tube,
            history,
            confirm,
            common,
        } => configure::convert(&tube, history, &confirm, &common),
    }
}

fn peek(tube: &str, state: State, common: &CommonArgs) -> Result<(), Failure> {
    let (client, mut query) = (common.connect()?, state.restrict(SearchQuery::default()));
    let jobs = if state == State::Failed || QueuePattern::new(tube).is_prefix() {
        search::find(&client, tube, query, Extent::new(1))?.messages
    } else {
        query.list.limit = Some(1);
        client
            .call(&ListMessages::request(queue_name(tube)?, ()).with_query(query.list))?
            .parse()?
            .messages
    };
    match jobs.first() {
        Some(job) => history::show(&job.id, common),
        None => Err(Failure::new(
            Exit::Failed,
            format!("{tube} has no job in this state (see --state)"),
        )),
    }
}

/// Reads at most one byte more than any cluster accepts.
fn read_stdin() -> Result<Vec<u8>, Failure> {
    let mut body = Vec::new();
    let read = io::stdin()
        .take(u64::from(BODY_BYTES_MAX) + 1)
        .read_to_end(&mut body);
    read.map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot read standard input: {error}"))
    })?;
    Ok(body)
}
