//! A node's role in Raft.

use trellis_types::NodeId;

/// A node's current role in its Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The node considers itself the leader.
    /// [`Consensus::quorum_ack_age`](crate::Consensus::quorum_ack_age) shows whether a majority
    /// still acknowledges it.
    Leader { term: u64 },
    /// The node is a voter that is neither leading nor campaigning.
    Follower {
        /// The highest term that the node has seen.
        term: u64,
        /// The leader of that term, if the node knows it.
        leader: Option<NodeId>,
    },
    /// The node is campaigning for leadership.
    Candidate {
        /// The term that the node is campaigning for.
        term: u64,
    },
    /// The node receives the log but is not a voter.
    Learner {
        /// The highest term that the node has seen.
        term: u64,
        /// The leader of that term, if the node knows it.
        leader: Option<NodeId>,
    },
    /// Raft has not started yet, or has stopped.
    Stopped,
}

impl Role {
    /// Returns the term if this node is the leader.
    pub fn leader_term(self) -> Option<u64> {
        match self {
            Self::Leader { term } => Some(term),
            _ => None,
        }
    }

    /// Returns the leader if this node is a follower or learner and knows it.
    pub fn followed_leader(self) -> Option<NodeId> {
        match self {
            Self::Follower { leader, .. } | Self::Learner { leader, .. } => leader,
            _ => None,
        }
    }
}
