//! Listing and showing messages, and the jobs of plain tubes.

use trellis_api::{
    Code, Problem, Request,
    fields::parse_id,
    messages::{Message, MessageState, Messages},
    routes,
    search::{MessageQuery, PAGE_SIZE_MAX},
};
use trellis_node::PinnedBody;
use trellis_queue::managed::MessageView;
use trellis_types::{Timestamp, TubeName};

use super::{
    render,
    scan::{READ_BYTES_MAX, Scan, listed_bytes, page_bytes_max, reserve_page, stored_bytes},
    search::EXAMINED_MAX,
};
use crate::{
    context::{Context, Reply},
    local::LocalQueues,
};

pub(crate) async fn list(
    cx: &Context<'_>,
    request: Request<routes::ListMessages>,
) -> Result<Reply<Messages>, Problem> {
    let state = request.query.state.unwrap_or(MessageState::Ready);
    list_page(cx.local, request.path, state, request.query).await
}

pub(crate) async fn dead_letters(
    cx: &Context<'_>,
    request: Request<routes::ListDeadLetters>,
) -> Result<Reply<Messages>, Problem> {
    list_page(cx.local, request.path, MessageState::Dead, request.query.0).await
}

async fn list_page(
    local: &LocalQueues,
    queue: TubeName,
    state: MessageState,
    query: MessageQuery,
) -> Result<Reply<Messages>, Problem> {
    let cursor = query.cursor.as_deref().map(str::parse).transpose()?;
    let (filter, limit) = (&query.filter, query.limit.unwrap_or(PAGE_SIZE_MAX));
    let mut scan = Scan::start(local, &queue, state).await?;
    scan.next = cursor.or(scan.next);
    scan.page_bytes_max = page_bytes_max(query.encoding);
    let mut messages = Vec::new();
    loop {
        let wanted = limit - messages.len();
        let page = scan
            .next_page(filter, (wanted, EXAMINED_MAX - scan.examined))
            .await?;
        let bytes = stored_bytes(&page);
        let permit = reserve_page(local, &queue, query.encoding, bytes).await?;
        let listed = render_listed(local, &queue, page, Some(state), scan.now)?;
        messages.extend(render::summarize(local, listed, filter, query.encoding).await?);
        // Only a filter on bodies leaves room after the first read.
        let has_room = messages.len() < limit
            && scan.examined < EXAMINED_MAX
            && scan.bytes < READ_BYTES_MAX
            && messages.iter().map(listed_bytes).sum::<usize>() < scan.page_bytes_max;
        if scan.next.is_none() || !has_room || !filter.needs_body() {
            let page = Messages {
                messages,
                next: scan.next.map(|next| next.to_string()),
                examined: scan.examined,
            };
            return Ok(Reply::from(page).with_permit(permit));
        }
    }
}

/// Renders messages without loading their bodies. If `state` is `Dead`, every message is shown as
/// dead, even one that is ready in the dead-letter queue.
pub(super) fn render_listed(
    local: &LocalQueues,
    queue: &TubeName,
    page: Vec<(MessageView, PinnedBody)>,
    state: Option<MessageState>,
    now: Timestamp,
) -> Result<Vec<(Message, PinnedBody)>, Problem> {
    let max_retries =
        local.read_local(|replica| replica.machine.settings(queue)?.0.policy.max_retries)?;
    let calendar = local.calendar(now)?;
    let messages = page.into_iter().map(|(view, body)| {
        let mut message = render::message(&view, max_retries, calendar);
        if state == Some(MessageState::Dead) {
            message.state = state;
        }
        (message, body)
    });
    Ok(messages.collect())
}

pub(crate) async fn show(
    cx: &Context<'_>,
    request: Request<routes::ShowMessage>,
) -> Result<Reply<Message>, Problem> {
    let Request {
        path: (queue, id),
        query,
        ..
    } = request;
    let job = parse_id("id", &id)?;
    let name = queue.clone();
    let result = cx.local.read_queue(&queue, move |replica| {
        let queue = replica.machine.queue(&name, replica.now)?;
        let message = replica
            .message(job)
            .filter(|message| message.belongs_to(&name));
        let body = message.as_ref().map(|message| replica.body(message));
        let max_retries = queue.managed.and_then(|managed| managed.policy.max_retries);
        Some((message.zip(body), max_retries, replica.calendar()))
    });
    let (found, max_retries, calendar) = result.await?;
    let missing = || {
        let detail = format!("message {id:?} does not exist in {queue}");
        Problem::new(Code::MessageNotFound, detail)
    };
    let (view, body) = found.ok_or_else(missing)?;
    let permit = cx
        .local
        .reserve_memory(queue.as_str(), view.body_bytes as usize)
        .await?;
    let mut message = render::message(&view, max_retries, calendar);
    if view.queue != queue {
        message.state = Some(MessageState::Dead);
    }
    let message = render::with_details(cx.local, message, body, query.encoding).await?;
    Ok(Reply::from(message).with_permit(permit))
}
