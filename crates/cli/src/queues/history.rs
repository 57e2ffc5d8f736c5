//! `trellis queues show`.

use std::iter::once;

use serde_json::json;
use trellis_api::{
    Operation as _,
    exit::Exit as MessageExit,
    fields::{is_uuid, parse_id},
    history::{Attempt, RESENT_FROM, SearchQuery, Timeline},
    messages::Message,
    routes::{SearchMessages, ShowTimeline},
};

use super::{
    pages::Extent,
    search::find,
    tables::{body_line, format_exit, format_outcome},
    workers::describe_worker,
};
use crate::{
    args::CommonArgs,
    client::{Client, queue_name},
    exit::{Exit, Failure},
    output::{excerpt, format_milliseconds, notice, one_line, table::align_columns, value_text},
};

/// Shows a job by its ID, or by a UUID that is searched for in the queues of `pattern`.
pub(super) fn show_job(pattern: &str, job: &str, common: &CommonArgs) -> Result<(), Failure> {
    if is_uuid(job) && parse_id("id", job).is_err() {
        show_by_uuid(pattern, job, common)
    } else {
        show(job, common)
    }
}

/// Shows the latest job whose body contains a UUID. A framework's retry may be a new job.
fn show_by_uuid(pattern: &str, uuid: &str, common: &CommonArgs) -> Result<(), Failure> {
    let mut query = SearchQuery::default();
    query.list.filter.text = Some(uuid.to_owned());
    let found = find(&common.connect()?, pattern, query, Extent::new(10))?;
    let mut ids: Vec<_> = found
        .messages
        .into_iter()
        .map(|message| message.id)
        .collect();
    ids.sort_by_key(|id| parse_id("id", id).ok());
    ids.dedup();
    let Some(latest) = ids.pop() else {
        let reason = match found.next {
            None => format!("no job contains {uuid}; only queues with history keep finished jobs"),
            Some(_) => format!(
                "the search stopped at its limit; try `trellis queues search --all --text {uuid}`"
            ),
        };
        return Err(Failure::new(Exit::Failed, reason));
    };
    if !ids.is_empty() {
        notice(&format!(
            "showing {latest}; the UUID is also in {}",
            ids.join(", ")
        ));
    }
    show(&latest, common)
}

/// Runs `trellis queues show ID`.
pub(super) fn show(id: &str, common: &CommonArgs) -> Result<(), Failure> {
    let request = ShowTimeline::request(id.to_owned(), ());
    let client = common.connect()?;
    common.print(&client.call(&request)?, |timeline| {
        // The timeline is useful without the copies, so a failed search is ignored.
        let copies = find_copies(&client, &timeline).unwrap_or_default();
        format_timeline(&timeline, &copies)
    })
}

/// Finds the copies that `queues resend` has made of a finished message, with one bounded request.
fn find_copies(client: &Client, timeline: &Timeline) -> Option<Vec<Message>> {
    let exit = timeline.message.as_ref()?.finished.as_ref()?;
    let mut query = SearchQuery::default();
    query
        .list
        .filter
        .labels
        .insert(RESENT_FROM.to_owned(), timeline.id.clone());
    let request = SearchMessages::request(queue_name(&exit.queue).ok()?, ()).with_query(query);
    let mut copies = client.call(&request).ok()?.parse().ok()?.messages;
    copies.sort_by_key(|copy| parse_id("id", &copy.id).ok());
    Some(copies)
}

fn format_timeline(timeline: &Timeline, copies: &[Message]) -> String {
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
        text.extend(
            message
                .name
                .iter()
                .map(|name| format!("name {}\n", one_line(name))),
        );
        let arguments = message.arguments.iter().map(|json| one_line(json.get()));
        text.extend(arguments.map(|arguments| format!("arguments {arguments}\n")));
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
    // Each row has the number of attempts that precede it.
    let exit_row = |exit: &MessageExit| {
        (
            exit.attempts,
            event(&exit.at, format_exit(exit), &exit.queue),
        )
    };
    let events = timeline.events.iter().map(|change| {
        let description = value_text(&json!(change.kind));
        (
            change.attempts,
            event(&change.at, description, &change.queue),
        )
    });
    let mut changes: Vec<_> = events.chain(timeline.exits.iter().map(exit_row)).collect();
    changes.sort_by(|(a, first), (b, second)| (a, &first[0]).cmp(&(b, &second[0])));
    let mut changes = changes.into_iter().peekable();
    for attempt in &timeline.attempts {
        while let Some((_, row)) = changes.next_if(|(attempts, _)| *attempts < attempt.number) {
            rows.push(row);
        }
        rows.push(attempt_row(attempt));
    }
    rows.extend(changes.map(|(_, row)| row));
    let copy_row = |copy: &Message| event(&copy.sent_at, format!("resent as {}", copy.id), "");
    rows.extend(copies.iter().map(copy_row));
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
    text += &format_full_errors(&timeline.attempts);
    match timeline.missing_attempts {
        0 => text,
        1 => text + "1 attempt is not in history\n",
        missing => text + &format!("{missing} attempts are not in history\n"),
    }
}

/// Formats the full error and stack trace of each attempt. Consecutive attempts with the same error
/// share one entry.
fn format_full_errors(attempts: &[Attempt]) -> String {
    let mut text = String::new();
    for same in attempts.chunk_by(|a, b| a.full_error == b.full_error) {
        text += &match same {
            [first, ..] if first.full_error.is_empty() => continue,
            [first, .., last] => {
                format!("error of attempts {} to {}:\n", first.number, last.number)
            }
            _ => format!("error of attempt {}:\n", same[0].number),
        };
        text.extend(
            same[0]
                .full_error
                .lines()
                .map(|line| format!("  {}\n", one_line(line))),
        );
    }
    text
}

fn attempt_row(attempt: &Attempt) -> [String; 6] {
    let outcome = if attempt.postponed {
        "postponed".to_owned()
    } else {
        format_outcome(&json!(attempt.outcome))
    };
    let result = match attempt.http_status {
        Some(status) if attempt.error.is_empty() => format!("HTTP {status}"),
        _ if attempt.full_error.is_empty() => one_line(&attempt.error),
        _ => excerpt(&attempt.error),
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
