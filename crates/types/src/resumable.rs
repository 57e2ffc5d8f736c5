//! The values that `trellis proxy` and the state machine exchange to resume a session (ADR 0022).

use crate::Timestamp;

/// Identifies a resumable session. It is a hash of the secret that only the session's proxy knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionKey(pub [u64; 2]);

/// The position of a write in its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WriteNumber {
    /// A session numbers its writes from 1, without gaps.
    pub number: u64,
    /// The proxy has received the replies to all writes with a lower number than this.
    pub first_unanswered: u64,
    /// The latest cluster time that the proxy had heard when it sent the write.
    pub time: Timestamp,
}

/// A proxy's request to move a session to the node that receives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ResumeRequest {
    /// Counts the attempts to resume the session, from 1.
    pub generation: u64,
    /// The proxy has received the replies to all writes with a lower number than this.
    pub first_unanswered: u64,
    /// The time of the oldest unanswered write other than a reserve or, if there is none, the
    /// current cluster time.
    pub time: Timestamp,
    /// The client believes that it has reserved a job.
    pub has_jobs: bool,
    /// The client has half-closed or disconnected, so a job whose `RESERVED` was lost must be
    /// released.
    pub has_hung_up: bool,
}

/// Why the cluster does not resume a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ResumeRefusal {
    /// The session's record, or one of its reservations, was kept for as long as it could be.
    Expired,
    /// A later attempt has resumed the session.
    Superseded,
    /// The reply to a write was not recorded, although a later write was executed.
    MissingReply,
    /// The records of all sessions have reached their size limit.
    OutOfMemory,
    /// Another group may have executed an unanswered write.
    OtherGroup,
}
