//! Scans a queue's messages and their bodies. Lists, searches, counts and selections all use this.

use std::{io, sync::Arc};

use trellis_api::{
    Problem, job,
    messages::{Encoding, Message, MessageState},
    search::Filter,
};
use trellis_node::PinnedBody;
use trellis_queue::managed::MessageView;
use trellis_types::{Timestamp, TubeName};

use super::search::{SearchPage, SearchPosition, is_left_to_source, search};
use crate::{
    budget::{PAGE_BYTES, Permit},
    history::cache::KnownNames,
    local::LocalQueues,
};

/// The maximum number of message bodies that a scan pins (protects from deletion) in one read of
/// the state machine.
pub(crate) const BODIES_PER_READ: usize = 256;
/// The limit on the bytes of bodies that one request reads. Each body counts as its size plus
/// [`SEEK_COST_BYTES`].
pub(crate) const READ_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The overhead of one disk read, expressed in bytes so that it can count toward a scan's byte
/// limit.
pub(crate) const SEEK_COST_BYTES: usize = 4 * 1024;

/// A pass over the messages of a queue that are in one state.
pub(crate) struct Scan<'a> {
    local: &'a LocalQueues,
    queue: &'a TubeName,
    state: MessageState,
    /// The cluster time of the latest read.
    pub(crate) now: Timestamp,
    /// The position of the next page, or `None` if the scan is complete.
    pub(crate) next: Option<SearchPosition>,
    pub(crate) examined: usize,
    /// The total [`read_cost`] of the bodies returned so far.
    pub(crate) bytes: usize,
    /// A page ends with the body that brings it to this size.
    pub(crate) page_bytes_max: usize,
}

impl<'a> Scan<'a> {
    /// Catches up with the leader. Fails if the queue or tube does not exist.
    pub(crate) async fn start(
        local: &'a LocalQueues,
        queue: &'a TubeName,
        state: MessageState,
    ) -> Result<Self, Problem> {
        Ok(Self {
            now: local.read_queue(queue, |replica| Some(replica.now)).await?,
            local,
            queue,
            state,
            next: Some(SearchPosition::default()),
            examined: 0,
            bytes: 0,
            page_bytes_max: READ_BYTES_MAX,
        })
    }

    /// Returns the next messages that match `filter`, ignoring its conditions on the body. `bounds`
    /// has the maximum number of messages to return, and the maximum number to examine.
    pub(crate) async fn next_page(
        &mut self,
        filter: &Filter,
        bounds: (usize, usize),
    ) -> Result<Vec<(MessageView, PinnedBody)>, Problem> {
        let Some(position) = self.next else {
            return Ok(Vec::new());
        };
        let (queue, state, filter) = (self.queue.clone(), self.state, filter.clone());
        let bytes_max = self.page_bytes_max;
        let read = self.local.read_page_after(self.now, move |replica| {
            let matches = |view: &MessageView| {
                filter.matches(view, replica.now)
                    && !is_left_to_source(replica, &queue, &filter, view)
            };
            let found = within_read_limit(bounds, bytes_max, |bounds| {
                let keys = filter.key.as_deref().into();
                search(replica, &queue, state, keys, position, bounds, matches)
            })?;
            Some((
                replica.with_bodies(found.messages),
                found.next,
                found.examined,
                replica.now,
            ))
        });
        let (messages, next, examined, now) = read
            .await?
            .ok_or_else(|| Problem::no_queue(self.queue.as_str()))?;
        (self.next, self.now) = (next, now);
        self.examined += examined;
        self.bytes += read_cost(&messages);
        Ok(messages)
    }
}

/// Returns the cost of reading these bodies, in bytes that count toward [`READ_BYTES_MAX`].
pub(crate) fn read_cost<T>(items: &[(T, PinnedBody)]) -> usize {
    stored_bytes(items) + items.len() * SEEK_COST_BYTES
}

/// Returns the size of the bodies at which a page of a list or search ends. A page in base64 has
/// whole bodies, so it must end much earlier than one that omits the long ones.
pub(crate) fn page_bytes_max(encoding: Encoding) -> usize {
    match encoding {
        Encoding::Auto => READ_BYTES_MAX,
        Encoding::Base64 => PAGE_BYTES,
    }
}

/// Returns what a listed message counts toward [`page_bytes_max`].
pub(crate) fn listed_bytes(message: &Message) -> usize {
    let attributes = message.attributes.values();
    let attribute_bytes: usize = attributes.map(|attribute| attribute.value.len()).sum();
    message.body_base64.as_ref().map_or(0, String::len) + attribute_bytes
}

