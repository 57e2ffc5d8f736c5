use std::collections::HashMap;

use futures::{StreamExt, future::BoxFuture, stream::BoxStream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::Status;
use trellis_consensus::Consensus;
use trellis_rpc::{
    ChannelKind, GRPC_MESSAGE_BYTES_MAX, PeerChannel, Peers,
    pb::{self, link_client::LinkClient},
};
use trellis_types::{NodeId, SessionId};

/// What a core asks of other nodes. Over gRPC in a cluster, in-process in tests.
pub trait PeerCalls: Send + Sync + 'static {
    /// Opens a stream of batches and pings to `leader`.
    #[allow(clippy::type_complexity)]
    fn forward(
        &self,
        leader: NodeId,
        upstream: mpsc::Receiver<pb::ForwardUpstream>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<pb::ForwardDownstream, Status>>, Status>>;

    /// Asks `leader` from which index on state may be read.
    fn read_index(&self, leader: NodeId) -> BoxFuture<'static, Result<pb::ReadIndexReply, Status>>;

    /// Opens the stream that this node's clients share to the node of another group at `address`.
    #[allow(clippy::type_complexity)]
    fn open_link(
        &self,
        address: String,
        upstream: mpsc::UnboundedReceiver<pb::LinkRequestBatch>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<pb::LinkEventBatch, Status>>, Status>>
    {
        let _ = upstream;
        Box::pin(async move {
            Err(Status::unimplemented(format!(
                "cannot connect to {address}"
            )))
        })
    }

    /// Asks `node` for what its front end counts.
    fn fetch_counters(
        &self,
        node: NodeId,
        request: pb::CensusRequest,
    ) -> BoxFuture<'static, Result<pb::CensusReply, Status>>;

    /// Asks the node of a session whether it still has it.
    fn has_session(
        &self,
        session: SessionId,
    ) -> BoxFuture<'static, Result<pb::HasSessionReply, Status>>;
}

/// The peers of a real cluster, at the addresses that the membership names.
pub struct GrpcPeers {
    peers: Peers,
    consensus: Consensus,
    /// To nodes of other groups, by address: all legs share one.
    link_channels: Mutex<HashMap<String, PeerChannel>>,
}

impl GrpcPeers {
    /// Reaches the members of `consensus` over `peers`.
    pub fn new(peers: Peers, consensus: Consensus) -> Self {
        Self {
            peers,
            consensus,
            link_channels: Mutex::default(),
        }
    }

    fn link_channel(&self, address: &str) -> Result<PeerChannel, Status> {
        let mut link_channels = self.link_channels.lock();
        if let Some(cached) = link_channels.get(address) {
            return Ok(cached.clone());
        }
        let channel = self
            .peers
            .channel(NodeId::default(), address, ChannelKind::Control)?;
        link_channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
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
        address: String,
        upstream: mpsc::UnboundedReceiver<pb::LinkRequestBatch>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<pb::LinkEventBatch, Status>>, Status>>
    {
        let channel = self.link_channel(&address);
        Box::pin(async move {
            let mut client = LinkClient::new(channel?)
                .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
                .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
            let downstream = client
                .sessions(UnboundedReceiverStream::new(upstream))
                .await?;
            Ok(downstream.into_inner().boxed())
        })
    }

    fn read_index(&self, leader: NodeId) -> BoxFuture<'static, Result<pb::ReadIndexReply, Status>> {
        let client = self.address(leader).and_then(|address| {
            self.peers
                .peer_client(leader, &address, ChannelKind::Control)
        });
        Box::pin(async move {
            let reply = client?.read_index(pb::ReadIndexRequest {}).await?;
            Ok(reply.into_inner())
        })
    }

    fn fetch_counters(
        &self,
        node: NodeId,
        request: pb::CensusRequest,
    ) -> BoxFuture<'static, Result<pb::CensusReply, Status>> {
        let client = self
            .address(node)
            .and_then(|address| self.peers.peer_client(node, &address, ChannelKind::Control));
        Box::pin(async move { Ok(client?.census(request).await?.into_inner()) })
    }

    fn has_session(
        &self,
        session: SessionId,
    ) -> BoxFuture<'static, Result<pb::HasSessionReply, Status>> {
        let node = session.incarnation.node;
        let client = self
            .address(node)
            .and_then(|address| self.peers.peer_client(node, &address, ChannelKind::Control));
        Box::pin(async move {
            Ok(client?
                .has_session(pb::SessionId::from(session))
                .await?
                .into_inner())
        })
    }
}
