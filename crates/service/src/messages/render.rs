//! Converts stored messages to API messages.

use bytes::Bytes;
use trellis_api::{
    Code, Problem,
    fields::{LeaseId, message_id},
    messages::{Died, Encoding, Holder, Message},
    search::Filter,
};
use trellis_node::{PinnedBody, load_body};
use trellis_queue::managed::{MessageView, Phase};
use trellis_types::SessionId;

use super::scan::examine_bodies;
use crate::{calendar::Calendar, local::LocalQueues};

/// Adds a summary of its body to each message, for display in a list. Omits the messages whose
/// bodies do not match `filter`.
pub(crate) async fn summarize(
    local: &LocalQueues,
    messages: Vec<(Message, PinnedBody)>,
    filter: &Filter,
    encoding: Encoding,
) -> Result<Vec<Message>, Problem> {
    let filter = filter.clone();
    examine_bodies(local, messages, usize::MAX, move |mut message, content| {
        let content = content.filter(|content| filter.matches_body(content.body))?;
        message.set_summary(content.body, content.trailer, encoding);
        Some(message)
    })
    .await
}

/// Adds the whole body, the job's name and its arguments to `message`. The caller must have
/// reserved memory for the body.
pub(crate) async fn with_details(
    local: &LocalQueues,
    mut message: Message,
    body: PinnedBody,
    encoding: Encoding,
) -> Result<Message, Problem> {
    let (body, trailer) = read_content(body).await?;
    local
        .read_slot()
        .await?
        .run(move |_slot| {
            message.set_details(&body, &trailer, encoding);
            Ok(message)
        })
        .await
}

/// Renders a message without its body.
pub(crate) fn message(view: &MessageView, max_retries: Option<u32>, calendar: Calendar) -> Message {
    let remaining_ms = view.until.map(|until| until.ms_since(calendar.now));
    let is_in_flight = view.phase == Phase::InFlight;
    Message {
        id: message_id(view.job),
        state: Some(view.phase.into()),
        body_bytes: view.body_bytes - view.trailer_bytes,
        attempt: view.attempt,
        failures: view.failures,
        failures_left: max_retries.map(|max| max.saturating_sub(view.failures)),
        error: view.error.clone(),
        priority: view.priority.0,
        sent_at: calendar.format(view.created),
        ready_in_ms: remaining_ms.filter(|_| !is_in_flight),
        lease_ends_in_ms: remaining_ms.filter(|_| is_in_flight),
        orphaned: view.holder == Some(trellis_types::SessionId::ORPHAN),
        key: view.key.clone(),
        labels: view.labels.iter().cloned().collect(),
        died: view.dead_letter.as_ref().map(|dead_letter| Died {
            queue: dead_letter.queue.to_string(),
            reason: dead_letter.reason.into(),
            at: calendar.format(dead_letter.at),
            failures: dead_letter.failures,
        }),
        held_by: view
            .holder
            .filter(|holder| holder.incarnation != SessionId::default().incarnation)
            .map(|holder| Holder {
                node: holder.incarnation.node.to_string(),
                connection: holder.connection.0,
            }),
        held_since: view.reserved_at.map(|since| calendar.format(since)),
        worker: view.worker.as_deref().map(Into::into),
        ..Message::default()
    }
}

/// As [`message`], for the worker that receives it.
pub(crate) fn delivery(
    view: &MessageView,
    max_retries: Option<u32>,
    calendar: Calendar,
) -> Message {
    Message {
        lease_id: Some(lease_id(view).to_string()),
        state: None,
        held_by: None,
        held_since: None,
        worker: None,
        ..message(view, max_retries, calendar)
    }
}

/// Identifies the latest delivery of a message.
pub(crate) fn lease_id(view: &MessageView) -> LeaseId {
    LeaseId {
        job: view.job,
        attempt: view.attempt,
    }
}

/// Returns a body, reading it from disk if necessary.
pub async fn read_body(body: PinnedBody) -> Result<Bytes, Problem> {
    load_body(body).await.map_err(|error| {
        Problem::new(
            Code::InternalError,
            format!("cannot read the message's body: {error}"),
        )
    })
}

/// As [`read_body`], but returns the body and its trailer (the SQS metadata) separately.
pub(crate) async fn read_content(body: PinnedBody) -> Result<(Bytes, Bytes), Problem> {
    let length = body.bytes() as usize;
    let mut stored = read_body(body.without_trailer(0)).await?;
    let trailer = stored.split_off(length.min(stored.len()));
    Ok((stored, trailer))
}
