use std::collections::HashMap;

use futures::{StreamExt, future::BoxFuture, stream::BoxStream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::Status;
use trellis_consensus::Consensus;
use trellis_rpc::{
    Lane, MESSAGE_BYTES_MAX, PeerChannel, Peers,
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
        up: mpsc::Receiver<pb::ForwardUp>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<pb::ForwardDown, Status>>, Status>>;

    /// Asks `leader` from which index on state may be read.
    fn read_index(&self, leader: NodeId) -> BoxFuture<'static, Result<pb::ReadIndexReply, Status>>;

    /// Opens the stream that this node's clients share to the node of another group at `address`.
    #[allow(clippy::type_complexity)]
    fn link(
        &self,
        address: String,
        up: mpsc::UnboundedReceiver<pb::LinkUps>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<pb::LinkDowns, Status>>, Status>> {
        let _ = up;
        Box::pin(async move {
            Err(Status::unimplemented(format!(
                "cannot connect to {address}"
            )))
        })
    }

    /// Asks `node` for what its front end counts.
    fn census(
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
    links: Mutex<HashMap<String, PeerChannel>>,
}

impl GrpcPeers {
    /// Reaches the members of `consensus` over `peers`.
    pub fn new(peers: Peers, consensus: Consensus) -> Self {
        Self {
            peers,
            consensus,
            links: Mutex::default(),
        }
    }

    fn link_to(&self, address: &str) -> Result<PeerChannel, Status> {
        let mut links = self.links.lock();
        if let Some(known) = links.get(address) {
            return Ok(known.clone());
        }
        let new = self
            .peers
            .channel(NodeId::default(), address, Lane::Control)?;
        links.insert(address.to_owned(), new.clone());
        Ok(new)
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
        up: mpsc::Receiver<pb::ForwardUp>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<pb::ForwardDown, Status>>, Status>>
    {
        let client = self
            .address(leader)
            .and_then(|address| self.peers.peer(leader, &address, Lane::Forward));
        Box::pin(async move {
            let down = client?.forward(ReceiverStream::new(up)).await?;
            Ok(down.into_inner().boxed())
        })
    }

    fn link(
        &self,
        address: String,
        up: mpsc::UnboundedReceiver<pb::LinkUps>,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<pb::LinkDowns, Status>>, Status>> {
        let channel = self.link_to(&address);
        Box::pin(async move {
            let mut client = LinkClient::new(channel?)
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX);
            let down = client.sessions(UnboundedReceiverStream::new(up)).await?;
            Ok(down.into_inner().boxed())
        })
    }

    fn read_index(&self, leader: NodeId) -> BoxFuture<'static, Result<pb::ReadIndexReply, Status>> {
        let client = self
            .address(leader)
            .and_then(|address| self.peers.peer(leader, &address, Lane::Control));
        Box::pin(async move {
            let reply = client?.read_index(pb::ReadIndexRequest {}).await?;
            Ok(reply.into_inner())
        })
    }

    fn census(
        &self,
        node: NodeId,
        request: pb::CensusRequest,
    ) -> BoxFuture<'static, Result<pb::CensusReply, Status>> {
        let client = self
            .address(node)
            .and_then(|address| self.peers.peer(node, &address, Lane::Control));
        Box::pin(async move { Ok(client?.census(request).await?.into_inner()) })
    }

    fn has_session(
        &self,
        session: SessionId,
    ) -> BoxFuture<'static, Result<pb::HasSessionReply, Status>> {
        let node = session.origin.node;
        let client = self
            .address(node)
            .and_then(|address| self.peers.peer(node, &address, Lane::Control));
        Box::pin(async move {
            Ok(client?
                .has_session(pb::Session::from(session))
                .await?
                .into_inner())
        })
    }
}
