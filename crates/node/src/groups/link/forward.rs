//! Forwards HTTP API requests and worker connections to the group that owns the resource. The receiving node
//! handles them itself: nothing is forwarded twice.

use std::{
    collections::HashMap,
    error::Error,
    future::ready,
    iter,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::{Code, ConnectError, Status, Streaming};
use trellis_queue::{GroupEntry, RoutingTable};
pub use trellis_rpc::pb::{
    GrantedLeases, HttpHeader, PassedAnswer, PassedCaller, PassedRequest, WorkerHears, WorkerSays,
};
use trellis_rpc::{
    Lane, MESSAGE_BYTES_MAX, PeerChannel, other_cluster, pb::link_client::LinkClient,
};
use trellis_types::{GroupId, NodeId};

use crate::{Members, membership::SharedState};

/// The timeout for the start of a response. It exceeds the longest wait that a request can ask for.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// The timeout for the rest of a response body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of body bytes in one gRPC message.
const CHUNK_BYTES: usize = 256 * 1024;

/// How long a node may take to accept a forwarded worker.
const WORKER_OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of frames buffered from a worker. It exceeds the number of batches that a worker can hold.
const FROM_WORKER_FRAMES: usize = 256;

/// The bytes of a worker's frames that may wait for its session: several times the results of all its batches.
const FROM_WORKER_BYTES: usize = 4 * 1024 * 1024;

/// The number of frames buffered for a worker. A frame can have megabytes, which no budget covers.
const TO_WORKER_FRAMES: usize = 1;

/// Handles the HTTP API traffic that nodes of other groups forward to this node.
pub trait PeerApi: Send + Sync + 'static {
    /// Handles a request. Dropping the future cancels it.
    fn answer(&self, request: PassedRequest) -> BoxFuture<'static, PassedAnswer>;

    /// Serves a worker until either direction of its stream closes.
    fn work(
        &self,
        caller: PassedCaller,
        from_worker: BoxStream<'static, WorkerSays>,
        to_worker: mpsc::Sender<WorkerHears>,
    ) -> BoxFuture<'static, ()>;
}

/// The sending and receiving halves of a worker's stream to another group.
pub type RemoteWorker = (mpsc::Sender<WorkerSays>, BoxStream<'static, WorkerHears>);

/// The reason why forwarding to another group failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// No node of the group is reachable and serving. The request was not executed.
    #[error("no node of that group responds")]
    Unreached,
    /// The group runs a version that does not accept forwarded requests. The request was not executed.
    #[error("the nodes of that group run an older version")]
    Older,
    /// The request may or may not have been executed.
    #[error("the outcome is unknown")]
    Unknown,
}

/// A node's state for sending and receiving forwarded requests.
#[derive(Default)]
pub(crate) struct Forwarding {
    api: OnceLock<Arc<dyn PeerApi>>,
    /// Connections to nodes of other groups, by address. They are separate from those that carry legs.
    channels: Mutex<HashMap<String, PeerChannel>>,
    /// Incremented when a node does not respond, so that the next request starts with another node.
    rotation: AtomicUsize,
}

/// A response from another group. A large body may still be in transit.
pub struct ForwardedResponse {
    head: PassedAnswer,
    rest: Streaming<PassedAnswer>,
}

impl Members {
    /// Returns this node's group and the routing table, or `None` while there is only one group.
    pub fn routing(&self) -> Option<(GroupId, Arc<RoutingTable>)> {
        self.0.core.get()?.routing()
    }

    /// Registers the API that handles requests forwarded by other groups.
    pub fn set_peer_api(&self, api: Arc<dyn PeerApi>) {
        // This is called only once, when the node starts.
        let _ = self.0.forwarding.api.set(api);
    }

