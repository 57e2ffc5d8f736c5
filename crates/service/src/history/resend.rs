//! Sending a finished message again.

use std::collections::BTreeMap;

use trellis_api::{
    Code, Problem, Request,
    failed_jobs::{DEADLINE_ADVICE, DEADLINE_FIELD},
    fields::{message_id, parse_id},
    history::RESENT_FROM,
    job::is_past_deadline,
    permissions::Permission,
    routes,
    send::SentMessages,
    tokens::Access,
};
use trellis_node::{MessageHistory, StoredRecord};
use trellis_queue::managed::{
    FailureResolution, HistorySegment, IdempotencyKey, Message, QueuePosition, SendCommand,
};
use trellis_types::{JobId, TubeName};

use super::{
    render::coverage,
    report::amended_exit,
    timeline::{never_assigned, was_assigned},
};
use crate::{
    context::Context,
    failed_jobs::resolve::resolve_id,
    idempotency::request_id,
    local::{LocalQueues, StateView},
    messages::send::{check_labels, submit},
};

/// The namespace of the idempotency keys of resends.
pub(super) const KEY_KIND: &str = "resend";
/// A read of history stops once it has this many bytes of bodies.
const READ_BYTES_MAX: usize = 2 * 1024 * 1024;

/// A finished message, and the idempotency key of its copy.
#[derive(Clone, Copy)]
pub(super) struct Original {
    pub(super) job: JobId,
    pub(super) idempotency_key: Option<IdempotencyKey>,
}

/// A copy that is ready to be sent.
pub(super) struct PreparedCopy {
    /// It has one message.
    pub(super) send: SendCommand,
    /// The original, if it is an unresolved failed job.
    pub(super) failed_job: Option<JobId>,
}

pub(crate) async fn resend(
    cx: &Context<'_>,
    request: Request<routes::ResendMessage>,
) -> Result<SentMessages, Problem> {
    let (queue, id) = request.path;
    let job = parse_id("id", &id)?;
    let original = Original {
        job,
        idempotency_key: request_id(cx, KEY_KIND, message_id(job).as_bytes())?,
    };
    let mut copies = prepare_copies(cx, &queue, &[original]).await?;
    let copy = copies.pop().ok_or_else(Problem::unexpected)??;
    let sent = submit(cx.local, copy.send).await?;
    if let Some(job) = copy.failed_job {
        mark_resent(cx.local, &queue, job).await;
    }
    Ok(sent)
}

/// Resolves a failed job whose copy exists. The request has succeeded even if that fails, because
/// the leader's background check (`failed_jobs::review`) then resolves the job later.
pub(super) async fn mark_resent(local: &LocalQueues, queue: &TubeName, job: JobId) {
    drop(resolve_id(local, queue, job, FailureResolution::Resent).await);
}

/// What the state and history have about a message.
struct Found {
    was_assigned: bool,
    live_in: Option<TubeName>,
    exit: Option<(StoredRecord, Option<FailureResolution>)>,
}

/// Returns the copy of each message, or the reason why it has none. If the bodies are large, this
/// covers only the first messages, but at least one.
pub(super) async fn prepare_copies(
    cx: &Context<'_>,
    queue: &TubeName,
    originals: &[Original],
) -> Result<Vec<Result<PreparedCopy, Problem>>, Problem> {
    let name = queue.clone();
    let jobs: Vec<_> = originals.iter().map(|original| original.job).collect();
    let read_state = move |replica: &StateView<'_>| {
        let machine = replica.machine;
        machine.queue(&name, replica.now)?;
        let look_up = |job| {
            let found = Found {
                was_assigned: was_assigned(machine, job),
                live_in: machine.message(job).map(|message| message.queue),
                exit: None,
            };
            (job, found)
        };
        let coverage = coverage(&name, machine.history(&name), replica.calendar());
        let jobs = jobs.into_iter().map(look_up).collect();
        Some((machine.history_segments(&name), coverage.summary, jobs))
    };
    type State = (Vec<(u64, HistorySegment)>, String, Vec<(JobId, Found)>);
    let read = |state: Option<State>, reader: &MessageHistory| {
        let Some((segments, coverage, jobs)) = state else {
            return Ok(None);
        };
        let mut all = Vec::new();
        let mut bytes = 0;
        for (job, found) in jobs {
            let exit = amended_exit(reader, &segments, job)?;
            if let Some((stored, _)) = &exit {
                bytes += stored.body.len() + stored.trailer.len();
            }
            all.push(Found { exit, ..found });
            if bytes >= READ_BYTES_MAX {
                break;
            }
        }
        Ok(Some((all, coverage)))
    };
    let found = cx.local.read_history(read_state, read).await?;
    let (all, coverage) = found.ok_or_else(|| Problem::no_queue(queue.as_str()))?;
    let copies = originals.iter().zip(all);
    Ok(copies
        .map(|(original, found)| prepare_copy(cx, queue, *original, found, &coverage))
        .collect())
}

fn prepare_copy(
    cx: &Context<'_>,
    queue: &TubeName,
    original: Original,
    found: Found,
    coverage: &str,
) -> Result<PreparedCopy, Problem> {
    let id = message_id(original.job);
    if !found.was_assigned {
        return Err(never_assigned(&id));
    }
    let is_known_to_caller = |current: &TubeName| {
        found.exit.is_some()
            || cx
                .caller
                .may(Permission::Queue(Access::Read, current.as_str()))
    };
    if found.live_in.as_ref().is_some_and(is_known_to_caller) {
        let detail = format!("{id} has not finished; see `trellis queues show {id}`");
        return Err(Problem::new(Code::NotKept, detail));
    }
    let Some((stored, resolution)) = found.exit else {
        let detail = format!("{id} is not in the history of {queue}: {coverage}");
        return Err(Problem::new(Code::NotKept, detail));
    };
    let is_unresolved = stored.record.is_failed_job() && resolution.is_none();
    let calendar = cx.local.read_local(|replica| replica.calendar())?;
    let must_fail = is_past_deadline(&stored.body, calendar.unix_ms(calendar.now));
    let message = copy_of(stored).ok_or_else(|| body_not_kept(&id))?;
    let send = SendCommand {
        tube: queue.clone(),
        idempotency_key: original.idempotency_key,
        messages: vec![message],
    };
    // A repeated request must return the copy that it has sent before the deadline.
    let is_repeated = |replica: &StateView<'_>| replica.machine.is_repeated_send(&send);
    if must_fail && !cx.local.read_local(is_repeated)? {
        let detail = format!("cannot send {id} again: {DEADLINE_ADVICE}");
        return Err(Problem::new(Code::NotKept, detail).with_field(DEADLINE_FIELD));
    }
    Ok(PreparedCopy {
        send,
        failed_job: is_unresolved.then_some(original.job),
    })
}

pub(super) fn body_not_kept(id: &str) -> Problem {
    let detail = format!(
        "the body of {id} was not kept, because it was too large or part of a mass deletion"
    );
    Problem::new(Code::NotKept, detail)
}

/// Builds a copy of a finished message from the history record that was written when it left its
/// queue. Returns `None` if history has not kept the body.
pub(crate) fn copy_of(stored: StoredRecord) -> Option<Message> {
    let exit = stored.record.exit.filter(|exit| exit.keeps_body)?;
    let mut labels: BTreeMap<_, _> = exit.labels.iter().cloned().collect();
    labels.insert(RESENT_FROM.to_owned(), message_id(stored.record.job));
    Some(Message {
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
        ttr: Some(exit.ttr).filter(|ttr| ttr.0 > 0),
    })
}
