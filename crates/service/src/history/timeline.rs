//! The timeline of one message: its delivery attempts and exits, in all queues that the caller may
//! read.

use std::{cmp::Reverse, io};

use trellis_api::{
    Code, Problem, Request,
    exit::{Exit, ExitOutcome, Resolution},
    fields::{message_id, parse_id},
    history::{Timeline, TimelineStatus},
    messages::{Message, MessageState},
    permissions::Permission,
    routes,
    tokens::Access,
};
use trellis_node::{MessageHistory, PinnedBody, StoredRecord};
use trellis_queue::{Machine, managed::MessageView};
use trellis_types::{JobId, Timestamp, TubeName, limits};

use super::{
    render,
    report::{amend, report_in},
};
use crate::{
    auth::access::Caller,
    context::{Context, Reply},
    local::StateView,
    messages::{self, render::with_details},
};

/// The most records in a timeline. An outage of a webhook receiver can cause thousands of attempts.
const RECORDS_MAX: usize = 1_000;
/// The maximum number of attempts for which a timeline includes the full error text. This limits
/// the size of the response.
const FULL_ERRORS_MAX: usize = 20;

/// What the state machine contributes to a timeline.
struct TimelineState {
    was_assigned: bool,
    live: Option<(MessageView, PinnedBody)>,
    max_retries: Option<u32>,
    segments: Vec<(TubeName, u64)>,
    now: Timestamp,
}

pub(crate) async fn show(
    cx: &Context<'_>,
    request: Request<routes::ShowTimeline>,
) -> Result<Reply<Timeline>, Problem> {
    let (job, encoding) = (parse_id("id", &request.path)?, request.query.encoding);
    let id = message_id(job);
    let read_live = move |replica: &StateView<'_>| read_state(replica, job);
    let read = move |mut state: TimelineState, reader: &MessageHistory| {
        let records = read_records(reader, job, std::mem::take(&mut state.segments))?;
        Ok((state, records))
    };
    let (state, records) = cx.local.read_history(read_live, read).await?;
    if !state.was_assigned {
        return Err(never_assigned(&id));
    }
    let calendar = cx.local.calendar(state.now)?;
    let resolution = records
        .iter()
        .find_map(|(_, entry)| entry.record.resolution());
    let last_exit = records
        .iter()
        .rfind(|(_, entry)| entry.record.exit.is_some());
    let (queue, body_bytes) = match (&state.live, last_exit) {
        (Some((view, _)), _) => (view.queue.as_str(), view.body_bytes as usize),
        (None, Some((queue, stored))) => (queue.as_str(), stored.body.len() + stored.trailer.len()),
        (None, None) => ("", 0),
    };
    let permit = cx.local.reserve_memory(queue, body_bytes).await?;
    let queue = Some(queue.to_owned());
    let message = match state.live {
        Some((view, body)) => {
            let message = messages::render::message(&view, state.max_retries, calendar);
            Some(with_details(cx.local, message, body, encoding).await?)
        }
        None => {
            let last_exit = last_exit.cloned();
            let slot = cx.local.read_slot().await?;
            slot.run(move |_slot| {
                let set_body = |message: &mut Message, body: &[u8], trailer: &[u8]| {
                    message.set_details(body, trailer, encoding)
                };
                Ok(last_exit.and_then(|(queue, entry)| {
                    render::message(&queue, &entry, resolution, set_body, calendar)
                }))
            })
            .await?
        }
    };
    let message = message.map(|message| Message { queue, ..message });
    let mut attempts: Vec<_> = records
        .iter()
        .filter_map(|(queue, StoredRecord { record, .. })| {
            Some(render::attempt(
                queue,
                record
                    .attempt
                    .as_ref()
                    .filter(|attempt| !attempt.outcome.is_event())?,
                record.at,
                calendar,
            ))
        })
        .collect();
    attempts.sort_by_key(|attempt| attempt.number);
    let exits = records.iter();
    let exits =
        exits.filter_map(|(queue, entry)| render::exit(queue, &entry.record, resolution, calendar));
    let ended_attempts = message.as_ref().map_or(0, |message| {
        let is_running = message.state == Some(MessageState::InFlight);
        message.attempt.saturating_sub(is_running.into())
    });
    let ended_attempts = ended_attempts.max(attempts.last().map_or(0, |attempt| attempt.number));
    let (status, summary) = summarize(&id, message.as_ref(), cx.caller);
    let timeline = Timeline {
        id,
        status,
        summary,
        message,
        missing_attempts: ended_attempts.saturating_sub(attempts.len() as u32),
        attempts,
        exits: exits.collect(),
        events: (records.iter())
            .filter_map(|(queue, entry)| render::event(queue, &entry.record, calendar))
            .collect(),
    };
    Ok(Reply::from(timeline).with_permit(permit))
}

fn read_state(replica: &StateView<'_>, job: JobId) -> TimelineState {
    let machine = replica.machine;
    let may_read = |queue: &TubeName| replica.visibility.includes(queue);
    let live = replica.message(job).filter(|message| {
        let source = message
            .dead_letter
            .as_ref()
            .map(|dead_letter| &dead_letter.queue);
        may_read(&message.queue) || source.is_some_and(may_read)
    });
    let settings = live
        .as_ref()
        .filter(|live_message| may_read(&live_message.queue))
        .and_then(|live_message| machine.settings(&live_message.queue));
    let mut segments = machine.segments_covering(job);
    segments.retain(|(queue, _)| may_read(queue));
    TimelineState {
        was_assigned: was_assigned(machine, job),
        max_retries: settings.and_then(|(queue, _)| queue.policy.max_retries),
        live: live.map(|message| {
            let body = replica.body(&message);
            (message, body)
        }),
        segments,
        now: replica.now,
    }
}

