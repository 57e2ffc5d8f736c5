//! Forwards HTTP API requests and worker connections to the group that owns the resource. The
//! receiving node handles them itself, so nothing is forwarded twice. See ADR 0014.

use std::{error::Error, future::ready, iter, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::{
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::{Code, ConnectError, Status, Streaming};
use trellis_consensus::time;
use trellis_rpc::{
    GRPC_MESSAGE_BYTES_MAX,
    pb::{ForwardedCaller, ForwardedChunk, ForwardedRequest, WorkerDownstream, WorkerUpstream},
    responder_cluster,
};
use trellis_types::{GroupId, limits};

use crate::groups::{Groups, PeerApi};

/// The timeout for the start of a response. It exceeds the longest wait that a request can ask for.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// A node that takes this long to fail has probably waited for a majority, which the other nodes
/// may have. The code of the error would depend on the client's protocol.
const SLOW_FAILURE: Duration = Duration::from_secs(1);

/// The timeout for the rest of a response body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of body bytes in one gRPC message.
const CHUNK_BYTES: usize = 256 * 1024;

/// How long a node may take to accept a forwarded worker.
const WORKER_OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of frames that are buffered from a worker. It exceeds the number of batches that a
/// worker can have reserved.
const FROM_WORKER_FRAMES: usize = 256;

/// The maximum size of a worker's frames that wait for its session. This is several times the size
/// of the results of all its batches.
const FROM_WORKER_BYTES: usize = 4 * 1024 * 1024;

/// The number of frames that are buffered for a worker. It is low because a frame can be megabytes
/// in size and no memory budget covers it.
const TO_WORKER_FRAMES: usize = 1;

/// The sending and receiving halves of a worker's stream to another group.
pub type RemoteWorker = (
    mpsc::Sender<WorkerUpstream>,
    BoxStream<'static, WorkerDownstream>,
);

/// The reason why forwarding to another group failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// No node of the group is reachable and serving. The request was not executed.
    #[error("no node of that shard responds")]
    Unreachable,
    /// The group runs a version that does not accept forwarded requests. The request was not
    /// executed.
    #[error("the nodes of that shard run an older version")]
    Unsupported,
    /// The nodes that responded had no memory for the body. The request was not executed.
    #[error("the nodes of that shard are short of memory")]
    NoMemory,
    /// The request may or may not have been executed.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
}

/// A response from another group. A large body may still be in transit.
pub struct ForwardedResponse {
    head: ForwardedChunk,
    rest: Streaming<ForwardedChunk>,
}

impl Groups {
    /// Registers the API that handles requests forwarded by other groups.
    pub fn set_peer_api(&self, api: Arc<dyn PeerApi>) {
        // This is called only once, when the node starts.
        let _ = self.forwarding.api.set(api);
    }

    /// Forwards an HTTP API request to another group. It tries the group's nodes in turn, but does
    /// not repeat a write that may have been executed.
    pub async fn forward(
        &self,
        to: GroupId,
        request: ForwardedRequest,
    ) -> Result<ForwardedResponse, ForwardError> {
        let routing = self.routing().ok_or(ForwardError::Unreachable)?;
        let group = routing.1.group(to).ok_or(ForwardError::Unreachable)?;
        if self.is_down(to) {
            return Err(ForwardError::Unreachable);
        }
        let is_read_only = matches!(&*request.method, "GET" | "HEAD");
        let mut last_error = ForwardError::Unreachable;
        for address in self.addresses(group) {
            let sent_at = time::now();
            match send_request(self, to, address, request.clone()).await {
                Ok(response) if !response.head.not_serving => {
                    if response.head.status >= 500 && time::since(sent_at) >= SLOW_FAILURE {
                        self.avoid(group.number, address);
                    }
                    let outages = &self.data_plane.0.sharding.outages;
                    outages.on_reply(to, time::now());
                    return Ok(response);
                }
                Ok(_) => {}
                Err(status) if is_unsupported(&status) => last_error = ForwardError::Unsupported,
                Err(status) if is_memory_refusal(&status) => last_error = ForwardError::NoMemory,
                Err(status) if is_read_only || was_not_executed(&status) => {}
                Err(_) => {
                    self.avoid(group.number, address);
                    return Err(ForwardError::OutcomeUnknown);
                }
            }
            self.avoid(group.number, address);
        }
        Err(last_error)
    }

    /// Opens a worker stream to another group, trying its nodes in turn. A failed attempt has no
    /// effect.
    pub async fn forward_worker(
        &self,
        group: GroupId,
        caller: ForwardedCaller,
    ) -> Result<RemoteWorker, ForwardError> {
        let routing = self.routing().ok_or(ForwardError::Unreachable)?;
        let group = routing.1.group(group).ok_or(ForwardError::Unreachable)?;
        if self.is_down(group.number) {
            return Err(ForwardError::Unreachable);
        }
        let mut last_error = ForwardError::Unreachable;
        for address in self.addresses(group) {
            let (from_worker, frames) = mpsc::channel(FROM_WORKER_FRAMES);
            let first = WorkerUpstream {
                caller: Some(caller.clone()),
                ..WorkerUpstream::default()
            };
            let frames = stream::iter([first]).chain(ReceiverStream::new(frames));
            let opened = async {
                let mut client = self.client(group.number, address)?;
                client.work(frames).await
            };
            match timeout(WORKER_OPEN_TIMEOUT, opened).await {
                Ok(Ok(to_worker)) => {
                    let to_worker = to_worker
                        .into_inner()
                        .take_while(|frame| ready(frame.is_ok()));
                    return Ok((
                        from_worker,
                        to_worker.filter_map(|frame| ready(frame.ok())).boxed(),
                    ));
                }
                Ok(Err(status)) if is_unsupported(&status) => {
                    last_error = ForwardError::Unsupported
                }
                _ => {}
            }
            self.avoid(group.number, address);
        }
        Err(last_error)
    }
}

async fn send_request(
    groups: &Groups,
    group: GroupId,
    address: &str,
    request: ForwardedRequest,
) -> Result<ForwardedResponse, Status> {
    let mut client = groups.client(group, address)?;
    let response = async {
        let mut rest = client.pass(request).await?.into_inner();
        let head = rest.message().await?;
        let head = head.ok_or_else(|| Status::data_loss("the response has no header"))?;
        Ok(ForwardedResponse { head, rest })
    };
    let result = timeout(RESPONSE_TIMEOUT, response).await;
    result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")))
}

/// Whether the peer runs a version that supports groups but not forwarding.
pub(super) fn is_unsupported(status: &Status) -> bool {
    status.code() == Code::Unimplemented || responder_cluster(status).is_some()
}

/// Whether the peer had no memory for the body. A transport error can have the same code.
fn is_memory_refusal(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted && was_not_executed(status)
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
    pub fn head(&self) -> &ForwardedChunk {
        &self.head
    }

    /// Reads the whole body. Returns `None` if it does not arrive completely.
    pub async fn body(self) -> Option<Bytes> {
        let Self { head, mut rest } = self;
        let length = usize::try_from(head.body_bytes).ok()?;
        if head.body.len() >= length {
            return Some(head.body);
        }
        if length > GRPC_MESSAGE_BYTES_MAX {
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

/// Handles a request forwarded by a node of another group. Processing is canceled if that node
/// drops the call.
pub(super) async fn serve_request(
    groups: &Groups,
    mut request: ForwardedRequest,
) -> Result<BoxStream<'static, Result<ForwardedChunk, Status>>, Status> {
    if request.body.len() > limits::UNBUDGETED_BYTES {
        let pool = groups.data_plane.body_pool();
        pool.admit_forwarded(&mut request.body)
            .map_err(|refusal| Status::resource_exhausted(refusal.to_string()))?;
    }
    let api = api(groups)?;
    let drain_guard = groups.data_plane.drain_guard();
    let response = api.serve_request(request).await;
    let routing = groups.routing();
    let routing_version = routing.map_or(0, |(_, table)| table.version);
    let chunks = chunks(ForwardedChunk {
        routing_version,
        ..response
    });
    // The transport takes each chunk only when it can send it.
    let hold_drain = move |chunk| {
        let _until_sent = &drain_guard;
        Ok(chunk)
    };
    Ok(stream::iter(chunks.map(hold_drain)).boxed())
}

/// Returns the API for forwarded requests. A node that is not ready, is slow or drains refuses
/// at once, so that the sender tries another one.
fn api(groups: &Groups) -> Result<&Arc<dyn PeerApi>, Status> {
    let data_plane = &groups.data_plane;
    let is_draining = data_plane.0.is_draining() || data_plane.0.is_stopping();
    let is_leaving = is_draining && !data_plane.0.is_single_node();
    let is_open = data_plane.is_ready() && !data_plane.is_slow() && !is_leaving;
    let api = groups.forwarding.api.get().filter(|_| is_open);
    api.ok_or_else(|| Status::unavailable("this node is not serving requests"))
}

/// Serves a worker that is connected to a node of another group.
pub(super) async fn serve_worker(
    groups: &Groups,
    mut from_worker: Streaming<WorkerUpstream>,
) -> Result<BoxStream<'static, Result<WorkerDownstream, Status>>, Status> {
    let api = api(groups)?;
    if groups.context.is_draining() {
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
    tokio::spawn(api.serve_forwarded_worker(caller, from_worker, sender));
    Ok(ReceiverStream::new(to_worker).map(Ok).boxed())
}

/// Reads a worker's frames as they arrive, because unread ones would use up the HTTP/2 window of
/// the shared connection. The stream ends if more than [`FROM_WORKER_BYTES`] are waiting.
fn read_ahead(mut frames: Streaming<WorkerUpstream>) -> BoxStream<'static, WorkerUpstream> {
    let (sender, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let budget = Arc::new(Semaphore::new(FROM_WORKER_BYTES));
        while let Some(Ok(Some(frame))) = tokio::select! {
            frame = frames.message() => Some(frame),
            () = sender.closed() => None,
        } {
            let bytes = (frame.text.len() + size_of::<WorkerUpstream>()).min(FROM_WORKER_BYTES);
            let Ok(permit) = Arc::clone(&budget).try_acquire_many_owned(bytes as u32) else {
                return;
            };
            // If the session has ended, the loop exits in its next iteration.
            let _ = sender.send((frame, permit));
        }
    });
    UnboundedReceiverStream::new(receiver)
        .map(|(frame, _permit)| frame)
        .boxed()
}

/// Splits a response into gRPC messages. The first carries the metadata and the total length of the
/// body.
fn chunks(mut response: ForwardedChunk) -> impl Iterator<Item = ForwardedChunk> {
    response.body_bytes = response.body.len() as u64;
    let mut rest = response
        .body
        .split_off(response.body.len().min(CHUNK_BYTES));
    let continuation = iter::from_fn(move || {
        let body = rest.split_to(rest.len().min(CHUNK_BYTES));
        (!body.is_empty()).then(|| ForwardedChunk {
            body,
            ..ForwardedChunk::default()
        })
    });
    iter::once(response).chain(continuation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_responses_are_split_into_chunks() {
        for length in [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES] {
            let body: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
            let response = ForwardedChunk {
                status: 200,
                body: body.clone().into(),
                ..ForwardedChunk::default()
            };
            let chunks: Vec<_> = chunks(response).collect();
            assert_eq!(chunks.len(), length.div_ceil(CHUNK_BYTES).max(1));
            assert_eq!(
                (chunks[0].status, chunks[0].body_bytes),
                (200, length as u64)
            );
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
            "it is not serving clients"
        )));
    }
}
