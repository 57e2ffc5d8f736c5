//! Converts stored messages to API messages.

use bytes::Bytes;
use trellis_api::{
    Problem,
    fields::{LeaseId, message_id},
    job,
    messages::{Died, Encoding, Holder, Message},
    search::Filter,
};
use trellis_node::{Node, PinnedBody, load_body};
use trellis_queue::managed::{MessageView, Phase};
use trellis_types::{SessionId, Timestamp};

use crate::calendar::Calendar;

/// The most bodies that one read of the state machine pins in order to examine them.
pub(crate) const BODIES_PER_READ: usize = 256;
/// A request that examines bodies ends once their [`read_cost`] reaches this.
pub(crate) const READ_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The fixed cost of one disk read.
pub(crate) const SEEK_COST_BYTES: usize = 4 * 1024;

pub(crate) fn read_cost(message: &MessageView) -> usize {
    message.body_bytes as usize + SEEK_COST_BYTES
}

/// Returns the name in a body. A body that is too large to have one is not read.
pub(crate) async fn read_name(body: PinnedBody) -> Result<Option<String>, Problem> {
    if body.bytes() as usize > job::BODY_BYTES_MAX {
        return Ok(None);
    }
    Ok(job::name_of(&read_content(body).await?.0))
}

/// Returns whether a body meets a selection's conditions on it.
pub(crate) async fn body_matches(body: PinnedBody, filter: &Filter) -> Result<bool, Problem> {
    if filter.text.is_none() && body.bytes() as usize > job::BODY_BYTES_MAX {
        return Ok(filter.matches_body_exactly(&[]));
    }
    Ok(filter.matches_body_exactly(&read_content(body).await?.0))
}

/// Returns how many bodies of the largest size one read may pin, to search them for a text.
pub(crate) fn searched_bodies_max(node: &Node) -> usize {
    let body_bytes_max = node.data_plane().settings().body_bytes_max as usize;
    (READ_BYTES_MAX / body_bytes_max.max(1)).clamp(1, BODIES_PER_READ)
}

/// Adds what a list shows of the body. Returns `None` if the body does not match `filter`.
pub(crate) async fn summarize(
    mut message: Message,
    body: PinnedBody,
    filter: &Filter,
    encoding: Encoding,
) -> Result<Option<Message>, Problem> {
    if filter.text.is_none() && body.bytes() as usize > job::BODY_BYTES_MAX {
        // An empty body has no name either.
        return Ok(filter.matches_body(&[]).then_some(message));
    }
    let (body, trailer) = read_content(body).await?;
    if !filter.matches_body(&body) {
        return Ok(None);
    }
    message.set_summary(&body, &trailer, encoding);
    Ok(Some(message))
}

/// Renders a message without its body.
pub(crate) fn message(view: &MessageView, max_retries: Option<u32>, now: Timestamp) -> Message {
    let calendar = Calendar::at(now);
    let remaining_ms = view.until.map(|until| until.ms_since(now));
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
pub(crate) fn delivery(view: &MessageView, max_retries: Option<u32>, now: Timestamp) -> Message {
    Message {
        lease_id: Some(lease_id(view).to_string()),
        state: None,
        held_by: None,
        held_since: None,
        worker: None,
        ..message(view, max_retries, now)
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
    load_body(body).await.map_err(|_| Problem::unexpected())
}

/// As [`read_body`], but returns the body and its trailer (the SQS metadata) separately.
pub(crate) async fn read_content(body: PinnedBody) -> Result<(Bytes, Bytes), Problem> {
    let length = body.bytes() as usize;
    let mut stored = read_body(body.without_trailer(0)).await?;
    let trailer = stored.split_off(length.min(stored.len()));
    Ok((stored, trailer))
}
