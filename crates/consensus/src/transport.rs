use futures::{future::BoxFuture, stream::BoxStream};
use trellis_rpc::pb;

use crate::Member;

/// Why a member did not answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// No connection, or the member does not take part (yet): try again after a pause.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The connection broke underway: try again at once.
    #[error("connection lost: {0}")]
    Broken(String),
    /// Nothing came in time.
    #[error("timed out waiting for a response")]
    Timeout,
}

/// Result of a call to a member.
pub type TransportResult<T> = Result<T, TransportError>;

/// Carries Raft's messages to members. Calls to one member and kind of message keep their order;
/// heartbeats and votes are never behind log entries or snapshots.
pub trait Transport: Send + Sync + 'static {
    /// Log entries, pipelined; replies in the order of the requests.
    fn append(
        &self,
        to: &Member,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> BoxFuture<'static, TransportResult<BoxStream<'static, TransportResult<pb::AppendReply>>>>;

    /// A heartbeat.
    fn heartbeat(
        &self,
        to: &Member,
        request: pb::AppendRequest,
    ) -> BoxFuture<'static, TransportResult<pb::AppendReply>>;

    /// Asks for a vote.
    fn vote(
        &self,
        to: &Member,
        request: pb::VoteRequest,
    ) -> BoxFuture<'static, TransportResult<pb::VoteReply>>;

    /// Asks whether a vote would be granted.
    fn pre_vote(
        &self,
        to: &Member,
        request: pb::VoteRequest,
    ) -> BoxFuture<'static, TransportResult<pb::VoteReply>>;

    /// A snapshot in parts: the manifest first, and the rest when a reply says from where.
    fn snapshot(
        &self,
        to: &Member,
        parts: BoxStream<'static, pb::SnapshotPart>,
    ) -> BoxFuture<'static, TransportResult<BoxStream<'static, TransportResult<pb::SnapshotReply>>>>;

    /// Tells of a leadership transfer.
    fn transfer_leader(
        &self,
        to: &Member,
        request: pb::TransferRequest,
    ) -> BoxFuture<'static, TransportResult<pb::TransferReply>>;
}
