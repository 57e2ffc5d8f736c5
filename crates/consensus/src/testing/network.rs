//! An in-process network for Raft messages, with simulated partitions and process exits.

use std::{
    collections::{HashMap, HashSet},
    future::Future,
    pin::Pin,
    sync::Arc,
};

use futures::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Status;
use trellis_rpc::pb;
use trellis_types::NodeId;

use crate::{Member, RaftInbound, Transport, TransportError, TransportResult};

/// A network within one process, whose links can be cut in either direction. As with TCP, a message
/// on a cut link is not lost but waits until the link is healed. Clones share the network.
#[derive(Clone, Default)]
pub struct LocalNetwork(Arc<Inner>);

struct Inner {
    nodes: Mutex<HashMap<NodeId, RaftInbound>>,
    /// How often each node has been detached. A transport that was created before its node's latest
    /// exit can no longer send.
    exit_counts: Mutex<HashMap<NodeId, u64>>,
    /// The cut links, as pairs of sender and receiver.
    cuts: watch::Sender<HashSet<(NodeId, NodeId)>>,
}

impl Default for Inner {
    fn default() -> Self {
        Self {
            nodes: Mutex::default(),
            exit_counts: Mutex::default(),
            cuts: watch::Sender::new(HashSet::new()),
        }
    }
}

impl LocalNetwork {
    pub fn new() -> Self {
        Self::default()
    }

    fn exit_count(&self, node: NodeId) -> u64 {
        self.0
            .exit_counts
            .lock()
            .get(&node)
            .copied()
            .unwrap_or_default()
    }

    /// Returns a transport for the current process of `node`. It stops working when the node is
    /// detached.
    pub fn transport(&self, node: NodeId) -> Arc<dyn Transport> {
        Arc::new(LocalTransport {
            network: self.clone(),
            from: node,
            exit_count: self.exit_count(node),
        })
    }

    /// Makes `node` reachable by delivering its messages to `inbound`.
    pub fn attach(&self, node: NodeId, inbound: RaftInbound) {
        self.0.nodes.lock().insert(node, inbound);
    }

    /// Simulates the exit of the node's process. Calls to it are refused, and its existing
    /// transports fail.
    pub fn detach(&self, node: NodeId) {
        self.0.nodes.lock().remove(&node);
        *self.0.exit_counts.lock().entry(node).or_default() += 1;
    }

    /// Blocks messages from `from` to `to`. The other direction is unaffected.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.0.cuts.send_modify(|cuts| {
            cuts.insert((from, to));
        });
    }

    /// Cuts the links between `node` and all attached nodes, in both directions. Calls hang instead
    /// of failing.
    pub fn isolate(&self, node: NodeId) {
        let others: Vec<_> = self.0.nodes.lock().keys().copied().collect();
        for other in others.into_iter().filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// Restores all cut links.
    pub fn heal(&self) {
        self.0.cuts.send_modify(HashSet::clear);
    }
}

/// The [`Transport`] of one simulated process.
#[derive(Clone)]
struct LocalTransport {
    network: LocalNetwork,
    from: NodeId,
    /// The exit count of `from` when this transport was created.
    exit_count: u64,
}

impl LocalTransport {
    /// Waits until the link from `from` to `to` is not cut.
    async fn wait_for_link(&self, from: NodeId, to: NodeId) {
        let mut cuts = self.network.0.cuts.subscribe();
        // This cannot fail, because the network owns the channel's sender.
        let _ = cuts.wait_for(|cuts| !cuts.contains(&(from, to))).await;
    }

    fn connect(&self, to: NodeId) -> TransportResult<RaftInbound> {
        if self.network.exit_count(self.from) != self.exit_count {
            return Err(TransportError::Unreachable("the process has exited".into()));
        }
        let inbound = self.network.0.nodes.lock().get(&to).cloned();
        inbound.ok_or_else(|| TransportError::Unreachable("connection refused".into()))
    }

    /// Fails if either process has exited since `inbound` was obtained, even if the node has
    /// restarted.
    fn check_connection(&self, to: NodeId, inbound: &RaftInbound) -> TransportResult<()> {
        if self.connect(to)?.is_same_instance(inbound) {
            Ok(())
        } else {
            Err(TransportError::Broken("connection reset".into()))
        }
    }

