//! The RPCs that the data plane makes to other nodes, and their gRPC implementation.

use std::sync::Arc;

use futures::{StreamExt, future::BoxFuture, stream::BoxStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::Status;
use trellis_consensus::Consensus;
use trellis_rpc::{
    ChannelKind, ClusterId, PeerChannel, Peers, StreamedCalls,
    pb::{self, peer_client::PeerClient},
};
use trellis_types::{GroupId, NodeId, SessionId};

use crate::groups::link::group_client::GroupClient;

/// The data plane's RPCs to other nodes. A cluster uses gRPC; tests can call other nodes
/// in-process.
pub trait PeerCalls: Send + Sync + 'static {
    /// The cluster ID that the calls carry. Calls within one process carry none.
    fn cluster(&self) -> Option<ClusterId> {
        None
    }

    /// Opens a forward stream to `leader`, which carries batches up and pings down.
    #[allow(clippy::type_complexity)]
    fn forward(
        &self,
        leader: NodeId,
        upstream: mpsc::Receiver<pb::ForwardUpstream>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<pb::ForwardDownstream, Status>>, Status>>;

    /// Requests a read index from `leader`.
    fn read_index(
        &self,
        leader: NodeId,
        request: pb::ReadIndexRequest,
    ) -> BoxFuture<'static, Result<pb::ReadIndexReply, Status>>;

    /// Opens a link to the node of `group` at `address`. The sessions of this node's clients share
    /// that stream.
    #[allow(clippy::type_complexity)]
    fn open_link(
        &self,
        group: GroupId,
        address: String,
        upstream: mpsc::UnboundedReceiver<pb::LinkRequestBatch>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<pb::LinkEventBatch, Status>>, Status>>
    {
        let _ = (group, upstream);
        Box::pin(async move {
            Err(Status::unimplemented(format!(
                "cannot connect to {address}"
            )))
        })
    }

    /// Requests the connection and command counters of `node`, for `stats`.
    fn fetch_counters(
        &self,
        node: NodeId,
        request: pb::CensusRequest,
    ) -> BoxFuture<'static, Result<pb::CensusReply, Status>>;

    /// Requests the tube references of `node` that none of its sessions uses.
    fn idle_references(
        &self,
        node: NodeId,
        request: pb::IdleReferencesRequest,
    ) -> BoxFuture<'static, Result<pb::IdleReferencesReply, Status>>;

    /// Asks the node that owns `session` whether the session is still open.
    fn has_session(
        &self,
        session: SessionId,
    ) -> BoxFuture<'static, Result<pb::HasSessionReply, Status>>;
}

/// Implements [`PeerCalls`] over gRPC, with member addresses from the Raft membership.
pub(crate) struct GrpcPeers {
    peers: Peers,
    consensus: Consensus,
    group_client: Arc<GroupClient>,
    read_indexes: Arc<StreamedCalls<pb::ReadIndexRequest, pb::ReadIndexReply>>,
}

impl GrpcPeers {
    /// Creates a client that reaches the members of `consensus` through `peers`.
    pub(crate) fn new(peers: Peers, consensus: Consensus, group_client: Arc<GroupClient>) -> Self {
        Self {
            peers,
            consensus,
            group_client,
            read_indexes: Arc::default(),
        }
    }

    fn control_client(&self, node: NodeId) -> Result<PeerClient<PeerChannel>, Status> {
        let address = self.address(node)?;
        self.peers.peer_client(node, &address, ChannelKind::Control)
    }

    fn address(&self, node: NodeId) -> Result<String, Status> {
        self.consensus
            .membership()
            .members
            .get(&node)
            .map(|member| member.address.clone())
            .ok_or_else(|| Status::not_found(format!("node {node} is not a member")))
    }
}

impl PeerCalls for GrpcPeers {
    fn cluster(&self) -> Option<ClusterId> {
        Some(self.peers.identity().get().cluster)
    }

    fn forward(
        &self,
        leader: NodeId,
        upstream: mpsc::Receiver<pb::ForwardUpstream>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<pb::ForwardDownstream, Status>>, Status>>
    {
        let client = self.address(leader).and_then(|address| {
            self.peers
                .peer_client(leader, &address, ChannelKind::Forward)
        });
        Box::pin(async move {
            let downstream = client?.forward(ReceiverStream::new(upstream)).await?;
            Ok(downstream.into_inner().boxed())
        })
    }

    fn open_link(
        &self,
        group: GroupId,
        address: String,
        upstream: mpsc::UnboundedReceiver<pb::LinkRequestBatch>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<pb::LinkEventBatch, Status>>, Status>>
    {
        let client = self
            .group_client
            .shared(&self.peers, group, &address, ChannelKind::Control);
        Box::pin(async move {
            let downstream = client?
                .sessions(UnboundedReceiverStream::new(upstream))
                .await?;
            Ok(downstream.into_inner().boxed())
        })
    }

    fn read_index(
        &self,
        leader: NodeId,
        request: pb::ReadIndexRequest,
    ) -> BoxFuture<'static, Result<pb::ReadIndexReply, Status>> {
        let (client, calls) = (self.control_client(leader), self.read_indexes.clone());
        Box::pin(async move {
            let mut client = client?;
            let open = move |requests| async move { client.read_indexes(requests).await };
            calls.call(leader, request, open).await
        })
    }

    fn idle_references(
        &self,
        node: NodeId,
        request: pb::IdleReferencesRequest,
    ) -> BoxFuture<'static, Result<pb::IdleReferencesReply, Status>> {
        let client = self.control_client(node);
        Box::pin(async move { Ok(client?.idle_references(request).await?.into_inner()) })
    }

    fn fetch_counters(
        &self,
        node: NodeId,
        request: pb::CensusRequest,
    ) -> BoxFuture<'static, Result<pb::CensusReply, Status>> {
        let client = self.control_client(node);
        Box::pin(async move { Ok(client?.census(request).await?.into_inner()) })
    }

    fn has_session(
        &self,
        session: SessionId,
    ) -> BoxFuture<'static, Result<pb::HasSessionReply, Status>> {
        let node = session.incarnation.node;
        let client = self.control_client(node);
        Box::pin(async move {
            Ok(client?
                .has_session(pb::SessionId::from(session))
                .await?
                .into_inner())
        })
    }
}
