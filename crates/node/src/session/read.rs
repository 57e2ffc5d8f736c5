use std::time::Instant;

use trellis_types::{ConnectionId, JobId, SessionId, TubeName};

/// A read that a connection waits for.
#[derive(Clone, Debug)]
pub(crate) struct PendingRead {
    pub(crate) connection: ConnectionId,
    pub(crate) slot: u64,
    pub(crate) query: ReadQuery,
    /// When it could first be made.
    pub(crate) waiting_since: Instant,
}

/// What is to be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadQuery {
    /// Whether these tubes have nothing for a `reserve-with-timeout 0`.
    Poll(Vec<TubeName>),
    Peek(JobId),
    PeekReady(TubeName),
    PeekDelayed(TubeName),
    PeekBuried(TubeName),
    StatsJob(JobId),
    StatsTube(TubeName),
    Stats,
    ListTubes,
    /// Whether the session that has reserved this job still exists. If not, the command claims the job again.
    Holder(JobId, SessionId),
}
