//! `trellis queues resend`.

use serde_json::json;
use trellis_api::{
    Operation as _, exit::Resolution, failed_jobs::DEADLINE_ADVICE, fields::parse_id,
    history::SearchQuery, routes::ResendMessage,
};
use trellis_types::TubeName;

use super::{
    args::ResendArgs,
    failed_jobs::{Plan, Verb},
    job_ids::locate,
    patterns::{Scope, read_each},
    search::{for_each_match, read_coverage},
    tally::Tally,
};
use crate::{
    client::{Client, ClientError},
    exit::{Exit, Failure},
    output::{message_count, notice, print},
};

/// Runs `trellis queues resend`.
pub(super) fn resend(args: &ResendArgs) -> Result<(), Failure> {
    let client = args.common.connect()?;
    if args.id.is_none() {
        let query = args.conditions.query(args.state.as_deref())?;
        resend_matching(&client, &query, args)?;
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
    // With an idempotency key, the client can fail over without sending two copies.
    let key = args.idempotency_key.clone();
    let key = key.unwrap_or_else(|| format!("resend-{:032x}", rand::random::<u128>()));
    let request = ResendMessage::request((queue, id.clone()), ());
    let response = client.call_with_key(&request, Some(&key))?;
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
        is_kept |= message.finished.is_some_and(|exit| exit.has_body);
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

fn resend_matching(client: &Client, query: &SearchQuery, args: &ResendArgs) -> Result<(), Failure> {
    let verb = query.outcome.map_or(Verb::Retry, Verb::Resend);
    let plan = Plan::matching(client, verb, &args.queue, query, None)?;
    let mut retried = 0;
    read_each(client, &args.queue, Scope::History, |queue| {
        if !query.only_failed {
            notice(&read_coverage(client, queue.as_str())?.summary);
            return Ok(());
        }
        // Scripts read `already_resent` from the output, but a retry does not count the jobs that
        // were resolved before it.
        for_each_match(client, queue.as_str(), query.clone(), |message| {
            let resolution = message.finished.and_then(|exit| exit.resolution);
            retried += u64::from(resolution == Some(Resolution::Retried));
        })
        .map(drop)
    })?;
    let (mut tally, omitted) = plan.run(args.force, &args.confirm)?;
    tally.already_resent += retried;
    report(client, tally, &plan.queues(), args);
    omitted.require_none()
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
