//! Makes frequent unary calls over reusable streams.
//!
//! A unary gRPC call costs headers, trailers and a task on each side. A request on an open stream
//! costs one write. Each stream carries one call at a time, and is discarded if that call fails or
//! is canceled, so a reply can never be mistaken for that of a later request.

use std::{collections::BTreeMap, future::Future, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};
use trellis_types::{NodeId, limits::READ_ROUNDS_IN_FLIGHT_MAX};

/// No stream is reused after this time. The receiver checks the sender's identity only when a
/// stream opens, and the receiver's address may have changed.
const STREAM_AGE_MAX: Duration = Duration::from_secs(1);

/// The number of streams per node that are kept for reuse.
const IDLE_STREAMS_MAX: usize = READ_ROUNDS_IN_FLIGHT_MAX;

/// The reusable streams of one method whose calls are safe to repeat.
pub struct StreamedCalls<Request, Reply>(Mutex<BTreeMap<NodeId, Vec<CallStream<Request, Reply>>>>);

struct CallStream<Request, Reply> {
    requests: mpsc::Sender<Request>,
    /// Boxed, because every call moves the stream several times.
    replies: Box<Streaming<Reply>>,
    opened_at: Instant,
}

impl<Request, Reply> Default for StreamedCalls<Request, Reply> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<Request: Clone, Reply> StreamedCalls<Request, Reply> {
    /// Sends `request` to `node` on an idle stream, or else on one that `open` creates.
    pub async fn call<Open>(
        &self,
        node: NodeId,
        request: Request,
        open: impl FnOnce(ReceiverStream<Request>) -> Open,
    ) -> Result<Reply, Status>
    where
        Open: Future<Output = Result<Response<Streaming<Reply>>, Status>>,
    {
        // An idle stream may have broken, for example in a restart of the node. The call is then
        // repeated on a new one.
        if let Some(stream) = self.take(node)
            && stream.requests.try_send(request.clone()).is_ok()
            && let Ok(reply) = self.receive(node, stream).await
        {
            return Ok(reply);
        }
        let opened_at = Instant::now();
        let (requests, receiver) = mpsc::channel(1);
        // The channel is empty and open, so this cannot fail.
        let _ = requests.try_send(request);
        let replies = Box::new(open(ReceiverStream::new(receiver)).await?.into_inner());
        let stream = CallStream {
            requests,
            replies,
            opened_at,
        };
        self.receive(node, stream).await
    }

    fn take(&self, node: NodeId) -> Option<CallStream<Request, Reply>> {
        let mut nodes = self.0.lock();
        let streams = nodes.get_mut(&node)?;
        streams.retain(|stream| stream.opened_at.elapsed() < STREAM_AGE_MAX);
        streams.pop()
    }

    /// Waits for the reply to the request that was sent on `stream`, and then keeps the stream for
    /// reuse.
    async fn receive(
        &self,
        node: NodeId,
        mut stream: CallStream<Request, Reply>,
    ) -> Result<Reply, Status> {
        let reply = stream.replies.message().await?;
        let reply = reply.ok_or_else(|| Status::aborted("the stream ended without a reply"))?;
        let mut nodes = self.0.lock();
        let streams = nodes.entry(node).or_default();
        if streams.len() < IDLE_STREAMS_MAX {
            streams.push(stream);
        }
        Ok(reply)
    }
}
