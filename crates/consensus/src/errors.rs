//! The errors that `Consensus` returns.

use trellis_types::NodeId;

use crate::UnsupportedLevelError;

/// The reason why a node's Raft instance could not be created.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The timing settings contradict each other.
    #[error("{0}")]
    Settings(String),
    /// The log or the stored state cannot be read, or they are inconsistent with each other.
    #[error("cannot load the log and the state: {0}")]
    Storage(String),
    /// Replaying the log would raise the feature level beyond what this binary supports.
    #[error(transparent)]
    UnsupportedLevel(#[from] UnsupportedLevelError),
}

/// The reason why a proposal did not return an applied index.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader of the given term, or no majority has acknowledged it recently.
    /// The entry was not appended.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// The entry may have been appended, but this node lost leadership or stopped before applying
    /// it. It may still be committed.
    #[error("the outcome of the proposal is unknown")]
    OutcomeUnknown,
    /// Raft has not started yet, or has stopped.
    #[error("raft has stopped")]
    Stopped,
}

/// The reason why a read index could not be obtained.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Only the leader can provide a read index.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// No majority confirmed this node's leadership in time.
    #[error("no majority responded")]
    NoMajority,
    /// Raft has not started yet, or has stopped.
    #[error("raft has stopped")]
    Stopped,
}

/// The reason why a change of membership or leadership did not complete.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Only the leader can make this change.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// Another change is in progress, or this one is invalid in the current state.
    #[error("{0}")]
    Refused(String),
    /// The change timed out, or this node lost leadership during it. It may still take effect.
    #[error("the outcome of the change is unknown")]
    OutcomeUnknown,
    /// Raft has not started yet, or has stopped.
    #[error("raft has stopped")]
    Stopped,
}

/// A wait reached its time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct Elapsed;
