//! Sends Raft messages to other members over gRPC.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{FutureExt, Stream, StreamExt, future::BoxFuture, stream::BoxStream};
use tonic::{Code, Response, Status};
use trellis_rpc::{
    ChannelKind, PeerChannel, Peers, StreamedCalls,
    pb::{self, raft_client::RaftClient},
};

use crate::{Member, Transport, TransportError, TransportResult};

/// The [`Transport`] of a real cluster. Appends, heartbeats and snapshots use separate connections.
/// Votes and leadership transfers share the heartbeat connection.
#[derive(Clone)]
pub struct GrpcTransport {
    peers: Peers,
    heartbeats: Arc<StreamedCalls<pb::AppendRequest, pb::AppendReply>>,
}

impl GrpcTransport {
    pub fn new(peers: Peers) -> Self {
        Self {
            peers,
            heartbeats: Arc::default(),
        }
    }

    /// Makes one gRPC call to the member `to`, on its channel of the given kind.
    fn call_peer<T, F>(
        &self,
        to: &Member,
        channel_kind: ChannelKind,
        call: impl FnOnce(RaftClient<PeerChannel>) -> F + Send + 'static,
    ) -> BoxFuture<'static, TransportResult<T>>
    where
        T: Send + 'static,
        F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        let client = self.peers.raft_client(to.id, &to.address, channel_kind);
        async move {
            let client = client.map_err(transport_error)?;
            Ok(call(client).await.map_err(transport_error)?.into_inner())
        }
        .boxed()
    }
}

impl Transport for GrpcTransport {
    fn append(
        &self,
        to: &Member,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> BoxFuture<'static, TransportResult<BoxStream<'static, TransportResult<pb::AppendReply>>>>
    {
        let call = self.call_peer(to, ChannelKind::Append, move |mut client| async move {
            client.append(RequestStream(requests)).await
        });
        async move {
            Ok(call
                .await?
                .map(|reply| reply.map_err(transport_error))
                .boxed())
        }
        .boxed()
    }

    fn heartbeat(
        &self,
        to: &Member,
        request: pb::AppendRequest,
    ) -> BoxFuture<'static, TransportResult<pb::AppendReply>> {
        let (heartbeats, node) = (self.heartbeats.clone(), to.id);
        self.call_peer(to, ChannelKind::Heartbeat, move |mut client| async move {
            let open = move |requests| async move { client.heartbeats(requests).await };
            let reply = heartbeats.call(node, request, open).await;
            reply.map(Response::new)
        })
    }

    fn vote(
        &self,
        to: &Member,
        request: pb::VoteRequest,
    ) -> BoxFuture<'static, TransportResult<pb::VoteReply>> {
        self.call_peer(to, ChannelKind::Heartbeat, move |mut client| async move {
            client.vote(request).await
        })
    }

    fn pre_vote(
        &self,
        to: &Member,
        request: pb::VoteRequest,
    ) -> BoxFuture<'static, TransportResult<pb::VoteReply>> {
        self.call_peer(to, ChannelKind::Heartbeat, move |mut client| async move {
            client.pre_vote(request).await
        })
    }

    fn snapshot(
        &self,
        to: &Member,
        parts: BoxStream<'static, pb::SnapshotPart>,
    ) -> BoxFuture<'static, TransportResult<BoxStream<'static, TransportResult<pb::SnapshotReply>>>>
    {
        let call = self.call_peer(to, ChannelKind::Snapshot, move |mut client| async move {
            client.snapshot(RequestStream(parts)).await
        });
        async move {
            Ok(call
                .await?
                .map(|reply| reply.map_err(transport_error))
                .boxed())
        }
        .boxed()
    }

    fn transfer_leader(
        &self,
        to: &Member,
        request: pb::TransferRequest,
    ) -> BoxFuture<'static, TransportResult<pb::TransferReply>> {
        self.call_peer(to, ChannelKind::Heartbeat, move |mut client| async move {
            client.transfer_leader(request).await
        })
    }
}

/// Wraps a boxed stream in a concrete type. Without it, the compiler cannot prove that tonic's
/// futures are `Send`.
struct RequestStream<T>(BoxStream<'static, T>);

impl<T> Stream for RequestStream<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.poll_next_unpin(context)
    }
}

/// Classifies a gRPC error. openraft backs off if the member is unreachable or has refused the
/// call, and retries at once if the connection broke during the call.
fn transport_error(status: Status) -> TransportError {
    let reason = format!("{:?}: {}", status.code(), status.message());
    match status.code() {
        Code::DeadlineExceeded => TransportError::Timeout,
        Code::Cancelled | Code::Unknown | Code::Internal | Code::Aborted => {
            TransportError::Broken(reason)
        }
        _ => TransportError::Unreachable(reason),
    }
}
