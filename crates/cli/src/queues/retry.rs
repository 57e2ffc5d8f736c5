//! The commands `trellis queues retry` and `dismiss`. This module decides whether a command applies
//! to messages that are still in a queue, or to failed jobs in the queue's history.

use std::collections::BTreeSet;

use serde_json::json;
use trellis_api::{bulk, fields::parse_id};
use trellis_types::{JobId, TubeName, shell_word};

use super::{
    args::{DismissArgs, PeriodArgs, RetryArgs, RetryState, SubsetArgs},
    bulk::{RETRY, count_distinct, retry_delayed},
    failed_jobs::{Plan, Verb},
    job_ids::{find_ids, locate},
    skipped::{Outcome, require_all_named},
};
use crate::{
    args::CommonArgs,
    client::{Client, ClientError},
    confirm::ConfirmArgs,
    exit::{Exit, Failure},
    output::{notice, value_text},
};

pub(super) fn retry(args: &RetryArgs) -> Result<(), Failure> {
    let RetryArgs {
        queue,
        state,
        include_scheduled,
        subset,
        period,
        force,
        confirm,
        common,
    } = args;
    if *include_scheduled && *state != RetryState::Delayed {
        return Err(Failure::new(
            Exit::Usage,
            "--include-scheduled requires --state delayed",
        ));
    }
    if period.is_set() && *state != RetryState::Failed {
        return Err(Failure::new(
            Exit::Usage,
            "--since and --until require --state failed",
        ));
    }
    if *force && *state != RetryState::Failed && subset.ids.is_empty() {
        return Err(Failure::new(
            Exit::Usage,
            "--force requires --state failed or IDs",
        ));
    }
    match state {
        RetryState::Dead if subset.ids.is_empty() => {
            RETRY.apply_to_dead(queue, subset, confirm, common)
        }
        RetryState::Delayed if subset.ids.is_empty() => {
            retry_delayed(queue, *include_scheduled, subset, confirm, common)
        }
        _ => act(Verb::Retry, queue, subset, period, *force, confirm, common),
    }
}

pub(super) fn dismiss(args: &DismissArgs) -> Result<(), Failure> {
    if args.expired {
        let client = args.common.connect()?;
        let plan = Plan::of_expired(&client, &args.queue)?;
        let (tally, _) = plan.run(false, &args.confirm)?;
        plan.report(tally, &args.confirm, &args.common);
        if !args.confirm.dry_run {
            client.require_all_shards()?;
        }
        return Ok(());
    }
    act(
        Verb::Dismiss,
        &args.queue,
        &args.subset,
        &args.period,
        false,
        &args.confirm,
        &args.common,
    )
}

/// Retries or dismisses the jobs in `subset.ids`. If no IDs are given, it selects the failed jobs
/// that match `subset` and `period`.
fn act(
    verb: Verb,
    pattern: &str,
    subset: &SubsetArgs,
    period: &PeriodArgs,
    force: bool,
    confirm: &ConfirmArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    if !subset.ids.is_empty() {
        if period.is_set() {
            return Err(Failure::new(
                Exit::Usage,
                "--since and --until cannot be used with IDs",
            ));
        }
        return act_on_ids(verb, pattern, &subset.ids, force, confirm, common);
    }
    let (client, query) = (common.connect()?, period.restrict(subset.content.query()?));
    let plan = Plan::matching(&client, verb, pattern, &query, subset.limit)?;
    let (tally, omitted) = plan.run(force, confirm)?;
    plan.report(tally, confirm, common);
    omitted.require_none()?;
    if !confirm.dry_run {
        client.require_all_shards()?;
    }
    Ok(())
}

fn act_on_ids(
    verb: Verb,
    pattern: &str,
    jobs: &[String],
    force: bool,
    confirm: &ConfirmArgs,
    common: &CommonArgs,
) -> Result<(), Failure> {
    let client = common.connect()?;
    let (queue, ids) = locate(&client, pattern, jobs)?;
    let (failed, others) = split_failed(&client, verb, &queue, ids)?;
    if verb == Verb::Dismiss
        && let Some(id) = others.first()
    {
        let reason = format!(
            "{id} is not a failed job of {queue}; `trellis queues purge` deletes dead letters"
        );
        return Err(Failure::new(Exit::Failed, reason));
    }
    if failed.is_empty() {
        return RETRY.apply_to_ids(queue.as_str(), &others, confirm, common);
    }
    let plan = Plan::of_ids(&client, verb, &queue, &failed)?;
    let (mut tally, omitted) = plan.run(force, confirm)?;
    if confirm.dry_run {
        tally.done += RETRY.affected(&client, queue.as_str(), &others)?.len() as u64;
        plan.report(tally, confirm, common);
        return Ok(());
    }
    let mut outcome = Outcome::default();
    if !others.is_empty() {
        outcome.add(RETRY.change(&client, &queue, &others)?);
    }
    tally.done += outcome.done;
    plan.report(tally, confirm, common);
    outcome.explain(bulk::Verb::Retry, queue.as_str());
    omitted.require_none()?;
    require_all_named(tally.done, failed.len() as u64 + count_distinct(&others))
}

/// Splits `ids` into failed jobs and other messages. Prints a notice for each message that has
/// finished without failing, or whose failure is already resolved.
fn split_failed(
    client: &Client,
    verb: Verb,
    queue: &TubeName,
    ids: Vec<String>,
) -> Result<(BTreeSet<JobId>, Vec<String>), Failure> {
    let (mut failed, mut others) = (BTreeSet::new(), Vec::new());
    let has_history = client
        .settings(queue.as_str())?
        .is_some_and(|settings| settings.history_s.is_some());
    if !has_history {
        return Ok((failed, ids));
    }
    let found = find_ids(client, queue.as_str(), &ids)?;
    for id in ids {
        let job = parse_id("id", &id).map_err(ClientError::from)?;
        let exit = found
            .get(&job)
            .and_then(|messages| messages.last()?.finished.as_ref())
            .filter(|exit| exit.moved_to.is_none());
        let Some(exit) = exit else {
            others.push(id);
            continue;
        };
        if !exit.failed || exit.resolution.is_some() {
            let state = value_text(
                &exit
                    .resolution
                    .map_or(json!(exit.outcome), |resolution| json!(resolution)),
            );
            let queue = shell_word(queue.as_str());
            let advice = match verb {
                Verb::Dismiss => String::new(),
                _ => format!("; `trellis queues resend {queue} {id}` sends it regardless"),
            };
            notice(&format!("{id} is already {state}{advice}"));
        }
        if exit.failed {
            failed.insert(job);
        } else {
            others.push(id);
        }
    }
    Ok((failed, others))
}
