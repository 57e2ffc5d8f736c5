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
use trellis_queue::managed::{FailureResolution, Message, QueuePosition, SendCommand};
use trellis_types::TubeName;

use super::{
    render::coverage,
    report::amended_exit,
    timeline::{never_assigned, was_assigned},
};
use crate::{
    context::Context,
    failed_jobs::resolve::resolve_id,
    idempotency::request_id,
    local::StateView,
    messages::send::{check_labels, submit},
};

pub(crate) async fn resend(
    cx: &Context<'_>,
    request: Request<routes::ResendMessage>,
) -> Result<SentMessages, Problem> {
    let (queue, id) = request.path;
    let job = parse_id("id", &id)?;
    let id = message_id(job);
    let idempotency_key = request_id(cx, "resend", id.as_bytes())?;
    let name = queue.clone();
    let read_state = move |replica: &StateView<'_>| {
        let (machine, id) = (replica.machine, message_id(job));
        if machine.queue(&name, replica.now).is_none() {
            return Err(Problem::no_queue(name.as_str()));
        }
        if !was_assigned(machine, job) {
            return Err(never_assigned(&id));
        }
        let live_in = machine.message(job).map(|message| message.queue);
        let coverage = coverage(&name, machine.history(&name), replica.calendar());
        Ok((machine.history_segments(&name), coverage.summary, live_in))
    };
    let read = move |state: Result<(Vec<_>, String, Option<TubeName>), Problem>,
                     reader: &MessageHistory| match state {
        Ok((segments, coverage, live_in)) => Ok(Ok((
            amended_exit(reader, &segments, job)?,
            coverage,
            live_in,
        ))),
        Err(problem) => Ok(Err(problem)),
    };
    let (stored, coverage, live_in) = cx.local.read_history(read_state, read).await??;
    let is_known_to_caller = |current: TubeName| {
        stored.is_some()
            || cx
                .caller
                .may(Permission::Queue(Access::Read, current.as_str()))
    };
    if live_in.is_some_and(is_known_to_caller) {
        let detail = format!("{id} has not finished; see `trellis queues show {id}`");
        return Err(Problem::new(Code::NotKept, detail));
    }
    let Some((stored, resolution)) = stored else {
        let detail = format!("{id} is not in the history of {queue}: {coverage}");
        return Err(Problem::new(Code::NotKept, detail));
    };
    let is_unresolved = stored.record.is_failed_job() && resolution.is_none();
    let calendar = cx.local.read_local(|replica| replica.calendar())?;
    let must_fail = is_past_deadline(&stored.body, calendar.unix_ms(calendar.now));
    let message = copy_of(stored).ok_or_else(|| body_not_kept(&id))?;
    let send = SendCommand {
        tube: queue.clone(),
        idempotency_key,
        messages: vec![message],
    };
    // A repeated request must return the copy that it has sent before the deadline.
    let is_repeated = |replica: &StateView<'_>| replica.machine.is_repeated_send(&send);
    if must_fail && !cx.local.read_local(is_repeated)? {
        let detail = format!("cannot send {id} again: {DEADLINE_ADVICE}");
        return Err(Problem::new(Code::NotKept, detail).with_field(DEADLINE_FIELD));
    }
    let sent = submit(cx.local, send).await?;
    if is_unresolved {
        // The copy exists, so the request has succeeded even if the original cannot be resolved
        // now. The leader's background check (`failed_jobs::review`) then resolves it later.
        drop(resolve_id(cx.local, &queue, job, FailureResolution::Resent).await);
    }
    Ok(sent)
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
