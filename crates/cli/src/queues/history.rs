//! `trellis queues show`, `search` and `resend`.

use std::{
    iter::once,
    time::{Duration, Instant},
};

use serde_json::json;
use trellis_api::{
    Code, Operation as _,
    exit::Exit,
    fields::parse_id,
    history::{Attempt, SearchQuery, SearchResults, Timeline},
    routes::{ResendMessage, SearchMessages, ShowTimeline},
    search::{Filter, MessageQuery},
};

use super::{
    args::{SearchArgs, parse_labels},
    messages::{body_line, format_exit, message_table},
    workers::describe_worker,
};
use crate::{
    args::CommonArgs,
    client::{ClientError, queue_name},
    exit::Failure,
    output::{
        format_milliseconds, message_count, one_line, print, table::align_columns, value_text,
    },
};

/// After this time, a search prints the results so far and a cursor.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether the argument of `queues show` is a message ID. The name of an existing queue takes precedence.
pub(super) fn is_message(name: &str, common: &CommonArgs) -> Result<bool, Failure> {
    if parse_id("id", name).is_err() {
        return Ok(false);
    }
    match common.connect()?.queue(name) {
        Err(error) if error.has_code(Code::NotAllowed) => Ok(true),
        found => Ok(found?.is_none()),
    }
}

/// Runs `trellis queues show ID`.
pub(super) fn show(id: &str, common: &CommonArgs) -> Result<(), Failure> {
    let request = ShowTimeline::request(id.to_owned(), ());
    common.print(&common.connect()?.call(&request)?, format_timeline)
}

fn format_timeline(timeline: Timeline) -> String {
    let mut text = format!("{}\n", timeline.summary);
    let mut rows = Vec::new();
    let event = |at: &str, description: String, queue: &str| {
        let none = String::new;
        [
            at.to_owned(),
            description,
            queue.to_owned(),
            none(),
            none(),
            none(),
        ]
    };
    if let Some(message) = &timeline.message {
        let labels = message.labels.iter();
        let labels = labels.map(|(name, value)| format!("label {name}={value}"));
        for line in message
            .key
            .iter()
            .map(|key| format!("key {key}"))
            .chain(labels)
        {
            text += &format!("{}\n", one_line(&line));
        }
        text += &format!("body {}\n", body_line(message));
        if !message.error.is_empty() && timeline.attempts.is_empty() {
            text += &format!("last error {}\n", one_line(&message.error));
        }
        rows.push(event(&message.sent_at, "sent".to_owned(), ""));
    }
    let mut exits = timeline.exits.iter().peekable();
    let exit_row = |exit: &Exit| event(&exit.at, format_exit(exit), &exit.queue);
    for attempt in &timeline.attempts {
        while let Some(exit) = exits.next_if(|exit| exit.attempts < attempt.number) {
            rows.push(exit_row(exit));
        }
        rows.push(attempt_row(attempt));
    }
    rows.extend(exits.map(exit_row));
    if let Some(message) = &timeline.message
        && let Some(since) = &message.held_since
    {
        let description = format!("attempt {}: running", message.attempt);
        let mut row = event(
            since,
            description,
            message.queue.as_deref().unwrap_or_default(),
        );
        row[4] = message
            .worker
            .as_ref()
            .map(describe_worker)
            .unwrap_or_default();
        rows.push(row);
    }
    if !rows.is_empty() {
        let header = ["time", "event", "queue", "took", "worker", "result"].map(str::to_owned);
        text += &align_columns(&once(header).chain(rows).collect::<Vec<_>>());
    }
    match timeline.missing_attempts {
        0 => text,
        1 => text + "1 attempt is not in history\n",
        missing => text + &format!("{missing} attempts are not in history\n"),
    }
}

fn attempt_row(attempt: &Attempt) -> [String; 6] {
    let outcome = value_text(&json!(attempt.outcome)).replace('_', " ");
    let result = match attempt.http_status {
        Some(status) if attempt.error.is_empty() => format!("HTTP {status}"),
        _ => one_line(&attempt.error),
    };
    [
        attempt.started_at.clone(),
        format!("attempt {}: {outcome}", attempt.number),
        attempt.queue.clone(),
        format_milliseconds(attempt.duration_ms),
        attempt
            .worker
            .as_ref()
            .map(describe_worker)
            .unwrap_or_default(),
        result,
    ]
}

/// Runs `trellis queues search`, which follows the server's pages until it has `--limit` messages or the time is up.
pub(super) fn search(args: &SearchArgs) -> Result<(), Failure> {
    let (client, queue) = (args.common.connect()?, queue_name(&args.queue)?);
    let id = args.id.as_deref().map(|id| parse_id("id", id)).transpose();
    let state = args.state.as_deref();
    let mut query = SearchQuery {
        id: id.map_err(ClientError::from)?,
        text: args.text.clone(),
        only_finished: state == Some("finished"),
        list: MessageQuery {
            state: state
                .and_then(|name| serde_json::from_value(name.replace('-', "_").into()).ok()),
            filter: Filter {
                key: args.key.clone(),
                labels: parse_labels(&args.labels)?,
                ..args.errors.conditions()
            },
            cursor: args.page.cursor.clone(),
            ..MessageQuery::default()
        },
    };
    let (limit, deadline) = (args.page.limit as usize, Instant::now() + SEARCH_TIMEOUT);
    let (mut messages, mut examined, mut without_body) = (Vec::new(), 0, 0);
    let results = loop {
        query.list.limit = Some(limit - messages.len());
        let request = SearchMessages::request(queue.clone(), ()).with_query(query.clone());
        let mut page = client.call(&request)?.parse()?;
        messages.append(&mut page.messages);
        examined += page.examined;
        without_body += page.without_body;
        if page.next.is_none() || messages.len() >= limit || Instant::now() >= deadline {
            break SearchResults {
                messages,
                examined,
                without_body,
                ..page
            };
        }
        query.list.cursor = page.next;
    };
    if args.common.json {
        // The results are serialized directly, because a `Value` would round long numbers in a body.
        print(&(serde_json::to_string(&results).unwrap_or_default() + "\n"));
        return Ok(());
    }
    let mut text = match (&results.messages[..], &results.next) {
        ([], None) => "no matching messages\n".to_owned(),
        ([], Some(_)) => format!("no matching messages among the first {examined}\n"),
        (messages, _) => message_table(messages),
    };
    if without_body > 0 {
        let count = message_count(without_body as u64);
        text += &format!("{count} could not be searched, because the body was not kept\n");
    }
    text += &format!("{}\n", results.history.summary);
    text.extend(
        results
            .next
            .map(|next| format!("next page: --cursor {next}\n")),
    );
    print(&text);
    Ok(())
}

/// Runs `trellis queues resend`.
pub(super) fn resend(
    queue: &str,
    id: &str,
    key: Option<String>,
    common: &CommonArgs,
) -> Result<(), Failure> {
    // With an idempotency key, the client can fail over without sending two copies.
    let key = key.unwrap_or_else(|| format!("resend-{:032x}", rand::random::<u128>()));
    let request = ResendMessage::request((queue_name(queue)?, id.to_owned()), ());
    let response = common.connect()?.call_with_key(&request, Some(&key))?;
    common.print(&response, |sent| {
        let copies = sent.messages.into_iter().filter_map(|message| message.id);
        copies
            .map(|copy| format!("{id} was sent again as {copy}\n"))
            .collect()
    })
}
