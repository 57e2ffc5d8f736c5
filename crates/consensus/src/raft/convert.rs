//! Conversions between openraft's types, this crate's types and protobuf messages.

use std::collections::BTreeMap;

use openraft::vote::RaftLeaderId;
use trellis_rpc::pb;
use trellis_types::NodeId;

use super::{LeaderId, LogId, MemberInfo, RaftMembership, RaftVote, StoredMembership};
use crate::{Member, Membership, Position};

impl From<LogId> for Position {
    fn from(id: LogId) -> Self {
        Self {
            term: id.leader_id.term,
            leader: id.leader_id.node_id,
            index: id.index,
        }
    }
}

impl From<Position> for LogId {
    fn from(position: Position) -> Self {
        Self::new(
            LeaderId::new(position.term, position.leader),
            position.index,
        )
    }
}

impl From<Position> for pb::LogId {
    fn from(position: Position) -> Self {
        Self {
            term: position.term,
            leader: position.leader.0,
            index: position.index,
        }
    }
}

impl From<pb::LogId> for Position {
    fn from(id: pb::LogId) -> Self {
        Self {
            term: id.term,
            leader: NodeId(id.leader),
            index: id.index,
        }
    }
}

pub(crate) fn log_id_to_pb(id: Option<LogId>) -> Option<pb::LogId> {
    id.map(|id| Position::from(id).into())
}

pub(crate) fn log_id_from_pb(id: Option<pb::LogId>) -> Option<LogId> {
    id.map(|id| Position::from(id).into())
}

pub(crate) fn vote_to_pb(vote: RaftVote) -> pb::Vote {
    pb::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.node_id.0,
        committed: vote.committed,
    }
}

pub(crate) fn vote_from_pb(vote: pb::Vote) -> RaftVote {
    RaftVote {
        leader_id: LeaderId::new(vote.term, NodeId(vote.node)),
        committed: vote.committed,
    }
}

impl From<&Member> for pb::Member {
    fn from(member: &Member) -> Self {
        let Member { id, name, address } = member.clone();
        Self {
            id: id.0,
            name,
            address,
        }
    }
}

impl From<Member> for MemberInfo {
    fn from(member: Member) -> Self {
        let Member {
            id: _,
            name,
            address,
        } = member;
        Self { name, address }
    }
}

impl MemberInfo {
    pub(crate) fn to_member(&self, id: NodeId) -> Member {
        let Self { name, address } = self.clone();
        Member { id, name, address }
    }
}

impl From<pb::Member> for Member {
    fn from(member: pb::Member) -> Self {
        let pb::Member { id, name, address } = member;
        Self {
            id: NodeId(id),
            name,
            address,
        }
    }
}

impl From<&Membership> for pb::Membership {
    fn from(membership: &Membership) -> Self {
        let ids = |set: &std::collections::BTreeSet<NodeId>| set.iter().map(|id| id.0).collect();
        Self {
            position: membership.position.map(Into::into),
            voters: membership
                .voters
                .iter()
                .map(|set| pb::Voters { ids: ids(set) })
                .collect(),
            members: membership.members.values().map(Into::into).collect(),
        }
    }
}

impl From<pb::Membership> for Membership {
    fn from(membership: pb::Membership) -> Self {
        let voters = membership.voters.into_iter();
        let members = membership.members.into_iter().map(Member::from);
        Self {
            position: membership.position.map(Into::into),
            voters: voters
                .map(|set| set.ids.into_iter().map(NodeId).collect())
                .collect(),
            members: members.map(|member| (member.id, member)).collect(),
        }
    }
}

impl From<&StoredMembership> for Membership {
    fn from(stored: &StoredMembership) -> Self {
        Self {
            position: stored.log_id().map(Into::into),
            ..Self::from(stored.membership())
        }
    }
}

impl From<&RaftMembership> for Membership {
    fn from(membership: &RaftMembership) -> Self {
        let members: BTreeMap<_, _> = membership
            .nodes()
            .map(|(id, info)| (*id, info.to_member(*id)))
            .collect();
        Self {
            position: None,
            voters: membership.get_joint_config().clone(),
            members,
        }
    }
}

impl Membership {
    /// Converts this to openraft's membership, which has no position. Fails if a set of voters is
    /// empty or a voter is not a member.
    pub(crate) fn to_raft(&self) -> Result<RaftMembership, String> {
        let nodes = self.members.values().cloned();
        let nodes: BTreeMap<_, _> = nodes
            .map(|member| (member.id, MemberInfo::from(member)))
            .collect();
        RaftMembership::new(self.voters.clone(), nodes).map_err(|error| error.to_string())
    }

    pub(crate) fn to_stored(&self) -> Result<StoredMembership, String> {
        Ok(StoredMembership::new(
            self.position.map(Into::into),
            self.to_raft()?,
        ))
    }
}
