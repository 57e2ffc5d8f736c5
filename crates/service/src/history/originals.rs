//! Reads finished messages, and builds their copies.

use std::collections::BTreeMap;

use trellis_api::{
    Code, Problem,
    failed_jobs::{DEADLINE_ADVICE, DEADLINE_FIELD},
    fields::message_id,
    history::RESENT_FROM,
    job::is_past_deadline,
    permissions::Permission,
    tokens::Access,
};
use trellis_node::{MessageHistory, StoredRecord};
use trellis_queue::managed::{
    FailureResolution, HistorySegment, IdempotencyKey, Message, QueueError, QueuePosition,
    RetriedJob,
};
use trellis_types::{JobId, Timestamp, TubeName};

use super::{
    exits::{Exit, Exits},
    render::coverage,
    report::checked_exit,
    timeline::{never_assigned, was_assigned},
};
use crate::{calendar::Calendar, context::Context, local::StateView, messages::send::check_labels};

/// A read of history stops once it has this many bytes of bodies, which one command then sends.
const READ_BYTES_MAX: usize = 1024 * 1024;

/// A finished message to send again.
#[derive(Clone, Copy)]
pub(crate) struct Original {
    pub(crate) job: JobId,
    /// The idempotency key of its copy.
    pub(crate) idempotency_key: Option<IdempotencyKey>,
    /// Whether it gets a copy only while it is an unresolved failed job.
    pub(crate) must_be_unresolved: bool,
}

/// The result of reading an original.
pub(super) enum Prepared {
    Copy(Message),
    /// The ID of the copy that its idempotency key has sent before, or the reason why it gets none.
    Done(Result<JobId, Problem>),
}

/// What the state has about a message.
struct Lookup {
    original: Original,
    sent_earlier: Option<JobId>,
    was_assigned: bool,
    live_in: Option<TubeName>,
}

/// What the state has about a queue's history.
struct History {
    segments: Vec<(u64, HistorySegment)>,
    coverage: String,
    calendar: Calendar,
}

/// Returns a result for each original. If the bodies are large, this covers only the first ones,
/// but at least one.
pub(super) async fn prepare_copies(
    cx: &Context<'_>,
    queue: &TubeName,
    originals: &[Original],
) -> Result<Vec<Prepared>, Problem> {
    let name = queue.clone();
    let originals = originals.to_vec();
    let read_state = move |replica: &StateView<'_>| {
        let machine = replica.machine;
        machine.queue(&name, replica.now)?;
        let look_up = |original: Original| Lookup {
            original,
            sent_earlier: original
                .idempotency_key
                .and_then(|key| machine.sent_earlier(&name, key)),
            was_assigned: was_assigned(machine, original.job),
            live_in: machine.message(original.job).map(|message| message.queue),
        };
        let history = History {
            segments: machine.history_segments(&name),
            coverage: coverage(&name, machine.history(&name), replica.calendar()).summary,
            calendar: replica.calendar(),
        };
        Some((history, originals.into_iter().map(look_up).collect()))
    };
    let read = |state: Option<(History, Vec<Lookup>)>, reader: &MessageHistory| {
        let Some((history, lookups)) = state else {
            return Ok(None);
        };
        let mut all = Vec::new();
        let mut bytes = 0;
        let mut exits = Exits::new(reader, &history.segments);
        exits.prefetch(lookups.iter().map(|lookup| lookup.original.job))?;
        for lookup in lookups {
            let exit = exits.take(lookup.original.job)?;
            bytes += exit.as_ref().map_or(0, |(stored, _)| stored.kept_bytes());
            all.push((lookup, exit));
            if bytes >= READ_BYTES_MAX {
                break;
            }
        }
        Ok(Some((history, all)))
    };
    let found = cx.local.read_history(read_state, read).await?;
    let (history, all) = found.ok_or_else(|| Problem::no_queue(queue.as_str()))?;
    let prepare = |(lookup, exit): (Lookup, _)| match lookup.sent_earlier {
        // A repeated request must return its copy, whatever has happened to the original since.
        Some(copy) => Prepared::Done(Ok(copy)),
        None => match prepare_copy(cx, queue, &history, &lookup, exit) {
            Ok(message) => Prepared::Copy(message),
            Err(problem) => Prepared::Done(Err(problem)),
        },
    };
    Ok(all.into_iter().map(prepare).collect())
}

