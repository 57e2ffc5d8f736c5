//! An in-memory implementation of [`PeerCalls`], with which tests can partition the network.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::BoxStream};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use trellis_node::{DataPlane, PeerCalls};
use trellis_rpc::pb;
use trellis_types::NodeId;

/// The network between the data planes. Raft messages use a separate one.
#[derive(Clone, Default)]
pub struct FakePeers(Arc<FakePeersState>);

struct FakePeersState {
    data_planes: Mutex<BTreeMap<NodeId, DataPlane>>,
    /// The pairs of sender and receiver whose messages are held back.
    cuts: watch::Sender<HashSet<(NodeId, NodeId)>>,
    /// The nodes that have been killed and not restarted.
    detached: watch::Sender<HashSet<NodeId>>,
}

impl Default for FakePeersState {
    fn default() -> Self {
        Self {
            data_planes: Mutex::default(),
            cuts: watch::Sender::new(HashSet::new()),
            detached: watch::Sender::new(HashSet::new()),
        }
    }
}

impl FakePeers {
    pub fn attach(&self, node: NodeId, data_plane: DataPlane) {
        self.0.data_planes.lock().insert(node, data_plane);
        self.0.detached.send_modify(|detached| {
            detached.remove(&node);
        });
    }

    pub fn detach(&self, node: NodeId) {
        self.0.data_planes.lock().remove(&node);
        self.0.detached.send_modify(|detached| {
            detached.insert(node);
        });
    }

    pub fn endpoint(&self, from: NodeId) -> PeerEndpoint {
        PeerEndpoint {
            peers: self.clone(),
            from,
        }
    }

    pub fn isolate(&self, node: NodeId) {
        let others: Vec<_> = self.0.data_planes.lock().keys().copied().collect();
        self.0.cuts.send_modify(|cuts| {
            for other in others.into_iter().filter(|other| *other != node) {
                cuts.insert((node, other));
                cuts.insert((other, node));
            }
        });
    }

    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.0.cuts.send_modify(|cuts| {
            cuts.insert((from, to));
        });
    }

    pub fn heal(&self) {
        self.0.cuts.send_modify(HashSet::clear);
    }

    async fn wait_until_reachable(&self, from: NodeId, to: NodeId) {
        let mut cuts = self.0.cuts.subscribe();
        let _ = cuts.wait_for(|cuts| !cuts.contains(&(from, to))).await;
    }

    async fn wait_until_detached(&self, node: NodeId) {
        let mut detached = self.0.detached.subscribe();
        let _ = detached.wait_for(|detached| detached.contains(&node)).await;
    }

    fn data_plane(&self, node: NodeId) -> Result<DataPlane, Status> {
        let data_plane = self.0.data_planes.lock().get(&node).cloned();
        data_plane.ok_or_else(|| Status::unavailable("connection refused"))
    }
}

/// One node's access to the network.
#[derive(Clone)]
pub struct PeerEndpoint {
    peers: FakePeers,
    from: NodeId,
}

impl PeerEndpoint {
    /// Relays a stream until either node is detached. Messages are held back while the direction is
    /// cut.
    fn relay<T: Send + 'static>(
        &self,
        from: NodeId,
        to: NodeId,
        mut messages: BoxStream<'static, T>,
    ) -> mpsc::Receiver<T> {
        let (sender, receiver) = mpsc::channel(64);
        let peers = self.peers.clone();
        tokio::spawn(async move {
            loop {
                let message = tokio::select! {
                    message = messages.next() => message,
                    () = peers.wait_until_detached(from) => return,
                    () = peers.wait_until_detached(to) => return,
                    () = sender.closed() => return,
                };
                let Some(message) = message else { return };
                tokio::select! {
                    () = peers.wait_until_reachable(from, to) => {}
                    () = peers.wait_until_detached(to) => return,
                }
                if sender.send(message).await.is_err() {
                    return;
                }
            }
        });
        receiver
    }
}

impl PeerCalls for PeerEndpoint {
    fn forward(
        &self,
        leader: NodeId,
        upstream: mpsc::Receiver<pb::ForwardUpstream>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<pb::ForwardDownstream, Status>>, Status>>
    {
        let this = self.clone();
        async move {
            this.peers.wait_until_reachable(this.from, leader).await;
            let data_plane = this.peers.data_plane(leader)?;
            let upstream = this.relay(this.from, leader, ReceiverStream::new(upstream).boxed());
            let downstream =
                data_plane.forward(Some(this.from), ReceiverStream::new(upstream).map(Ok));
            let downstream = this.relay(leader, this.from, downstream);
            Ok(ReceiverStream::new(downstream).boxed())
        }
        .boxed()
    }

    fn read_index(
        &self,
        leader: NodeId,
        request: pb::ReadIndexRequest,
    ) -> BoxFuture<'static, Result<pb::ReadIndexReply, Status>> {
        let this = self.clone();
        async move {
            this.peers.wait_until_reachable(this.from, leader).await;
            let data_plane = this.peers.data_plane(leader)?;
            let reply = data_plane.read_index(Some(this.from), request).await;
            this.peers.wait_until_reachable(leader, this.from).await;
            reply
        }
        .boxed()
    }

    fn has_session(
        &self,
        session: trellis_types::SessionId,
    ) -> BoxFuture<'static, Result<pb::HasSessionReply, Status>> {
        let (this, node) = (self.clone(), session.incarnation.node);
        async move {
            this.peers.wait_until_reachable(this.from, node).await;
            let reply = this.peers.data_plane(node)?.has_session(session.into());
            this.peers.wait_until_reachable(node, this.from).await;
            Ok(reply)
        }
        .boxed()
    }

    fn idle_references(
        &self,
        node: NodeId,
        request: pb::IdleReferencesRequest,
    ) -> BoxFuture<'static, Result<pb::IdleReferencesReply, Status>> {
        let this = self.clone();
        async move {
            this.peers.wait_until_reachable(this.from, node).await;
            let reply = this.peers.data_plane(node)?.idle_references(&request);
            this.peers.wait_until_reachable(node, this.from).await;
            Ok(reply)
        }
        .boxed()
    }

    fn fetch_counters(
        &self,
        node: NodeId,
        request: pb::CensusRequest,
    ) -> BoxFuture<'static, Result<pb::CensusReply, Status>> {
        let this = self.clone();
        async move {
            this.peers.wait_until_reachable(this.from, node).await;
            let reply = this.peers.data_plane(node)?.census(&request);
            this.peers.wait_until_reachable(node, this.from).await;
            reply
        }
        .boxed()
    }
}
