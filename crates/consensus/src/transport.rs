//! The interface for sending Raft messages to other members.

use futures::{future::BoxFuture, stream::BoxStream};
use trellis_rpc::pb;

use crate::Member;

/// The reason why a call to a member failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// There is no connection, or the member refused the call. The caller should back off before it
    /// retries.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The connection broke during the call. The caller may retry at once.
    #[error("connection lost: {0}")]
    Broken(String),
    /// No response arrived in time.
    #[error("timed out waiting for a response")]
    Timeout,
}

/// The result of a call to a member.
pub type TransportResult<T> = Result<T, TransportError>;

/// Sends Raft messages to members. The messages of one stream keep their order. Heartbeats and
/// votes must not queue behind log entries or snapshots.
pub trait Transport: Send + Sync + 'static {
    /// Opens a pipelined stream of appends. The replies arrive in request order.
    fn append(
        &self,
        to: &Member,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> BoxFuture<'static, TransportResult<BoxStream<'static, TransportResult<pb::AppendReply>>>>;

    fn heartbeat(
        &self,
        to: &Member,
        request: pb::AppendRequest,
    ) -> BoxFuture<'static, TransportResult<pb::AppendReply>>;

    /// Requests the member's vote.
    fn vote(
        &self,
        to: &Member,
        request: pb::VoteRequest,
    ) -> BoxFuture<'static, TransportResult<pb::VoteReply>>;

    /// Checks whether the member would grant its vote.
    fn pre_vote(
        &self,
        to: &Member,
        request: pb::VoteRequest,
    ) -> BoxFuture<'static, TransportResult<pb::VoteReply>>;

    /// Streams a snapshot. `parts` yields the manifest first, and the chunks once the first reply
    /// has said where to start.
    fn snapshot(
        &self,
        to: &Member,
        parts: BoxStream<'static, pb::SnapshotPart>,
    ) -> BoxFuture<'static, TransportResult<BoxStream<'static, TransportResult<pb::SnapshotReply>>>>;

    /// Announces a leadership transfer to the member.
    fn transfer_leader(
        &self,
        to: &Member,
        request: pb::TransferRequest,
    ) -> BoxFuture<'static, TransportResult<pb::TransferReply>>;
}
