//! Converts history records to API types.

use trellis_api::{
    exit::{self, ExitOutcome},
    fields::message_id,
    history::{self, Coverage},
    job::is_past_deadline,
    messages::Message,
};
use trellis_node::StoredRecord;
use trellis_queue::{
    TubeId,
    managed::{
        Attempt,
        AttemptOutcome::{
            Died, Disconnected, Done, Failed, Postponed, Rejected, Retried, TimedOut,
        },
        DeadLetterInfo, DeadLetterReason, ExitReason, FailureResolution, HistoryRecord,
        HistoryView, MessageExit, MessageView, Phase,
    },
};
use trellis_types::{Seconds, Timestamp, TubeName};

use super::identity;
use crate::{calendar::Calendar, messages::render};

/// Presents a message that has left its queue as a [`MessageView`], so that the filters for live
/// messages can be applied to it. The `phase` is a placeholder.
pub(crate) fn message_view(
    queue: &TubeName,
    record: &HistoryRecord,
    exit: &MessageExit,
) -> MessageView {
    // If a failure made the message leave the queue, the same record has both the failed attempt
    // and the exit.
    let may_be_dead_letter = matches!(exit.reason, ExitReason::Dropped | ExitReason::Moved(_));
    let reason = match record.attempt.as_ref().map(|attempt| attempt.outcome) {
        Some(Rejected) => Some(DeadLetterReason::Rejected),
        Some(Failed | TimedOut | Disconnected) => Some(DeadLetterReason::RetriesExhausted),
        _ => None,
    };
    let dead_letter = reason
        .filter(|_| may_be_dead_letter)
        .map(|reason| DeadLetterInfo {
            queue: queue.clone(),
            tube: TubeId(0),
            reason,
            at: record.at,
            failures: exit.failures,
            attempt: exit.attempts,
        });
    MessageView {
        job: record.job,
        queue: queue.clone(),
        phase: Phase::Dead,
        created: exit.created,
        until: None,
        holder: None,
        worker: None,
        reserved_at: None,
        priority: exit.priority,
        timeout: Seconds(0),
        attempt: exit.attempts,
        failures: exit.failures,
        error: exit.error.clone(),
        key: exit.key.clone(),
        labels: exit.labels.clone(),
        dead_letter,
        body_bytes: exit.body_bytes,
        trailer_bytes: exit.trailer_bytes,
        first_delivered: None,
    }
}

/// Renders the message of a record, or returns `None` if the record has no exit. `set_body` is
/// called if the body was kept.
pub(super) fn message(
    queue: &TubeName,
    stored: &StoredRecord,
    resolution: Option<FailureResolution>,
    set_body: impl FnOnce(&mut Message, &[u8], &[u8]),
    calendar: Calendar,
) -> Option<Message> {
    let (record, stored_exit) = (&stored.record, stored.record.exit.as_ref()?);
    let mut message = Message {
        state: None,
        past_deadline: is_past_deadline(&stored.body, calendar.unix_ms(calendar.now)),
        finished: exit(queue, record, resolution, calendar),
        ..render::message(&message_view(queue, record, stored_exit), None, calendar)
    };
    if stored_exit.keeps_body {
        set_body(&mut message, &stored.body, &stored.trailer);
    } else {
        message.name = identity::name(stored);
    }
    Some(message)
}

pub(crate) fn outcome(reason: &ExitReason) -> ExitOutcome {
    match reason {
        ExitReason::Done => ExitOutcome::Done,
        ExitReason::Dropped => ExitOutcome::Dropped,
        ExitReason::Expired => ExitOutcome::Expired,
        ExitReason::Deleted => ExitOutcome::Deleted,
        ExitReason::Moved(_) => ExitOutcome::Moved,
        ExitReason::Replaced(_) => ExitOutcome::Replaced,
    }
}

pub(super) fn exit(
    queue: &TubeName,
    record: &HistoryRecord,
    resolution: Option<FailureResolution>,
    calendar: Calendar,
) -> Option<exit::Exit> {
    let exit = record.exit.as_ref()?;
    let moved_to = match &exit.reason {
        ExitReason::Moved(target) => Some(target.to_string()),
        _ => None,
    };
    Some(exit::Exit {
        queue: queue.to_string(),
        at: calendar.format(record.at),
        outcome: outcome(&exit.reason),
        failed: record.is_failed_job(),
        resolution: resolution
            .filter(|_| record.is_failed_job())
            .map(Into::into),
        retried_as_copy: record
            .deleted_with_error()
            .is_some_and(|attempt| attempt.will_retry),
        attempts: exit.attempts,
        moved_to,
        replaced_by: match exit.reason {
            ExitReason::Replaced(job) => Some(message_id(job)),
            _ => None,
        },
        has_body: exit.keeps_body,
    })
}

pub(super) fn attempt(
    queue: &TubeName,
    attempt: &Attempt,
    ended: Timestamp,
    calendar: Calendar,
) -> history::Attempt {
    history::Attempt {
        number: attempt.number,
        queue: queue.to_string(),
        started_at: calendar.format(attempt.started),
        duration_ms: ended.ms_since(attempt.started),
        outcome: match attempt.outcome {
            Done if !attempt.error.is_empty() => history::AttemptOutcome::Failed,
            outcome => outcome.into(),
        },
        worker: attempt.worker.as_deref().map(Into::into),
        error: attempt.error.clone(),
        full_error: attempt.full_error.clone(),
        postponed: attempt.outcome == Postponed && attempt.error.is_empty(),
        http_status: attempt.http_status,
    }
}

pub(super) fn event(
    queue: &TubeName,
    record: &HistoryRecord,
    calendar: Calendar,
) -> Option<history::Event> {
    let attempt = record.attempt.as_ref()?;
    Some(history::Event {
        queue: queue.to_string(),
        at: calendar.format(record.at),
        kind: match attempt.outcome {
            Died => history::EventKind::Dead,
            Retried => history::EventKind::Retried,
            _ => return None,
        },
        attempts: attempt.number,
    })
}

/// Describes which period a queue's history covers.
pub(crate) fn coverage(
    queue: &TubeName,
    history: Option<HistoryView>,
    calendar: Calendar,
) -> Coverage {
    let Some(history) = history else {
        return Coverage::without_history(queue.as_str());
    };
    let since = calendar.format(history.complete_since);
    let summary = if history.is_suspended {
        format!(
            "the history of {queue} is suspended for lack of disk space, so finished messages are not kept"
        )
    } else {
        format!(
            "the history of {queue} is complete since {since}; messages that finished before then may be missing"
        )
    };
    Coverage {
        complete_since: Some(since),
        bytes: history.bytes,
        suspended: history.is_suspended,
        summary,
    }
}
