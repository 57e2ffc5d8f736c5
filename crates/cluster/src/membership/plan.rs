//! The leader's decisions about membership, as pure functions of a [`ClusterView`].
//!
//! A node first joins as a learner ([`ClusterView::check_join`]). The leader then calls
//! [`next_step`] repeatedly and carries out one step at a time, until the learner is a voter. No
//! plan is stored: each step follows from the current view, so a new leader continues an
//! interrupted change.
//!
//! A member is *dead* if it is not active and has no open incarnation, so that it cannot be serving
//! clients. A voter is *active* while it serves clients, and a learner while it reports. A drained
//! voter is not active, but still *votes*. A learner with the name of a dead voter is that voter's
//! *replacement*. One joint change promotes the replacement and removes the dead voter, so the
//! number of voters stays the same.
//!
//! Invariants:
//! - A name is given to a new ID only if every member with that name is dead.
//! - A learner is promoted only if it reports, has caught up and is not quarantined. The other
//!   voters must vote, with the exception below.
//! - New nodes join one at a time. A replacement does not wait for another learner, nor for a dead
//!   voter whose own replacement is ready, because either would deadlock (ADR 0006).
//! - A voter is not removed merely because it is unreachable.
//!
//! See design 12.4.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use trellis_consensus::{Member, Membership};
use trellis_queue::SERVING_LEVEL;
use trellis_types::NodeId;

use crate::health::stall::STALL_TIMEOUT;

/// The maximum [`MemberView::sync_delay`] at which a learner may be promoted. A voter that is
/// further behind counts as late (design 18.1).
const PROMOTION_DELAY_MAX: Duration = STALL_TIMEOUT;

/// The leader's view of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberView {
    /// Whether the member serves clients. This field and the next five come from `health::contact`,
    /// and are true for the leader itself.
    pub serves: bool,
    /// Whether the member takes part in replication, and is not excluded for low disk space.
    pub stores: bool,
    /// Whether the member has just sent a report. A learner may have no incarnation yet, and must
    /// not vote before it has reported its disk space, or the leader would refuse puts until it
    /// has.
    pub reports: bool,
    /// Whether the member's process responds, as a learner's does before it reports.
    pub runs: bool,
    /// Whether the member has answered a hello since it stopped serving clients.
    pub answers_hello: bool,
    /// Whether the member has recently acknowledged a Raft message.
    pub acknowledges: bool,
    /// Whether the state machine has an open incarnation for the member, which may then still be
    /// serving clients.
    pub has_open_incarnation: bool,
    /// The number of entries by which the member trails the leader's log, if known.
    pub lag: Option<u64>,
    /// The time since the commit of the oldest entry that the member has not synced, if known.
    pub sync_delay: Option<Duration>,
    /// The highest feature level that the member's binary supports, if that is known.
    pub level: Option<u32>,
    /// The peer address in the member's configuration, if it has reported one that the leader uses.
    pub address: Option<String>,
    /// Whether the member is quarantined. It must then not become the leader or be promoted.
    pub quarantined: bool,
    /// Whether the member is slow, or has reported that it should not lead.
    pub unfit: bool,
    /// Whether the member is draining, and the cluster does not need it. Only a view for a
    /// leadership transfer has this field and the next.
    pub draining: bool,
    /// Whether the member counts in the assessment.
    pub counts: bool,
}

/// What a leader demands of its successor, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Successor {
    /// Any voter that acknowledges Raft messages and is not quarantined.
    Any,
    /// The same, unless all of those are draining and would pass leadership on.
    NotDraining,
    /// A voter that is fit to lead and has caught up.
    Fit,
    /// Such a voter, if it also counts in the assessment.
    Counting,
}

impl MemberView {
    fn has_caught_up(&self) -> bool {
        self.sync_delay
            .is_some_and(|delay| delay <= PROMOTION_DELAY_MAX)
    }
}

