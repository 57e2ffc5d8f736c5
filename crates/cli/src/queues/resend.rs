//! `trellis queues resend`.

use serde_json::json;
use trellis_api::{
    exit::Resolution, failed_jobs::DEADLINE_ADVICE, fields::parse_id, history::SearchQuery,
    job::is_name_for,
};
use trellis_types::TubeName;

use super::{
    args::ResendArgs,
    bulk::partial_failure,
    copies::{FullKeys, Originals, has_body, send_copy},
    failed_jobs::{Plan, Verb},
    hints::suggest_names,
    job_ids::locate,
    patterns::{Scope, change_each, read_each},
    search::for_each_match,
    tally::Tally,
};
use crate::{
    client::{Client, ClientError},
    confirm::confirmed,
    exit::{Exit, Failure},
    output::{message_count, notice, print},
};

/// Runs `trellis queues resend`.
pub(super) fn resend(args: &ResendArgs) -> Result<(), Failure> {
    let client = args.common.connect()?;
    if args.id.is_none() {
        let query = args.conditions.query(args.state.as_deref())?;
        if query.only_failed {
            resend_failed(&client, &query, args)?;
        } else {
            resend_matching(&client, &query, args)?;
        }
        if !args.confirm.dry_run {
            client.require_all_shards()?;
        }
        return Ok(());
    }
    let (queue, ids) = locate(&client, &args.queue, args.id.as_slice())?;
    let id = &ids[0];
    if args.confirm.dry_run {
        return preview(&client, &queue, id, args);
    }
    let response = send_copy(&client, &queue, id, args.idempotency_key.clone())?;
    args.common.print(&response, |sent| {
        let copies = sent.messages.into_iter().filter_map(|message| message.id);
        copies
            .map(|copy| format!("{id} was sent again as {copy}\n"))
            .collect()
    })
}

fn preview(client: &Client, queue: &TubeName, id: &str, args: &ResendArgs) -> Result<(), Failure> {
    let query = SearchQuery {
        ids: [parse_id("id", id).map_err(ClientError::from)?].into(),
        ..SearchQuery::default()
    };
    let mut is_kept = false;
    let mut is_past_deadline = false;
    for_each_match(client, queue.as_str(), query, |message| {
        is_kept |= has_body(&message);
        is_past_deadline |= message.past_deadline;
    })?;
    if is_past_deadline {
        let reason = format!("cannot send {id} again: {DEADLINE_ADVICE}");
        return Err(Failure::new(Exit::Failed, reason));
    }
    if !is_kept {
        let reason = format!(
            "the history of {queue} does not have {id} as a finished message with its body"
        );
        return Err(Failure::new(Exit::Failed, reason));
    }
    print(&if args.common.json {
        format!("{}\n", json!({ "count": 1 }))
    } else {
        format!("would send {id} again\n")
    });
    Ok(())
}

fn resend_failed(client: &Client, query: &SearchQuery, args: &ResendArgs) -> Result<(), Failure> {
    let plan = Plan::matching(client, Verb::Retry, &args.queue, query, None)?;
    // Scripts read `already_resent` from the output. The service skips retried jobs without
    // counting them, so count them here.
    let mut already_resent = 0;
    read_each(client, &args.queue, Scope::History, |queue| {
        for_each_match(client, queue.as_str(), query.clone(), |message| {
            let resolution = message.finished.and_then(|exit| exit.resolution);
            already_resent += u64::from(resolution == Some(Resolution::Retried));
        })
    })?;
    let (mut tally, full_keys) = plan.run(&args.confirm)?;
    tally.already_resent += already_resent;
    report(client, tally, &plan.queues(), args);
    full_keys.require_none()
}

fn resend_matching(client: &Client, query: &SearchQuery, args: &ResendArgs) -> Result<(), Failure> {
    let found = read_each(client, &args.queue, Scope::History, |queue| {
        Originals::find(client, queue, query)
    })?;
    let (mut tally, mut total, mut names) = (Tally::default(), 0, Vec::new());
    for (
        queue,
        Originals {
            jobs,
            skipped,
            history,
        },
    ) in &found
    {
        if history.complete_since.is_some() {
            notice(&history.summary);
        } else if queue.as_str() == args.queue {
            return Err(Failure::new(Exit::Failed, &history.summary));
        }
        tally.add(*skipped);
        total += jobs.len() as u64;
        names.extend((!jobs.is_empty()).then_some(queue.as_str()));
    }
    if total == 0 {
        suggest_names(
            client,
            &args.queue,
            query.list.filter.name.as_deref(),
            is_name_for,
        );
        names.push(&args.queue);
    }
    let queues = names.join(", ");
    let mut full_keys = FullKeys::default();
    if args.confirm.dry_run {
        tally.done = total;
    } else if total > 0 {
        confirmed(&describe(total, &queues), &args.confirm)?;
        change_each(
            &found,
            |(queue, _)| queue.as_str(),
            |(queue, originals)| {
                originals
                    .send(client, queue, &mut tally, &mut full_keys)
                    .map_err(|error| partial_failure(error, tally.done, total))
            },
        )?;
    }
    report(client, tally, &queues, args);
    full_keys.require_none()
}

fn describe(count: u64, queues: &str) -> String {
    format!("send {} of {queues} again", message_count(count))
}

fn report(client: &Client, tally: Tally, queues: &str, args: &ResendArgs) {
    if args.confirm.dry_run {
        tally.print_dry_run(client, &describe(tally.done, queues), &args.common);
    } else {
        tally.print(
            client,
            &format!("resent: {}", message_count(tally.done)),
            &args.common,
        );
    }
}
