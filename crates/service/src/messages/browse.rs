//! Listing and showing messages, and the jobs of plain tubes.

use trellis_api::{
    Code, Problem, Request,
    fields::parse_id,
    messages::{Encoding, Message, MessageState, Messages},
    routes,
    search::{MessageQuery, PAGE_SIZE_MAX},
};
use trellis_node::PinnedBody;
use trellis_queue::managed::MessageView;
use trellis_types::{Timestamp, TubeName};

use super::{
    render::{self, read_content},
    search::{EXAMINED_MAX, SearchPage, SearchPosition, search},
};
use crate::{
    context::{Context, Reply},
    local::{LocalQueues, StateView},
};

/// Lists and searches omit bodies that are longer than this.
pub(crate) const SHORT_BODY_BYTES_MAX: u32 = 4 * 1_024;

pub(crate) async fn list(
    cx: &Context<'_>,
    request: Request<routes::ListMessages>,
) -> Result<Messages, Problem> {
    let state = request.query.state.unwrap_or(MessageState::Ready);
    list_page(cx.local, request.path, state, request.query).await
}

pub(crate) async fn dead_letters(
    cx: &Context<'_>,
    request: Request<routes::ListDeadLetters>,
) -> Result<Messages, Problem> {
    list_page(cx.local, request.path, MessageState::Dead, request.query.0).await
}

async fn list_page(
    local: &LocalQueues,
    queue: TubeName,
    state: MessageState,
    query: MessageQuery,
) -> Result<Messages, Problem> {
    let position = query
        .cursor
        .as_deref()
        .map(str::parse)
        .transpose()?
        .unwrap_or_default();
    let name = queue.clone();
    let result = local.read_queue(&name, move |replica| {
        let matches = |view: &MessageView| query.filter.matches(view, replica.now);
        let bounds = (query.limit.unwrap_or(PAGE_SIZE_MAX), EXAMINED_MAX);
        let found = search(replica, &queue, state, position, bounds, matches)?;
        Some(Page {
            encoding: query.encoding,
            ..Page::new(replica, &queue, found, state == MessageState::Dead)
        })
    });
    let result = result.await?;
    Ok(Messages {
        next: result.next.map(|next| next.to_string()),
        examined: result.examined,
        messages: result.render().await?,
    })
}

/// Messages whose bodies have not been loaded yet.
pub(crate) struct Page {
    messages: Vec<(MessageView, Option<PinnedBody>)>,
    next: Option<SearchPosition>,
    examined: usize,
    max_retries: Option<u32>,
    is_dead: bool,
    encoding: Encoding,
    now: Timestamp,
}

impl Page {
    /// With `is_dead`, the messages are shown as dead even if they are ready in the dead-letter
    /// queue.
    pub(crate) fn new(
        replica: &StateView<'_>,
        queue: &TubeName,
        found: SearchPage,
        is_dead: bool,
    ) -> Self {
        let view = replica.machine.queue(queue, replica.now);
        let messages = found.messages.into_iter().map(|message| {
            let is_short = message.body_bytes <= SHORT_BODY_BYTES_MAX;
            let body = is_short.then(|| replica.body(&message));
            (message, body)
        });
        Self {
            messages: messages.collect(),
            next: found.next,
            examined: found.examined,
            max_retries: view
                .and_then(|view| view.managed)
                .and_then(|managed| managed.policy.max_retries),
            is_dead,
            encoding: Encoding::Auto,
            now: replica.now,
        }
    }

    pub(crate) async fn render(self) -> Result<Vec<Message>, Problem> {
        let mut messages = Vec::with_capacity(self.messages.len());
        for (view, body) in self.messages {
            let mut message = render::message(&view, self.max_retries, self.now);
            if self.is_dead {
                message.state = Some(MessageState::Dead);
            }
            if let Some(body) = body {
                let (body, trailer) = read_content(body).await?;
                message.set_content(&body, &trailer, self.encoding);
            }
            messages.push(message);
        }
        Ok(messages)
    }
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
            .machine
            .message(job)
            .filter(|message| message.belongs_to(&name));
        let body = message.as_ref().map(|message| replica.body(message));
        let max_retries = queue.managed.and_then(|managed| managed.policy.max_retries);
        Some((message.zip(body), max_retries, replica.now))
    });
    let (found, max_retries, now) = result.await?;
    let missing = || {
        let detail = format!("message {id:?} does not exist in {queue}");
        Problem::new(Code::MessageNotFound, detail)
    };
    let (view, body) = found.ok_or_else(missing)?;
    let permit = cx
        .local
        .reserve_memory(queue.as_str(), view.body_bytes as usize)
        .await?;
    let mut message = render::message(&view, max_retries, now);
    if view.queue != queue {
        message.state = Some(MessageState::Dead);
    }
    let (body, trailer) = read_content(body).await?;
    message.set_content(&body, &trailer, query.encoding);
    Ok(Reply::from(message).with_permit(permit))
}