/// The inputs of the leader's membership decisions. It is a plain value, so that tests can
/// construct one.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterView {
    /// The ID of this node, which is the leader.
    pub leader: NodeId,
    /// The latest membership in the log, committed or not.
    pub membership: Membership,
    /// Nothing is known about a member that has no entry here.
    pub member_views: BTreeMap<NodeId, MemberView>,
    /// The replicated feature level.
    pub level: u32,
    /// The highest feature level that a node has requested, or that all members have supported for
    /// long enough. 0 if there is none.
    pub target_level: u32,
    /// The IDs of the nodes that have had an incarnation and are not retired. Those that are no
    /// longer members still need to be retired.
    pub unretired: BTreeSet<NodeId>,
}

/// One step that the leader takes to bring the membership up to date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembershipStep {
    /// Complete a joint configuration that an interrupted change has left.
    FinishJoint,
    /// Record that the ID of a former member must never be used again.
    Retire(NodeId),
    /// Record the member's new peer address.
    UpdateAddress(Member),
    /// Promote a learner and remove the dead voter with the same name, in one joint change.
    Replace {
        /// The voter to remove.
        dead: NodeId,
        /// The learner to promote.
        new: NodeId,
    },
    /// Promote the learner to voter.
    Promote(NodeId),
    /// Remove a dead learner whose name a newer learner has taken.
    RemoveLearner(NodeId),
    /// Raise the feature level to this one, which every member supports.
    RaiseLevel(u32),
    /// There is nothing to do now. Each message says why a learner cannot be promoted yet.
    Idle(Vec<String>),
}

/// Returns the next step. The caller completes it before it asks again, so changes do not overlap.
///
/// The feature level rises only while there is no learner, so that it does not change during a
/// membership change. See design 12 and 13.
pub(crate) fn next_step(cluster_view: &ClusterView) -> MembershipStep {
    let membership = &cluster_view.membership;
    if membership.voters.len() > 1 {
        return MembershipStep::FinishJoint;
    }
    let voters = membership.voters.first().cloned().unwrap_or_default();
    let is_removed = |id: &&NodeId| !membership.members.contains_key(id);
    if let Some(id) = cluster_view.unretired.iter().find(is_removed) {
        return MembershipStep::Retire(*id);
    }
    if let Some(moved) = membership
        .members
        .values()
        .find_map(|member| cluster_view.with_new_address(member))
    {
        return MembershipStep::UpdateAddress(moved);
    }
    let learners: Vec<&Member> = membership
        .members
        .values()
        .filter(|member| !voters.contains(&member.id))
        .collect();
    let mut waiting = Vec::new();
    for learner in &learners {
        let is_newer_learner = |other: &&&Member| {
            other.name == learner.name
                && other.id != learner.id
                && cluster_view.may_be_alive(other.id)
        };
        if !cluster_view.may_be_alive(learner.id)
            && learners.iter().any(|other| is_newer_learner(&other))
        {
            return MembershipStep::RemoveLearner(learner.id);
        }
        match cluster_view.promotion_step(learner, &voters) {
            Ok(step) => return step,
            Err(reason) => waiting.push(reason),
        }
    }
    if learners.is_empty()
        && let Some(level) = cluster_view.next_level()
    {
        return MembershipStep::RaiseLevel(level);
    }
    MembershipStep::Idle(waiting)
}

