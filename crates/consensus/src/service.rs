//! The gRPC service for Raft messages.

use futures::{StreamExt, stream::BoxStream};
use tonic::{Request, Response, Status, Streaming};
use trellis_rpc::{
    GRPC_MESSAGE_BYTES_MAX,
    pb::{self, raft_server::RaftServer},
};

use crate::RaftInbound;

type GrpcResult<T> = Result<Response<T>, Status>;

/// Exposes a [`RaftInbound`] as a gRPC service.
#[derive(Clone)]
pub struct RaftService(RaftInbound);

impl RaftService {
    pub(crate) fn server(inbound: RaftInbound) -> RaftServer<Self> {
        RaftServer::new(Self(inbound))
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl pb::raft_server::Raft for RaftService {
    type AppendStream = BoxStream<'static, Result<pb::AppendReply, Status>>;
    type HeartbeatsStream = BoxStream<'static, Result<pb::AppendReply, Status>>;
    type SnapshotStream = BoxStream<'static, Result<pb::SnapshotReply, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> GrpcResult<Self::AppendStream> {
        Ok(Response::new(self.0.append(request.into_inner())?))
    }

    async fn heartbeats(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> GrpcResult<Self::HeartbeatsStream> {
        let inbound = self.0.clone();
        let replies = request.into_inner().then(move |request| {
            let inbound = inbound.clone();
            async move { inbound.heartbeat(request?).await }
        });
        Ok(Response::new(replies.boxed()))
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> GrpcResult<pb::VoteReply> {
        Ok(Response::new(self.0.vote(request.into_inner()).await?))
    }

    async fn pre_vote(&self, request: Request<pb::VoteRequest>) -> GrpcResult<pb::VoteReply> {
        Ok(Response::new(self.0.pre_vote(request.into_inner()).await?))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotPart>>,
    ) -> GrpcResult<Self::SnapshotStream> {
        Ok(Response::new(self.0.snapshot(request.into_inner())?))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferRequest>,
    ) -> GrpcResult<pb::TransferReply> {
        Ok(Response::new(
            self.0.transfer_leader(request.into_inner()).await?,
        ))
    }
}