fn prepare_copy(
    cx: &Context<'_>,
    queue: &TubeName,
    history: &History,
    lookup: &Lookup,
    exit: Exit,
) -> Result<Message, Problem> {
    let id = message_id(lookup.original.job);
    if !lookup.was_assigned {
        return Err(never_assigned(&id));
    }
    let is_known_to_caller = |current: &TubeName| {
        exit.is_some()
            || cx
                .caller
                .may(Permission::Queue(Access::Read, current.as_str()))
    };
    if lookup.live_in.as_ref().is_some_and(is_known_to_caller) {
        let detail = format!("{id} has not finished; see `trellis queues show {id}`");
        return Err(Problem::new(Code::NotKept, detail));
    }
    let Some((stored, resolution)) = exit else {
        let coverage = &history.coverage;
        let detail = format!("{id} is not in the history of {queue}: {coverage}");
        return Err(Problem::new(Code::NotKept, detail));
    };
    let calendar = history.calendar;
    let mut message = copy_of(stored, resolution, calendar.now)?;
    if lookup.original.must_be_unresolved {
        require_unresolved(&mut message)?;
    }
    check_deadline(&message, &id, calendar)?;
    Ok(message)
}

/// Makes the copy depend on its original being an unresolved failed job until it is stored.
pub(super) fn require_unresolved(copy: &mut Message) -> Result<(), Problem> {
    let retried = copy.resolves.as_mut().ok_or(QueueError::Resolved)?;
    retried.must_be_unresolved = true;
    Ok(())
}

/// Refuses a copy that its framework would fail without running it.
pub(super) fn check_deadline(copy: &Message, id: &str, calendar: Calendar) -> Result<(), Problem> {
    if is_past_deadline(copy.content(), calendar.unix_ms(calendar.now)) {
        let detail = format!("cannot send {id} again: {DEADLINE_ADVICE}");
        return Err(Problem::new(Code::NotKept, detail).with_field(DEADLINE_FIELD));
    }
    Ok(())
}

/// Builds a copy of a finished message from the record of its exit and its `resolution`, which were
/// read at the time `read_at`. Fails if history has not kept the body.
pub(super) fn copy_of(
    stored: StoredRecord,
    resolution: Option<FailureResolution>,
    read_at: Timestamp,
) -> Result<Message, Problem> {
    let job = stored.record.job;
    let is_unresolved = stored.record.is_failed_job() && resolution.is_none();
    let checked = checked_exit(&stored, read_at, true);
    let Some(exit) = stored.record.exit.filter(|exit| exit.keeps_body) else {
        let detail = format!(
            "the body of {} was not kept, because it was too large or part of a mass deletion",
            message_id(job)
        );
        return Err(Problem::new(Code::NotKept, detail));
    };
    let retried = RetriedJob {
        job,
        attempt: exit.attempts,
        exit: checked,
        must_be_unresolved: false,
    };
    let mut labels: BTreeMap<_, _> = exit.labels.iter().cloned().collect();
    labels.insert(RESENT_FROM.to_owned(), message_id(job));
    Ok(Message {
        body: [stored.body, stored.trailer].concat().into(),
        priority: exit.priority,
        delay_ms: 0,
        position: QueuePosition::Default,
        key: exit.key,
        labels: check_labels(labels).unwrap_or(exit.labels),
        dedup: None,
        imported: None,
        trailer_bytes: exit.trailer_bytes,
        keeps_key_order: false,
        is_copy: true,
        resolves: is_unresolved.then(|| Box::new(retried)),
        ttr: Some(exit.ttr).filter(|ttr| ttr.0 > 0),
    })
}
