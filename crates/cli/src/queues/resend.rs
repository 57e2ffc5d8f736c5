//! `trellis queues resend`.

use std::collections::{BTreeSet, HashSet};

use serde_json::json;
use trellis_api::{
    Code, Operation as _,
    fields::{message_id, parse_id},
    history::{Coverage, RESENT_FROM, SearchQuery},
    messages::Message,
    routes::{ResendMessage, SearchMessages},
    send::SentMessages,
};
use trellis_types::TubeName;

use super::{args::ResendArgs, bulk::partial_failure};
use crate::{
    client::{Client, ClientError, Response, queue_name},
    confirm::confirmed,
    exit::{Exit, Failure},
    output::{message_count, notice, print},
};

/// Runs `trellis queues resend`.
pub(super) fn resend(args: &ResendArgs) -> Result<(), Failure> {
    let (client, queue) = (args.common.connect()?, queue_name(&args.queue)?);
    let Some(id) = &args.id else {
        return resend_matching(&client, &queue, args);
    };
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

fn send_copy(
    client: &Client,
    queue: &TubeName,
    id: &str,
    key: Option<String>,
) -> Result<Response<SentMessages>, ClientError> {
    // With an idempotency key, the client can fail over without sending two copies.
    let key = key.unwrap_or_else(|| format!("resend-{:032x}", rand::random::<u128>()));
    let request = ResendMessage::request((queue.clone(), id.to_owned()), ());
    client.call_with_key(&request, Some(&key))
}

fn has_body(message: &Message) -> bool {
    message.finished.as_ref().is_some_and(|exit| exit.has_body)
}

fn preview(client: &Client, queue: &TubeName, id: &str, args: &ResendArgs) -> Result<(), Failure> {
    let query = SearchQuery {
        id: Some(parse_id("id", id).map_err(ClientError::from)?),
        ..SearchQuery::default()
    };
    let mut is_kept = false;
    for_each_match(client, queue, query, |message| {
        is_kept |= has_body(&message)
    })?;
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

/// Resends all matching messages. They are collected first, so that a copy that is dropped at once
/// is not sent again.
fn resend_matching(client: &Client, queue: &TubeName, args: &ResendArgs) -> Result<(), Failure> {
    let query = args.conditions.query(args.state.as_deref())?;
    // A copy is sent after its original has finished, so none precedes the period.
    let copies = SearchQuery {
        since: query.since.clone(),
        only_resent: true,
        ..SearchQuery::default()
    };
    let mut originals = HashSet::new();
    for_each_match(client, queue, copies, |mut copy| {
        originals.extend(copy.labels.remove(RESENT_FROM))
    })?;
    let (mut jobs, mut already_resent, mut not_kept) = (BTreeSet::new(), 0, 0);
    let (history, unsearched) = for_each_match(client, queue, query, |message| {
        // The copies that an earlier run sent may be done by now, and so match too.
        let is_done_copy =
            args.state.as_deref() == Some("done") && message.labels.contains_key(RESENT_FROM);
        if originals.contains(&message.id) || is_done_copy {
            already_resent += 1;
        } else if has_body(&message) {
            jobs.extend(parse_id("id", &message.id));
        } else {
            not_kept += 1;
        }
    })?;
    if history.complete_since.is_none() {
        return Err(Failure::new(Exit::Failed, history.summary));
    }
    notice(&history.summary);
    let total = jobs.len() as u64;
    if args.confirm.dry_run && args.common.json {
        print(&format!("{}\n", json!({ "count": total })));
        return Ok(());
    }
    let description = format!("send {} of {queue} again", message_count(total));
    if (total > 0 || args.confirm.dry_run) && !confirmed(&description, &args.confirm)? {
        return Ok(());
    }
    let mut done = 0;
    not_kept += unsearched;
    for job in jobs {
        let id = message_id(job);
        // The same key for every run, so that two simultaneous runs send one copy.
        match send_copy(client, queue, &id, Some(format!("resend-{id}"))) {
            Ok(_) => done += 1,
            Err(error) if error.has_code(Code::NotKept) => not_kept += 1,
            Err(error) => return Err(partial_failure(error, done, total)),
        }
    }
    let mut text = format!("resent: {}", message_count(done));
    for (count, reason) in [
        (already_resent, "already resent"),
        (not_kept, "body not kept"),
    ] {
        if count > 0 {
            text += &format!("; {count} skipped ({reason})");
        }
    }
    if args.common.json {
        text = json!({ "done": done, "already_resent": already_resent, "not_kept": not_kept })
            .to_string();
    }
    print(&format!("{text}\n"));
    Ok(())
}

/// Reads all pages of a search. Returns the coverage of the history, and the number of messages
/// that could not be searched for a text.
fn for_each_match(
    client: &Client,
    queue: &TubeName,
    mut query: SearchQuery,
    mut visit: impl FnMut(Message),
) -> Result<(Coverage, usize), Failure> {
    let mut without_body = 0;
    loop {
        let request = SearchMessages::request(queue.clone(), ()).with_query(query.clone());
        let page = client.call(&request)?.parse()?;
        page.messages.into_iter().for_each(&mut visit);
        without_body += page.without_body;
        query.list.cursor = page.next;
        if query.list.cursor.is_none() {
            return Ok((page.history, without_body));
        }
    }
}
