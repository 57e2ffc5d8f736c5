//! openraft's identifiers and membership types, instantiated for this crate's node IDs.

use openraft::{Vote, impls::leader_id_adv};
use trellis_types::NodeId;

/// A [`Member`](crate::Member) without its ID, which openraft stores separately.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberInfo {
    /// See [`Member::name`](crate::Member::name).
    pub name: String,
    /// See [`Member::address`](crate::Member::address).
    pub address: String,
}

/// The term and node ID of a leader.
pub type LeaderId = leader_id_adv::LeaderId<u64, NodeId>;

/// openraft's identifier of a log entry. The rest of the code uses [`Position`](crate::Position).
pub type LogId = openraft::LogId<LeaderId>;

/// A node's current term, the node that it voted for or follows, and whether a majority granted
/// that vote.
pub type RaftVote = Vote<LeaderId>;

/// openraft's form of a [`Membership`](crate::Membership), which has no position.
pub type RaftMembership = openraft::Membership<NodeId, MemberInfo>;

/// A membership with the ID of the log entry that set it.
pub type StoredMembership = openraft::StoredMembership<LeaderId, RaftMembership>;