/// Whether this ID has been assigned to a message or job. An ID of another group counts as assigned
/// if the routing table lists that group. Such an ID is handled here only after its group was
/// removed.
pub(super) fn was_assigned(machine: &Machine, job: JobId) -> bool {
    let is_in_range = if job.group() == machine.group() {
        job.0 < machine.cutoff().next_job
    } else {
        machine
            .routing()
            .is_some_and(|table| table.group(job.group()).is_some())
    };
    is_in_range && job.0 & limits::JOB_ID_MAX != 0
}

pub(super) fn never_assigned(id: &str) -> Problem {
    Problem::new(
        Code::MessageNotFound,
        format!("no message has had the ID {id}"),
    )
}

/// Returns the latest [`RECORDS_MAX`] records of a message, oldest first. To save memory, only the
/// last exit keeps its body.
fn read_records(
    reader: &MessageHistory,
    job: JobId,
    mut segments: Vec<(TubeName, u64)>,
) -> io::Result<Vec<(TubeName, StoredRecord)>> {
    // Records are ordered by time. Within one millisecond, the number of deliveries decides.
    let order = |stored: &StoredRecord| {
        let record = &stored.record;
        let deliveries = record.attempt.as_ref().map(|attempt| attempt.number);
        let deliveries = deliveries.or(record.exit.as_ref().map(|exit| exit.attempts));
        (record.at, deliveries, stored.is_final(), stored.sort_key())
    };
    segments.sort_by_key(|(_, number)| Reverse(*number));
    let mut records: Vec<(TubeName, StoredRecord)> = Vec::new();
    for (queue, segment) in segments {
        let mut count = 0;
        reader.scan_message(segment, job, &mut |stored| {
            records.push((queue.clone(), stored));
            count += 1;
            count < RECORDS_MAX
        })?;
        records.sort_by_key(|(_, stored)| Reverse(order(stored)));
        records.truncate(RECORDS_MAX);
        let exits = records
            .iter_mut()
            .filter(|(_, candidate)| candidate.record.exit.is_some());
        exits
            .skip(1)
            .for_each(|(_, older)| older.body = Default::default());
        let attempts = records
            .iter_mut()
            .filter_map(|(_, stored)| stored.record.attempt.as_mut());
        (attempts
            .filter(|attempt| !attempt.full_error.is_empty())
            .skip(FULL_ERRORS_MAX))
        .for_each(|older| older.full_error = String::new());
    }
    records.reverse();
    for index in 0..records.len() {
        if let Some(report) = report_in(&records[index].1.record).cloned() {
            for (_, earlier) in &mut records[..index] {
                amend(&mut earlier.record, &report);
            }
            // If the report arrived before its attempt ended, the attempt's record has only the
            // shortened error. Copy the full error from the report.
            let later = records[index..].iter_mut();
            for attempt in later.filter_map(|(_, stored)| stored.record.attempt.as_mut()) {
                let is_same = (attempt.number, &attempt.error) == (report.number, &report.error);
                if is_same && attempt.full_error.is_empty() && !attempt.outcome.is_event() {
                    attempt.full_error.clone_from(&report.full_error);
                }
            }
        }
    }
    Ok(records)
}

fn summarize(id: &str, message: Option<&Message>, caller: &Caller) -> (TimelineStatus, String) {
    let unreadable = if caller.may(Permission::Queue(Access::Read, "*")) {
        ""
    } else {
        ", or this token may not read its queue"
    };
    let gap = format!(
        "history has a gap: the job finished while no history was kept, or its records were deleted since{unreadable}"
    );
    let Some(message) = message else {
        return (
            TimelineStatus::Gap,
            format!("the outcome of {id} is unknown, because {gap}"),
        );
    };
    let queue = message.queue.as_deref().unwrap_or_default();
    let Some(Exit {
        outcome,
        failed,
        resolution,
        retried_as_copy,
        at,
        moved_to,
        replaced_by,
        ..
    }) = &message.finished
    else {
        let state = match message.state {
            Some(MessageState::Delayed) => "delayed",
            Some(MessageState::InFlight) => "in flight",
            Some(MessageState::Dead) => "dead",
            _ if message.died.is_some() => "a dead letter",
            _ => "ready",
        };
        return (TimelineStatus::Live, format!("{id} is {state} in {queue}"));
    };
    let verb = match outcome {
        _ if *failed => "failed, and its worker deleted it from",
        ExitOutcome::Done if *retried_as_copy => {
            "failed an attempt, and its framework replaced it with a copy in"
        }
        ExitOutcome::Done => "was acknowledged in",
        ExitOutcome::Dropped => "failed and was dropped from",
        ExitOutcome::Expired => "expired in",
        ExitOutcome::Deleted => "was deleted from",
        ExitOutcome::Replaced => &format!(
            "was replaced by {} in",
            replaced_by.as_deref().unwrap_or_default()
        ),
        ExitOutcome::Moved => {
            let target = moved_to.as_deref().unwrap_or_default();
            let summary = format!("{id} moved from {queue} to {target} at {at}. After that, {gap}");
            return (TimelineStatus::Gap, summary);
        }
    };
    let since = match resolution {
        None => "",
        Some(Resolution::Retried) => "; it has since been retried",
        Some(Resolution::Dismissed) => "; it has since been dismissed",
        Some(Resolution::Superseded) => "; a later job has superseded it",
    };
    (
        TimelineStatus::Finished,
        format!("{id} {verb} {queue} at {at}{since}"),
    )
}