    /// Forwards an HTTP API request to a node of another group.
    ///
    /// # Errors
    ///
    /// [`ForwardError`]
    pub async fn forward(
        &self,
        to: GroupId,
        request: PassedRequest,
    ) -> Result<ForwardedResponse, ForwardError> {
        let state = &self.0;
        let routing = self.routing().ok_or(ForwardError::Unreached)?;
        let group = routing.1.group(to).ok_or(ForwardError::Unreached)?;
        let rotation = &state.forwarding.rotation;
        let is_read_only = matches!(&*request.method, "GET" | "HEAD");
        let mut last = ForwardError::Unreached;
        for address in rotated_addresses(state.id(), group, rotation.load(Ordering::Relaxed)) {
            match send_request(state, &routing.1, address, request.clone()).await {
                Ok(passed) if !passed.head.away => return Ok(passed),
                Ok(_) => {}
                Err(status) if is_unsupported(&status) => last = ForwardError::Older,
                Err(status) if is_read_only || was_not_executed(&status) => {}
                Err(_) => {
                    rotation.fetch_add(1, Ordering::Relaxed);
                    return Err(ForwardError::Unknown);
                }
            }
            rotation.fetch_add(1, Ordering::Relaxed);
        }
        Err(last)
    }

    /// Opens a worker stream to a node of another group. A failed attempt has no effect.
    ///
    /// # Errors
    ///
    /// [`ForwardError`]
    pub async fn forward_worker(
        &self,
        group: GroupId,
        caller: PassedCaller,
    ) -> Result<RemoteWorker, ForwardError> {
        let state = &self.0;
        let routing = self.routing().ok_or(ForwardError::Unreached)?;
        let group = routing.1.group(group).ok_or(ForwardError::Unreached)?;
        let rotation = &state.forwarding.rotation;
        let mut last = ForwardError::Unreached;
        for address in rotated_addresses(state.id(), group, rotation.load(Ordering::Relaxed)) {
            let (from_worker, frames) = mpsc::channel(FROM_WORKER_FRAMES);
            let first = WorkerSays {
                caller: Some(caller.clone()),
                ..WorkerSays::default()
            };
            let frames = stream::iter([first]).chain(ReceiverStream::new(frames));
            let opened = async {
                let mut client = client(state, &routing.1, address)?;
                client.work(frames).await
            };
            match timeout(WORKER_OPEN_TIMEOUT, opened).await {
                Ok(Ok(to_worker)) => {
                    let to_worker = to_worker
                        .into_inner()
                        .take_while(|text| ready(text.is_ok()));
                    return Ok((
                        from_worker,
                        to_worker.filter_map(|text| ready(text.ok())).boxed(),
                    ));
                }
                Ok(Err(status)) if is_unsupported(&status) => last = ForwardError::Older,
                _ => {}
            }
            rotation.fetch_add(1, Ordering::Relaxed);
        }
        Err(last)
    }
}

/// Returns a group's addresses in the order in which to try them. Each node starts at a different one, which
/// spreads the load.
pub(super) fn rotated_addresses(
    me: NodeId,
    group: &GroupEntry,
    rotation: usize,
) -> impl Iterator<Item = &str> {
    let count = group.addresses.len();
    let own = usize::try_from(me.0 % 1_024).unwrap_or_default();
    let first = own.wrapping_add(rotation) % count.max(1);
    let addresses = group.addresses.iter().map(String::as_str);
    addresses.cycle().skip(first).take(count)
}

async fn send_request(
    state: &SharedState,
    table: &RoutingTable,
    address: &str,
    request: PassedRequest,
) -> Result<ForwardedResponse, Status> {
    let mut client = client(state, table, address)?;
    let response = async {
        let mut rest = client.pass(request).await?.into_inner();
        let head = rest.message().await?;
        let head = head.ok_or_else(|| Status::data_loss("the response has no header"))?;
        Ok(ForwardedResponse { head, rest })
    };
    let answered = timeout(RESPONSE_TIMEOUT, response).await;
    answered.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")))
}

