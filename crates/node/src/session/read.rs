//! Reads that sessions ask the node to perform. They do not enter the log (design 8).

use std::{sync::Arc, time::Instant};

use trellis_types::{ConnectionId, JobId, SessionId, TubeName};

use crate::ClientRights;

/// A read that a session is waiting for.
#[derive(Clone, Debug)]
pub(crate) struct PendingRead {
    pub(crate) connection: ConnectionId,
    pub(crate) slot: u64,
    pub(crate) query: ReadQuery,
    /// When the read's commit timeout started.
    pub(crate) waiting_since: Instant,
}

/// What a read looks up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadQuery {
    /// Whether these tubes have no job for a zero-timeout reserve or pull. If so, the request needs
    /// no log entry (design 6.2).
    Poll(Vec<TubeName>),
    Peek(JobId),
    PeekReady(TubeName),
    PeekDelayed(TubeName),
    PeekBuried(TubeName),
    StatsJob(JobId),
    StatsTube(TubeName),
    Stats,
    ListTubes,
    /// Whether the tube of a `pause-tube` is unused. If it is not, the command is submitted.
    BeforePause(TubeName),
    /// Whether the session that has reserved this job still exists. If it does not, the claim is
    /// submitted again.
    Holder(JobId, SessionId),
    Rights(RightsCheck),
}

/// A step of a permission check that must finish before a request is allowed or refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RightsCheck {
    /// Looks up the job's [`JobLocation`], because the permission depends on the job's tube.
    Job(JobId),
    /// Checks that this tube exists, or that creating it keeps the client within its tube limit.
    Share(TubeName, Arc<ClientRights>),
    /// The delay before a reserve is refused.
    RefusedReserve,
}

pub(crate) struct JobLocation {
    pub(crate) tube: TubeName,
    /// Whether the asking session has reserved the job.
    pub(crate) is_held: bool,
}

impl ReadQuery {
    /// Returns whether this read decides the outcome of a command. It then needs a read index even
    /// if reads are local.
    pub(crate) fn is_for_command(&self) -> bool {
        matches!(self, Self::Poll(_) | Self::BeforePause(_) | Self::Rights(_))
    }
}