    /// Makes a bidirectional streaming call. Each message waits for its link, and fails if either
    /// process has exited.
    fn call_streaming<A, B>(
        &self,
        to: &Member,
        requests: BoxStream<'static, A>,
        call: impl FnOnce(&RaftInbound, MessageStream<A>) -> Result<MessageStream<B>, Status>
        + Send
        + 'static,
    ) -> BoxFuture<'static, TransportResult<BoxStream<'static, TransportResult<B>>>>
    where
        A: Send + 'static,
        B: Send + 'static,
    {
        let (outbound, returning, from, to) = (self.clone(), self.clone(), self.from, to.id);
        async move {
            returning.wait_for_link(from, to).await;
            let inbound = returning.connect(to)?;
            let peer = inbound.clone();
            let requests = stream::unfold(requests.peekable(), move |mut requests| {
                let (outbound, peer) = (outbound.clone(), peer.clone());
                async move {
                    let request = requests.next().await?;
                    // A connection whose window fills up may stop polling in the middle of the
                    // next request.
                    Pin::new(&mut requests).peek().now_or_never();
                    outbound.wait_for_link(from, to).await;
                    let reset = |_| Status::unavailable("connection reset");
                    let checked = outbound.check_connection(to, &peer).map_err(reset);
                    Some((checked.map(|()| request), requests))
                }
            });
            let replies = call(&inbound, requests.boxed()).map_err(transport_error)?;
            let replies = replies.then(move |reply| {
                let (returning, inbound) = (returning.clone(), inbound.clone());
                async move {
                    returning.wait_for_link(to, from).await;
                    returning.check_connection(to, &inbound)?;
                    reply.map_err(transport_error)
                }
            });
            Ok(replies.boxed())
        }
        .boxed()
    }

    fn call_unary<T, F>(
        &self,
        to: &Member,
        call: impl FnOnce(RaftInbound) -> F + Send + 'static,
    ) -> BoxFuture<'static, TransportResult<T>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Status>> + Send,
    {
        let (this, from, to) = (self.clone(), self.from, to.id);
        async move {
            this.wait_for_link(from, to).await;
            let inbound = this.connect(to)?;
            let reply = call(inbound.clone()).await.map_err(transport_error);
            this.wait_for_link(to, from).await;
            this.check_connection(to, &inbound)?;
            reply
        }
        .boxed()
    }
}

type MessageStream<T> = BoxStream<'static, Result<T, Status>>;

fn transport_error(status: Status) -> TransportError {
    TransportError::Unreachable(status.message().into())
}

impl Transport for LocalTransport {
    fn append(
        &self,
        to: &Member,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> BoxFuture<'static, TransportResult<BoxStream<'static, TransportResult<pb::AppendReply>>>>
    {
        self.call_streaming(to, requests, RaftInbound::append)
    }

    fn heartbeat(
        &self,
        to: &Member,
        request: pb::AppendRequest,
    ) -> BoxFuture<'static, TransportResult<pb::AppendReply>> {
        self.call_unary(
            to,
            |inbound| async move { inbound.heartbeat(request).await },
        )
    }

    fn vote(
        &self,
        to: &Member,
        request: pb::VoteRequest,
    ) -> BoxFuture<'static, TransportResult<pb::VoteReply>> {
        self.call_unary(
            to,
            move |inbound| async move { inbound.vote(request).await },
        )
    }

    fn pre_vote(
        &self,
        to: &Member,
        request: pb::VoteRequest,
    ) -> BoxFuture<'static, TransportResult<pb::VoteReply>> {
        self.call_unary(
            to,
            move |inbound| async move { inbound.pre_vote(request).await },
        )
    }

    fn snapshot(
        &self,
        to: &Member,
        parts: BoxStream<'static, pb::SnapshotPart>,
    ) -> BoxFuture<'static, TransportResult<BoxStream<'static, TransportResult<pb::SnapshotReply>>>>
    {
        self.call_streaming(to, parts, RaftInbound::snapshot)
    }

    fn transfer_leader(
        &self,
        to: &Member,
        request: pb::TransferRequest,
    ) -> BoxFuture<'static, TransportResult<pb::TransferReply>> {
        self.call_unary(to, move |inbound| async move {
            inbound.transfer_leader(request).await
        })
    }
}