pub(crate) fn client(
    state: &SharedState,
    table: &RoutingTable,
    address: &str,
) -> Result<LinkClient<PeerChannel>, Status> {
    let client = LinkClient::new(peer_channel(state, table, address)?);
    Ok(client
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX))
}

/// Returns the connection to a node of another group, creating it if necessary.
fn peer_channel(
    state: &SharedState,
    table: &RoutingTable,
    address: &str,
) -> Result<PeerChannel, Status> {
    let mut channels = state.forwarding.channels.lock();
    if let Some(known) = channels.get(address) {
        return Ok(known.clone());
    }
    let new = state
        .peers
        .channel(NodeId::default(), address, Lane::Clients)?;
    // Drop the connections to nodes that have left the routing table.
    let is_named = |address: &String| {
        let mut groups = table.groups.iter();
        groups.any(|group| group.addresses.contains(address))
    };
    channels.retain(|address, _| is_named(address));
    channels.insert(address.to_owned(), new.clone());
    Ok(new)
}

/// Whether the peer runs a version that supports groups but not forwarding.
fn is_unsupported(status: &Status) -> bool {
    status.code() == Code::Unimplemented || other_cluster(status).is_some()
}

/// Whether the request was never sent, or was refused before it had any effect.
fn was_not_executed(status: &Status) -> bool {
    let Some(source) = status.source() else {
        // `send_request` produces these two codes itself when no response arrives.
        return !matches!(status.code(), Code::DeadlineExceeded | Code::DataLoss);
    };
    let mut sources = iter::successors(Some(source), |source| Error::source(*source));
    sources.any(|source| source.is::<ConnectError>())
}

impl ForwardedResponse {
    /// Returns the response metadata. Use [`Self::body`] for the body.
    pub fn head(&self) -> &PassedAnswer {
        &self.head
    }

    /// Reads the whole body. Returns `None` if it does not arrive completely.
    pub async fn body(self) -> Option<Bytes> {
        let Self { head, mut rest } = self;
        let length = usize::try_from(head.length).ok()?;
        if head.body.len() >= length {
            return Some(head.body);
        }
        if length > MESSAGE_BYTES_MAX {
            return None;
        }
        let mut body = BytesMut::with_capacity(length);
        body.extend_from_slice(&head.body);
        let read_rest = async {
            while body.len() < length {
                body.extend_from_slice(&rest.message().await.ok()??.body);
            }
            Some(())
        };
        timeout(BODY_TIMEOUT, read_rest).await.ok()??;
        Some(body.freeze())
    }
}

/// Handles a request forwarded by a node of another group. Processing is cancelled if that node drops the
/// call.
pub(super) async fn serve_request(
    state: &SharedState,
    request: PassedRequest,
) -> Result<BoxStream<'static, Result<PassedAnswer, Status>>, Status> {
    let answer = api(state)?.answer(request).await;
    let routing = state.core.get().and_then(|core| core.routing());
    let version = routing.map_or(0, |(_, table)| table.version);
    let chunks = chunks(PassedAnswer { version, ..answer });
    Ok(stream::iter(chunks.map(Ok)).boxed())
}

/// Returns the API for forwarded requests. A node without a quorum refuses immediately, because it cannot
/// learn what the rest of its group commits.
fn api(state: &SharedState) -> Result<&Arc<dyn PeerApi>, Status> {
    let core = state.core.get();
    let is_open = core.is_some_and(|core| core.origin().is_some());
    let api = state.forwarding.api.get().filter(|_| is_open);
    api.ok_or_else(|| Status::unavailable("this node is not serving requests"))
}

