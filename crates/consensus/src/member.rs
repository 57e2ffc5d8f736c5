//! Members, memberships and log positions, as types that are independent of openraft.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use trellis_types::NodeId;

/// A node of the Raft group, as recorded in the replicated membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// An ID is never reused after its node has been removed.
    pub id: NodeId,
    /// A stable name such as `trellis-0`. A replacement node has the name of the node that it
    /// replaces.
    pub name: String,
    /// The `host:port` of the node's peer listener. A DNS name is stored unresolved.
    pub address: String,
}

/// Identifies a log entry. A greater position is more recent, and equal positions denote the same
/// entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Position {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The leader that proposed the entry.
    pub leader: NodeId,
    /// The entry's index in the log. Indexes start at 0 and have no gaps.
    pub index: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}.{}", self.term, self.leader, self.index)
    }
}

/// The voters and learners of a Raft group, as set by one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The entry that set this membership, or `None` if there is none yet.
    pub position: Option<Position>,
    /// One set of voters, or two during a joint membership change. A decision needs a majority of
    /// each set.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// All members, both voters and learners.
    pub members: BTreeMap<NodeId, Member>,
}

impl Membership {
    /// Returns whether `node` is in any set of voters.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.iter().any(|node_set| node_set.contains(&node))
    }

    /// Returns whether a voter or learner has this name.
    pub fn has_name(&self, name: &str) -> bool {
        self.members.values().any(|member| member.name == name)
    }

    /// Returns the union of the sets of voters.
    pub fn all_voters(&self) -> BTreeSet<NodeId> {
        self.voters.iter().flatten().copied().collect()
    }

    /// Returns how many voters may fail while the others remain a majority.
    pub fn minority(&self) -> usize {
        let sizes = self.voters.iter().map(BTreeSet::len);
        sizes.min().unwrap_or(0).saturating_sub(1) / 2
    }

    /// Returns whether `nodes` contain a majority of every set of voters. An empty membership has
    /// no majority.
    pub fn is_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        !self.voters.is_empty()
            && self
                .voters
                .iter()
                .all(|node_set| node_set.intersection(nodes).count() > node_set.len() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_joint_membership_needs_a_majority_of_both_sets() {
        let membership = Membership {
            voters: vec![node_set(&[1, 2, 3]), node_set(&[2, 3, 4])],
            ..Membership::default()
        };
        assert!(membership.is_majority(&node_set(&[2, 3])));
        assert!(!membership.is_majority(&node_set(&[1, 2])));
        assert!(!Membership::default().is_majority(&node_set(&[1])));
        assert_eq!(membership.all_voters(), node_set(&[1, 2, 3, 4]));
    }

    #[test]
    fn positions_are_ordered_by_term_then_leader_then_index() {
        let position = |term, leader, index| Position {
            term,
            leader: NodeId(leader),
            index,
        };
        assert!(position(2, 1, 1) > position(1, 9, 9));
        assert!(position(2, 2, 1) > position(2, 1, 9));
        assert!(position(2, 2, 2) > position(2, 2, 1));
    }
}