/// Why the leader refuses a membership change. The message tells the operator what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("no member has the name or ID {0:?}; see `trellis member list`")]
    UnknownMember(String),
    /// The named node is still a learner, and new nodes join one at a time.
    #[error("{0} is still joining the cluster: wait for it, or remove it first")]
    JoinInProgress(String),
    /// A member with the same name may still be alive.
    #[error(
        "the name {name:?} belongs to node {owner}, which is running or whose lease has not expired yet; wait, or \
         give the new node a different name"
    )]
    NameTaken {
        name: String,
        /// The member that has the name.
        owner: NodeId,
    },
    /// The ID belongs to a node that was removed.
    #[error(
        "node {0} was removed from the cluster and its ID cannot be reused; start it with an empty data directory"
    )]
    Retired(NodeId),
    /// The joining node's binary does not support the cluster's feature level.
    #[error(
        "the cluster uses feature level {cluster}, but node {node} supports only level {supported}; upgrade that node"
    )]
    TooOld {
        node: NodeId,
        /// The highest feature level that the node supports.
        supported: u32,
        /// The cluster's feature level.
        cluster: u32,
    },
    /// The removal would leave no voter.
    #[error("{0} is the only voter and cannot be removed")]
    LastVoter(String),
    /// After the removal, the voters that vote would not be a majority.
    #[error(
        "without {name}, the cluster would need {needed} of its {remaining} voters, but only {reachable} are reachable; \
         restart the others first, or correct what `trellis status` reports about them"
    )]
    NoMajority {
        /// The name of the member to remove.
        name: String,
        /// The size of a majority of the remaining voters.
        needed: usize,
        /// The number of remaining voters.
        remaining: usize,
        /// The number of remaining voters that vote.
        reachable: usize,
    },
    /// The removal would leave two voters, and the failure of either would stop the cluster.
    #[error(
        "removing {0} would leave two voters, which tolerate no failure; pass `--force` if you are scaling down to \
         one node"
    )]
    NoFaultTolerance(String),
}

/// Finds a member by name or ID. If a voter and its replacement share the name, this returns the
/// voter.
pub(crate) fn find_member<'a>(membership: &'a Membership, name_or_id: &str) -> Option<&'a Member> {
    let members = membership.members.values();
    let found = members
        .filter(|candidate| candidate.name == name_or_id || candidate.id.to_string() == name_or_id);
    // If only learners match, this picks the one with the lowest ID.
    found.min_by_key(|member| !membership.is_voter(member.id))
}

impl ClusterView {
    /// Checks whether `candidate`, whose binary supports the feature level `level`, may be added as
    /// a learner. Returns `Ok(true)` if it is already a member.
    pub(crate) fn check_join(
        &self,
        candidate: &Member,
        level: u32,
        retired: bool,
    ) -> Result<bool, MembershipError> {
        if retired {
            return Err(MembershipError::Retired(candidate.id));
        }
        if self.membership.members.contains_key(&candidate.id) {
            return Ok(true);
        }
        if level < self.level {
            let (node, cluster) = (candidate.id, self.level);
            return Err(MembershipError::TooOld {
                node,
                supported: level,
                cluster,
            });
        }
        let same_name = self.membership.members.values();
        let same_name = same_name.filter(|member| member.name == candidate.name);
        let mut replaces = false;
        for member in same_name {
            if self.may_be_alive(member.id) {
                let (name, owner) = (member.name.clone(), member.id);
                return Err(MembershipError::NameTaken { name, owner });
            }
            replaces |= self.is_voter(member.id);
        }
        // A new node waits while a learner with another name exists. A replacement for a voter does
        // not wait, because that learner may itself be waiting for the dead voter.
        let mut others = self.membership.members.values();
        let joining =
            others.find(|member| !self.is_voter(member.id) && member.name != candidate.name);
        match joining {
            Some(joining) if !replaces => {
                Err(MembershipError::JoinInProgress(joining.name.clone()))
            }
            _ => Ok(false),
        }
    }

    /// Finds a member by name, or by its ID in sixteen hexadecimal digits.
    pub(crate) fn find_member(&self, name_or_id: &str) -> Result<Member, MembershipError> {
        find_member(&self.membership, name_or_id)
            .cloned()
            .ok_or_else(|| MembershipError::UnknownMember(name_or_id.to_owned()))
    }

    /// Checks whether an operator may remove `member`. `force` allows a removal that leaves two
    /// voters.
    pub(crate) fn check_remove(&self, member: &Member, force: bool) -> Result<(), MembershipError> {
        let name = member.name.clone();
        for voters in &self.membership.voters {
            if !voters.contains(&member.id) {
                continue;
            }
            let remaining: Vec<&NodeId> = voters.iter().filter(|id| **id != member.id).collect();
            if remaining.is_empty() {
                return Err(MembershipError::LastVoter(name));
            }
            let reachable = remaining.iter().filter(|id| self.votes(***id)).count();
            let needed = remaining.len() / 2 + 1;
            if reachable < needed {
                let remaining = remaining.len();
                return Err(MembershipError::NoMajority {
                    name,
                    needed,
                    remaining,
                    reachable,
                });
            }
            // Removing a voter that does not vote needs no `force`: the cluster already tolerates
            // no further failure.
            if remaining.len() == 2 && self.votes(member.id) && !force {
                return Err(MembershipError::NoFaultTolerance(name));
            }
        }
        Ok(())
    }