/// Serves a worker that is connected to a node of another group.
pub(super) async fn serve_worker(
    state: &SharedState,
    mut from_worker: Streaming<WorkerSays>,
) -> Result<BoxStream<'static, Result<WorkerHears, Status>>, Status> {
    let api = api(state)?;
    if *state.draining.borrow() {
        return Err(Status::unavailable("this node is draining"));
    }
    let first = timeout(WORKER_OPEN_TIMEOUT, from_worker.message()).await;
    let first = first
        .map_err(|_| Status::deadline_exceeded("the worker stream did not identify its caller"))?;
    let caller = first?.and_then(|first| first.caller);
    let caller = caller
        .ok_or_else(|| Status::invalid_argument("the worker stream did not identify its caller"))?;
    let from_worker = read_ahead(from_worker);
    let (sender, to_worker) = mpsc::channel(TO_WORKER_FRAMES);
    tokio::spawn(api.work(caller, from_worker, sender));
    Ok(ReceiverStream::new(to_worker).map(Ok).boxed())
}

/// Reads a worker's frames as they arrive, because unread ones would use up the window of the shared connection. The
/// stream ends if too many wait.
fn read_ahead(mut frames: Streaming<WorkerSays>) -> BoxStream<'static, WorkerSays> {
    let (sender, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let budget = Arc::new(Semaphore::new(FROM_WORKER_BYTES));
        while let Some(Ok(Some(frame))) = tokio::select! {
            frame = frames.message() => Some(frame),
            () = sender.closed() => None,
        } {
            let bytes = (frame.text.len() + size_of::<WorkerSays>()).min(FROM_WORKER_BYTES);
            let Ok(permit) = Arc::clone(&budget).try_acquire_many_owned(bytes as u32) else {
                return;
            };
            // If the session has ended, so does the loop.
            let _ = sender.send((frame, permit));
        }
    });
    UnboundedReceiverStream::new(receiver)
        .map(|(frame, _permit)| frame)
        .boxed()
}

fn chunks(mut answer: PassedAnswer) -> impl Iterator<Item = PassedAnswer> {
    answer.length = answer.body.len() as u64;
    let mut rest = answer.body.split_off(answer.body.len().min(CHUNK_BYTES));
    let more = iter::from_fn(move || {
        let body = rest.split_to(rest.len().min(CHUNK_BYTES));
        (!body.is_empty()).then(|| PassedAnswer {
            body,
            ..PassedAnswer::default()
        })
    });
    iter::once(answer).chain(more)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_responses_are_split_into_chunks() {
        for length in [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES] {
            let body: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let answer = PassedAnswer {
                status: 200,
                body: body.clone().into(),
                ..PassedAnswer::default()
            };
            let chunks: Vec<_> = chunks(answer).collect();
            assert_eq!(chunks.len(), length.div_ceil(CHUNK_BYTES).max(1));
            assert_eq!((chunks[0].status, chunks[0].length), (200, length as u64));
            let whole: Vec<u8> = chunks
                .iter()
                .flat_map(|chunk| chunk.body.to_vec())
                .collect();
            assert!(whole == body, "{length}");
        }
    }

    /// Treating such a request as not executed would repeat it on another node.
    #[test]
    fn a_request_without_a_response_may_have_been_executed() {
        assert!(!was_not_executed(&Status::deadline_exceeded("no answer")));
        assert!(!was_not_executed(&Status::data_loss("no beginning")));
        assert!(was_not_executed(&Status::unavailable(
            "it serves nobody now"
        )));
    }

    #[test]
    fn an_unresponsive_node_is_tried_last_next_time() {
        let group = GroupEntry {
            addresses: ["a", "b", "c"].map(str::to_owned).to_vec(),
            ..GroupEntry::default()
        };
        let order =
            |node, rotation| rotated_addresses(NodeId(node), &group, rotation).collect::<String>();
        assert_eq!(
            [order(0, 0), order(0, 1), order(1, 0), order(2, usize::MAX)],
            ["abc", "bca", "bca", "bca"]
        );
        assert_eq!(
            rotated_addresses(NodeId(1), &GroupEntry::default(), 0).count(),
            0
        );
    }
}