/// Returns the total size of these bodies.
pub(crate) fn stored_bytes<T>(items: &[(T, PinnedBody)]) -> usize {
    let bodies = items.iter().map(|(_, body)| body);
    bodies.map(|body| body.stored_bytes() as usize).sum()
}

/// Reserves memory for a page with `bytes` of bodies, if it will have them whole.
pub(crate) async fn reserve_page(
    local: &LocalQueues,
    queue: &TubeName,
    encoding: Encoding,
    bytes: usize,
) -> Result<Permit, Problem> {
    match encoding {
        Encoding::Auto => Ok(Permit::default()),
        Encoding::Base64 => local.reserve_list_memory(queue.as_str(), bytes).await,
    }
}

/// Calls `find` for a page whose bodies will be loaded. If they exceed `bytes_max`, repeats the
/// search with a lower limit, so that the page ends with the body that has exceeded it.
pub(crate) fn within_read_limit(
    (limit, examined_max): (usize, usize),
    bytes_max: usize,
    find: impl Fn((usize, usize)) -> Option<SearchPage>,
) -> Option<SearchPage> {
    let page = find((limit, examined_max))?;
    let mut bytes = 0;
    for (index, view) in page.messages.iter().enumerate() {
        if bytes >= bytes_max {
            return find((index, examined_max));
        }
        bytes += view.body_bytes as usize;
    }
    Some(page)
}

/// Returns a size such that the bodies up to it fit into [`READ_BYTES_MAX`] together. This limits
/// the reads for a list that has no cursor, and so cannot end early.
pub(crate) fn loaded_bytes_max<T>(items: &[(T, PinnedBody)]) -> usize {
    let mut sizes: Vec<_> = items
        .iter()
        .map(|(_, body)| body.bytes() as usize)
        .collect();
    sizes.sort_unstable();
    let mut total = 0;
    for size in sizes {
        total += size;
        if total > READ_BYTES_MAX {
            return size - 1;
        }
    }
    usize::MAX
}

/// A loaded body, and the SQS metadata that is stored after it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Content<'a> {
    pub(crate) body: &'a [u8],
    pub(crate) trailer: &'a [u8],
}

/// Loads one body at a time on a blocking thread, and collects what `examine` returns for it. A
/// body larger than `bytes_max` is not loaded, and `examine` receives `None` for it.
pub(crate) async fn examine_bodies<T: Send + 'static, R: Send + 'static>(
    local: &LocalQueues,
    items: Vec<(T, PinnedBody)>,
    bytes_max: usize,
    examine: impl Fn(T, Option<Content<'_>>) -> Option<R> + Send + 'static,
) -> Result<Vec<R>, Problem> {
    if items.is_empty() {
        return Ok(Vec::new());
    }
    local
        .read_slot()
        .await?
        .run(move |slot| {
            let mut results = Vec::new();
            for (item, body) in items {
                let length = body.bytes() as usize;
                if length > bytes_max {
                    results.extend(examine(item, None));
                    continue;
                }
                slot.take_turn()?;
                let _memory = slot.reserve_memory(body.stored_bytes())?;
                let stored = body.without_trailer(0).read()?;
                let (body, trailer) = stored.split_at(length.min(stored.len()));
                results.extend(examine(item, Some(Content { body, trailer })));
            }
            io::Result::Ok(results)
        })
        .await
}

/// Pairs each message with its job name. A body is read only if the name is not cached in `known`.
pub(crate) async fn with_names(
    local: &LocalQueues,
    messages: Vec<(MessageView, PinnedBody)>,
    known: &mut KnownNames,
) -> Result<Vec<(MessageView, Arc<str>)>, Problem> {
    let (mut named, mut unknown) = (Vec::new(), Vec::new());
    for (index, (view, body)) in messages.into_iter().enumerate() {
        let name = known.get(view.job);
        unknown.extend(name.is_none().then_some((index, body)));
        named.push((view, name.unwrap_or_default()));
    }
    let names = examine_bodies(local, unknown, usize::MAX, |index, content| {
        Some((index, job::name_of(content.unwrap_or_default().body)))
    });
    for (index, name) in names.await? {
        let (view, slot) = &mut named[index];
        *slot = known.insert(view.job, name.as_deref().unwrap_or(job::NO_NAME));
    }
    Ok(named)
}