    /// Returns the other voters that acknowledge Raft messages and are not quarantined.
    pub(crate) fn transfer_candidates(&self) -> Vec<NodeId> {
        let voters = self.membership.voters.last().into_iter().flatten();
        voters
            .copied()
            .filter(|id| *id != self.leader && self.member_view(*id).acknowledges)
            .filter(|id| !self.member_view(*id).quarantined)
            .collect()
    }

    /// Whether leadership could only go to a draining voter, which would try to pass it on.
    pub(crate) fn has_only_draining_candidates(&self) -> bool {
        let candidates = self.transfer_candidates();
        !candidates.is_empty() && candidates.iter().all(|id| self.member_view(*id).draining)
    }

    /// Chooses the target of a transfer that an operator has asked for: `requested` if given.
    pub(crate) fn transferee(&self, requested: Option<NodeId>) -> Option<NodeId> {
        self.best_candidate(|id, _| requested.is_none_or(|requested| requested == id))
    }

    /// Returns the acceptable candidate with the least lag. An unfit voter is chosen only after the
    /// fit voters, and a voter that is seconds behind is chosen last.
    fn best_candidate(
        &self,
        is_acceptable: impl Fn(NodeId, &MemberView) -> bool,
    ) -> Option<NodeId> {
        self.transfer_candidates()
            .into_iter()
            .filter(|id| is_acceptable(*id, &self.member_view(*id)))
            .min_by_key(|id| {
                let member = self.member_view(*id);
                (
                    !member.has_caught_up(),
                    member.unfit,
                    member.lag.unwrap_or(u64::MAX),
                )
            })
    }

    /// Chooses the target of a hand-over, or returns `None` if no voter meets the `demand`.
    pub(crate) fn successor(&self, demand: Successor) -> Option<NodeId> {
        let is_fit = |member: &MemberView| !member.unfit && member.has_caught_up();
        self.best_candidate(|_, member| match demand {
            Successor::Any => true,
            Successor::NotDraining => !self.has_only_draining_candidates(),
            Successor::Fit => is_fit(member),
            Successor::Counting => is_fit(member) && member.counts,
        })
    }

    fn member_view(&self, id: NodeId) -> MemberView {
        self.member_views.get(&id).cloned().unwrap_or_default()
    }

    /// Returns the member with its reported address, if that address is not in the membership yet.
    fn with_new_address(&self, member: &Member) -> Option<Member> {
        let address = self.member_views.get(&member.id)?.address.clone()?;
        (address != member.address).then(|| Member {
            address,
            ..member.clone()
        })
    }

    pub(crate) fn serves(&self, id: NodeId) -> bool {
        id == self.leader || self.member_view(id).serves
    }

    /// Whether the cluster can rely on this voter for a majority. It need not serve clients for
    /// that, as after a drain. A new leader does not know yet how far the others are behind.
    pub(crate) fn votes(&self, id: NodeId) -> bool {
        let member = self.member_view(id);
        let is_behind = member.lag.is_some() && !member.has_caught_up();
        self.serves(id) || (member.stores && !member.quarantined && !is_behind)
    }

    /// As [`Self::votes`], but never true for a voter that has just crashed, which still seems to
    /// store for a moment.
    fn surely_votes(&self, id: NodeId) -> bool {
        self.votes(id) && (self.serves(id) || self.member_view(id).answers_hello)
    }

    fn is_voter(&self, id: NodeId) -> bool {
        self.membership.is_voter(id)
    }

