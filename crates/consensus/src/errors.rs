use trellis_types::NodeId;

use crate::UnsupportedLevelError;

/// Why Raft could not be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The timings contradict each other.
    #[error("{0}")]
    Settings(String),
    /// The log or the state cannot be read, or do not fit together.
    #[error("cannot load the log and the state: {0}")]
    Storage(String),
    /// The log to be replayed goes beyond what this binary understands.
    #[error(transparent)]
    UnsupportedLevel(#[from] UnsupportedLevelError),
}

/// Why a proposal has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node does not lead in that term, or a majority has not acknowledged it lately: surely
    /// nothing was appended.
    #[error("not the leader")]
    NotLeader {
        /// Who leads, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// It was appended and leadership was lost: it may still be committed.
    #[error("the outcome of the proposal is unknown")]
    OutcomeUnknown,
    /// Raft does not run.
    #[error("raft has stopped")]
    Stopped,
}

/// Why there is no read index.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Ask the leader.
    #[error("not the leader")]
    NotLeader {
        /// Who leads, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// No majority confirmed the leadership in time.
    #[error("no majority responded")]
    NoMajority,
    /// Raft does not run.
    #[error("raft has stopped")]
    Stopped,
}

/// Why the membership did not change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Ask the leader.
    #[error("not the leader")]
    NotLeader {
        /// Who leads, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// Another change is under way, or it makes no sense now.
    #[error("{0}")]
    Refused(String),
    /// Leadership was lost meanwhile: it may still happen.
    #[error("the outcome of the change is unknown")]
    OutcomeUnknown,
    /// Raft does not run.
    #[error("raft has stopped")]
    Stopped,
}

/// The time is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct Elapsed;
