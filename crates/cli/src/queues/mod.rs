//! The `trellis queues` commands, and the `trellis tubes` commands that handle jobs.

mod args;
mod bulk;
mod causes;
mod concurrent;
mod configure;
mod dead_letter_stage;
mod delete;
mod delivery;
mod failed_jobs;
mod from_body;
mod full_keys;
mod hints;
mod history;
mod input;
mod job_ids;
mod keys;
mod messages;
mod names;
mod oldest_failed;
mod overview;
mod pages;
mod patterns;
mod resend;
mod retry;
mod saving;
mod search;
mod send;
mod series;
mod settings;
mod skipped;
mod tables;
mod tally;
mod tubes;
mod workers;

use trellis_api::delivery::Pull;

pub use args::{FilterArgs, PageArgs, QueuesCommand};
pub use bulk::purge;
pub(crate) use concurrent::read_concurrently;
pub(crate) use delete::{Deletion, schedules_of};
pub use messages::list as messages;
pub use overview::backlog;
pub(crate) use patterns::all_queues;
pub(crate) use settings::retry_summary;
pub use tubes::{JobsCommand, run as run_for_tube};

use crate::exit::Failure;

/// Runs a subcommand of `trellis queues`.
pub fn run(command: QueuesCommand) -> Result<(), Failure> {
    match command {
        QueuesCommand::Create {
            queue,
            settings,
            confirm,
            common,
        } => configure::create(&queue, &settings, &confirm, &common),
        QueuesCommand::List { prefix, common } => overview::list(&prefix, &common),
        QueuesCommand::Set {
            queue,
            settings,
            confirm,
            common,
        } => configure::set(&queue, &settings, &confirm, &common),
        QueuesCommand::Delete {
            queue,
            confirm,
            api,
        } => delete::delete(&queue, &confirm, &api),
        QueuesCommand::Show {
            id: queue,
            job: Some(job),
            common,
            ..
        } => history::show_job(&queue, &job, &common),
        QueuesCommand::Show {
            id,
            job: None,
            range: None,
            common,
        } if search::names_job(&id, &common)? => history::show_job("*", &id, &common),
        QueuesCommand::Failed {
            queue,
            conditions,
            page,
            common,
        } => {
            let query = args::State::Failed.restrict(conditions.query(None)?);
            search::print_results(&queue, query, &page, &common)
        }
        QueuesCommand::Dismiss(args) => retry::dismiss(&args),
        QueuesCommand::Keys(args) => keys::list(&args),
        QueuesCommand::Names { queue, common } => names::list(&queue, &common),
        QueuesCommand::Search(args) => search::search(&args),
        QueuesCommand::Resend(args) => resend::resend(&args),
        QueuesCommand::Workers {
            queue,
            limit,
            common,
        } => workers::list(queue, limit, &common),
        QueuesCommand::Show {
            id: queue,
            job: None,
            range,
            common,
        }
        | QueuesCommand::Stats {
            queue,
            range,
            common,
        } => match range {
            Some(range) => series::show(&queue, range, &common),
            None => overview::stats(&queue, &common),
        },
        QueuesCommand::Pause { queue, time, api } => overview::pause(&queue, time, &api),
        QueuesCommand::Resume { queue, api } => overview::resume(&queue, &api),
        QueuesCommand::Messages {
            queue,
            filter,
            page,
            common,
        } => messages(&queue, &filter, &page, &common),
        QueuesCommand::Send(args) => send::send(&args),
        QueuesCommand::Pull {
            queue,
            max,
            timeout,
            wait,
            idempotency_key,
            common,
        } => {
            let pull = Pull {
                max: Some(max),
                timeout_s: timeout,
                wait_s: Some(wait),
            };
            delivery::pull(&queue, pull, idempotency_key.as_deref(), &common)
        }
        QueuesCommand::Ack {
            queue,
            leases,
            common,
        } => delivery::ack(&queue, &leases, &common),
        QueuesCommand::Fail {
            queue,
            leases,
            error,
            delay,
            common,
        } => delivery::fail(&queue, &leases, &error, delay, &common),

        QueuesCommand::DeadLetters {
            queue,
            content,
            page,
            common,
        } => messages::dead_letters(&queue, &content, &page, &common),
        QueuesCommand::Causes {
            queue,
            state,
            common,
        } => causes::list(&queue, state, &common),
        QueuesCommand::Redrive {
            queue,
            subset,
            confirm,
            common,
        } => bulk::REDRIVE.apply_to_dead(&queue, &subset, &confirm, &common),
        QueuesCommand::Release {
            queue,
            ids,
            confirm,
            common,
        } => bulk::release(&queue, &ids, &confirm, &common),
        QueuesCommand::Retry(args) => retry::retry(&args),
        QueuesCommand::Move {
            queue,
            target,
            ids,
            filter,
            confirm,
            common,
        } => bulk::move_to(&queue, &target, &ids, &filter, &confirm, &common),
        QueuesCommand::Purge {
            queue,
            ids,
            in_flight,
            filter,
            confirm,
            common,
        } => purge(&queue, &ids, in_flight, &filter, &confirm, &common),
    }
}