    /// Whether `voter` is dead, and a learner with its name reports, has caught up and is not
    /// quarantined.
    fn has_ready_replacement(&self, voter: NodeId) -> bool {
        let Some(dead) = self.membership.members.get(&voter) else {
            return false;
        };
        let is_ready = |learner: &Member| {
            let member_view = self.member_view(learner.id);
            member_view.reports && !member_view.quarantined && member_view.has_caught_up()
        };
        let mut others = self.membership.members.values();
        !self.may_be_alive(voter)
            && others
                .any(|other| other.name == dead.name && !self.is_voter(other.id) && is_ready(other))
    }

    /// Whether the member is active or still has an open incarnation, and so may be serving
    /// clients. Otherwise it is dead.
    fn may_be_alive(&self, id: NodeId) -> bool {
        let member = self.member_view(id);
        let is_active = if self.is_voter(id) {
            self.serves(id)
        } else {
            member.reports
        };
        is_active || member.has_open_incarnation
    }

    /// Returns the step that makes `learner` a voter, or a message that says what it is waiting
    /// for.
    fn promotion_step(
        &self,
        learner: &Member,
        voters: &BTreeSet<NodeId>,
    ) -> Result<MembershipStep, String> {
        let Member { id, name, .. } = learner;
        let member_view = self.member_view(*id);
        // Each new message is logged, so this one leaves the progress to the member's status.
        if !member_view.reports && member_view.runs {
            return Err(format!(
                "{name} ({id}) is waiting for its copy of the state"
            ));
        }
        if !member_view.reports {
            return Err(format!(
                "{name} ({id}) is waiting to become a voter, but is unreachable"
            ));
        }
        if member_view.quarantined {
            return Err(format!("{name} ({id}) is quarantined: rebuild it"));
        }
        match member_view.lag {
            Some(_) if member_view.has_caught_up() => {}
            Some(lag) => return Err(format!("{name} ({id}) is catching up: {lag} entries left")),
            None => return Err(format!("{name} ({id}) has not acknowledged anything yet")),
        }
        let same_name_voter = self
            .membership
            .members
            .values()
            .find(|member| voters.contains(&member.id) && member.name == *name);
        let dead = same_name_voter.map(|member| member.id);
        if let Some(dead) = dead
            && self.may_be_alive(dead)
        {
            return Err(format!(
                "{name} ({id}) is waiting for the sessions of node {dead} to expire"
            ));
        }
        // A replacement does not wait for another dead voter whose own replacement is ready.
        // Otherwise the two replacements would wait for each other.
        let is_being_replaced = |voter| dead.is_some() && self.has_ready_replacement(voter);
        let unreachable: Vec<String> = voters
            .iter()
            .filter(|voter| Some(**voter) != dead && !self.surely_votes(**voter))
            .filter(|voter| !is_being_replaced(**voter))
            .map(|voter| match self.membership.members.get(voter) {
                Some(member) => member.name.clone(),
                None => voter.to_string(),
            })
            .collect();
        if !unreachable.is_empty() {
            return Err(format!(
                "{name} ({id}) can become a voter only while all other voters are reachable: waiting for {}; if a \
                 voter is permanently lost, run `trellis member remove {}`",
                unreachable.join(", "),
                unreachable[0]
            ));
        }
        Ok(match dead {
            Some(dead) => MembershipStep::Replace { dead, new: *id },
            None => MembershipStep::Promote(*id),
        })
    }

    /// Returns the feature level to raise the cluster to, if any. A new cluster, at level 0, takes
    /// the highest that all members support. An upgraded cluster rises only as far as
    /// `target_level`, so that until then a downgrade remains possible.
    fn next_level(&self) -> Option<u32> {
        let next = match self.level {
            // A member may fail before its first report, and the others must not stay closed for
            // that. Every peer that they accept supports the serving level.
            0 => self.common_level().unwrap_or(SERVING_LEVEL),
            _ => self.common_level()?.min(self.target_level),
        };
        (next > self.level).then_some(next)
    }

    /// The highest feature level that every member supports, or `None` if a member has not reported
    /// its level.
    fn common_level(&self) -> Option<u32> {
        let levels = self
            .membership
            .members
            .keys()
            .map(|id| self.member_view(*id).level);
        levels.collect::<Option<Vec<u32>>>()?.into_iter().min()
    }
}

#[cfg(test)]
mod tests;
