//! The transport that carries a worker's frames: a WebSocket, or a stream from a node of another
//! group.

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream::BoxStream};
use tokio::{sync::mpsc, time::timeout};
use trellis_node::{WorkerDownstream, WorkerUpstream};

/// A client that accepts no data for this long is disconnected.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a WebSocket is pinged. Proxies commonly close connections that are idle for 50 or 60
/// s.
pub const PING_INTERVAL: Duration = Duration::from_secs(30);

/// An event on a worker's connection.
#[derive(Debug)]
pub enum WorkerEvent {
    /// A JSON frame.
    Frame(Bytes),
    /// The worker announced a planned exit, or the cluster failed or was overloaded. Its messages
    /// are released without counting a failure.
    Closed,
    /// The worker's connection broke, or was closed without announcing a planned exit. Its
    /// deliveries count as failed.
    Disconnected,
}

/// Carries the frames of [`trellis_api::worker`].
pub trait WorkerTransport: Send {
    /// Waits for the next event. Must be cancel-safe.
    fn receive(&mut self) -> impl Future<Output = WorkerEvent> + Send;
    /// Sends a frame. Returns false if the connection has failed.
    fn send(&mut self, frame: String) -> impl Future<Output = bool> + Send;
    /// Keeps an idle connection open. Returns false if it has failed.
    fn ping(&mut self) -> impl Future<Output = bool> + Send;
    /// Tells the worker to reconnect to another node.
    fn redirect(&mut self) -> impl Future<Output = ()> + Send;
    /// Closes the connection.
    fn close(self) -> impl Future<Output = ()> + Send;
}

/// The `Link.Work` stream from the node of another group to which the worker is connected.
pub(crate) struct LinkTransport {
    pub(crate) incoming: BoxStream<'static, WorkerUpstream>,
    pub(crate) outgoing: mpsc::Sender<WorkerDownstream>,
}

impl WorkerTransport for LinkTransport {
    async fn receive(&mut self) -> WorkerEvent {
        match self.incoming.next().await {
            Some(frame) if frame.closed_cleanly => WorkerEvent::Closed,
            Some(frame) if frame.disconnected => WorkerEvent::Disconnected,
            Some(frame) => WorkerEvent::Frame(frame.text.into()),
            // The other node or the link to it failed, not the worker.
            None => WorkerEvent::Closed,
        }
    }

    async fn send(&mut self, text: String) -> bool {
        matches!(
            timeout(SEND_TIMEOUT, self.outgoing.send(WorkerDownstream { text })).await,
            Ok(Ok(()))
        )
    }

    async fn ping(&mut self) -> bool {
        !self.outgoing.is_closed()
    }

    // The other node redirects the worker when this stream is dropped.
    async fn redirect(&mut self) {}

    async fn close(self) {}
}
