use std::collections::{BTreeMap, BTreeSet};

use trellis_consensus::{Member, Membership};
use trellis_types::NodeId;

/// Entries that a learner may still lack when it becomes a voter: about what a commit round of a
/// busy cluster holds, so that the change does not make the majority wait for it.
pub(super) const PROMOTION_LAG_MAX: u64 = 64;

/// What the leader sees of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberView {
    /// Heard within the presence bound; always true for the leader itself.
    pub live: bool,
    /// It acknowledges what Raft sends it.
    pub acknowledges: bool,
    /// Whether it has an open origin, as the machine says.
    pub has_open_incarnation: bool,
    /// Entries that it lacks of the leader's log; `None` if not known.
    pub lag: Option<u64>,
    /// The feature level that its binary understands; `None` if it has not told yet.
    pub level: Option<u32>,
    /// The peer address that its configuration names now; `None` if it has not told yet.
    pub address: Option<String>,
    /// Its state is not relied upon: it must not lead, and a learner must not become a voter.
    pub quarantined: bool,
}

/// What the leader decides membership from: a value, so that it can be tried out.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterView {
    /// The leader itself.
    pub leader: NodeId,
    /// The newest membership.
    pub membership: Membership,
    /// By member; missing means that nothing is known.
    pub member_views: BTreeMap<NodeId, MemberView>,
    /// The replicated feature level.
    pub level: u32,
    /// The level that somebody waits for, or that has been understood by all for long enough.
    pub target_level: u32,
    /// Ids with a row of origins in the machine that are not retired.
    pub unretired: BTreeSet<NodeId>,
}

/// The next single step towards an orderly membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembershipStep {
    /// A change stopped half-way: complete it.
    FinishJoint,
    /// The node is no member any more: record its id as never to be used again.
    Retire(NodeId),
    /// The member's configuration names another peer address than the membership.
    UpdateAddress(Member),
    /// The learner takes the place of the dead id that has its name.
    Replace {
        /// Who goes.
        dead: NodeId,
        /// Who comes.
        new: NodeId,
    },
    /// The learner becomes a voter.
    Promote(NodeId),
    /// An older learner of the same name will never catch up: a newer one took its name.
    RemoveLearner(NodeId),
    /// This level is due and every member understands it: raise it.
    RaiseLevel(u32),
    /// Nothing to do now; the texts say which learner waits for what.
    Idle(Vec<String>),
}

/// The one thing to do next; the caller does it, looks again, and so never does two at a time.
///
/// Raising the feature level comes only when no member is on its way, so that it and membership
/// change exclude each other. Source: design 12 and 13.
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

/// Why a membership change is not made. The text says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// No such member.
    #[error("no member has the name or ID {0:?}; see `trellis member list`")]
    UnknownMember(String),
    /// One newcomer at a time.
    #[error("{0} is still joining the cluster: wait for it, or remove it first")]
    JoinInProgress(String),
    /// The name is taken by a living node.
    #[error(
        "the name {name:?} belongs to node {owner}, which is running or whose lease has not expired yet; wait, or \
         give the new node a different name"
    )]
    NameTaken {
        /// The name.
        name: String,
        /// Who has it.
        owner: NodeId,
    },
    /// The id was removed.
    #[error(
        "node {0} was removed from the cluster and its ID cannot be reused; start it with an empty data directory"
    )]
    Retired(NodeId),
    /// Its binary is too old.
    #[error(
        "the cluster uses feature level {cluster}, but node {node} supports only level {supported}; upgrade that node"
    )]
    TooOld {
        /// Which.
        node: NodeId,
        /// What it understands.
        supported: u32,
        /// What is in use.
        cluster: u32,
    },
    /// Nobody would be left.
    #[error("{0} is the only voter and cannot be removed")]
    LastVoter(String),
    /// Those who stay could not go on.
    #[error(
        "without {name}, the cluster would need {needed} of its {remaining} voters, but only {reachable} are reachable; \
         restart the others first"
    )]
    NoMajority {
        /// Who was to go.
        name: String,
        /// The majority of those who stay.
        needed: usize,
        /// Those who stay.
        remaining: usize,
        /// How many of them are present.
        reachable: usize,
    },
    /// It works, but the next fault would stop it.
    #[error(
        "removing {0} would leave two voters, which tolerate no failure; pass `--force` if you are scaling down to \
         one node"
    )]
    NoFaultTolerance(String),
}

/// The member of that name or id. Of two with one name the voter is meant: the other is on its way to replace it.
pub(crate) fn find_member<'a>(membership: &'a Membership, name_or_id: &str) -> Option<&'a Member> {
    let members = membership.members.values();
    let found = members
        .filter(|candidate| candidate.name == name_or_id || candidate.id.to_string() == name_or_id);
    // Of several that don't vote the first.
    found.min_by_key(|member| !membership.is_voter(member.id))
}

impl ClusterView {
    /// A newcomer asks to be taken in as a learner. `Ok(true)`: it is a member already.
    ///
    /// # Errors
    ///
    /// Why not, or why not yet.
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
        // A second newcomer has to wait, unless the first is its own former self. One that replaces
        // a voter does not: the first is waiting for that voter.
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

    /// Finds a member by name or by its sixteen-digit id.
    ///
    /// # Errors
    ///
    /// [`ChangeRefusal::Unknown`].
    pub(crate) fn find_member(&self, name_or_id: &str) -> Result<Member, MembershipError> {
        find_member(&self.membership, name_or_id)
            .cloned()
            .ok_or_else(|| MembershipError::UnknownMember(name_or_id.to_owned()))
    }

    /// Whether a member may be removed by hand.
    ///
    /// # Errors
    ///
    /// Why not, and what to do first.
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
            let reachable = remaining.iter().filter(|id| self.is_live(***id)).count();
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
            // One that is away bears no fault for anybody: without it there is no less to lose.
            if remaining.len() == 2 && self.is_live(member.id) && !force {
                return Err(MembershipError::NoFaultTolerance(name));
            }
        }
        Ok(())
    }

    /// The voter to lead next: the most advanced one that follows, or `wanted` alone.
    pub(crate) fn transferee(&self, requested: Option<NodeId>) -> Option<NodeId> {
        let voters = self.membership.voters.last()?;
        voters
            .iter()
            .filter(|id| **id != self.leader && self.member_view(**id).acknowledges)
            .filter(|id| !self.member_view(**id).quarantined)
            .filter(|id| requested.is_none_or(|requested| requested == **id))
            .min_by_key(|id| self.member_view(**id).lag.unwrap_or(u64::MAX))
            .copied()
    }

    fn member_view(&self, id: NodeId) -> MemberView {
        self.member_views.get(&id).cloned().unwrap_or_default()
    }

    fn with_new_address(&self, member: &Member) -> Option<Member> {
        let address = self.member_views.get(&member.id)?.address.clone()?;
        // Of two that claim one address the later must be a mistake.
        let mut others = self.membership.members.values();
        let taken = others.any(|other| other.address == address);
        (!taken).then(|| Member {
            address,
            ..member.clone()
        })
    }

    fn is_live(&self, id: NodeId) -> bool {
        id == self.leader || self.member_view(id).live
    }

    fn is_voter(&self, id: NodeId) -> bool {
        self.membership.is_voter(id)
    }

    /// Whether the voter is dead and a learner of its name could take its place right now.
    fn has_ready_replacement(&self, voter: NodeId) -> bool {
        let Some(dead) = self.membership.members.get(&voter) else {
            return false;
        };
        let is_ready = |learner: &Member| {
            let member_view = self.member_view(learner.id);
            let caught_up = member_view.lag.is_some_and(|lag| lag <= PROMOTION_LAG_MAX);
            member_view.live && !member_view.quarantined && caught_up
        };
        let mut others = self.membership.members.values();
        !self.may_be_alive(voter)
            && others
                .any(|other| other.name == dead.name && !self.is_voter(other.id) && is_ready(other))
    }

    /// Present, or its origin is not over yet: it may still be serving clients.
    fn may_be_alive(&self, id: NodeId) -> bool {
        self.is_live(id) || self.member_view(id).has_open_incarnation
    }

    /// Whether the learner may become a voter now, and in whose place; or what it waits for.
    fn promotion_step(
        &self,
        learner: &Member,
        voters: &BTreeSet<NodeId>,
    ) -> Result<MembershipStep, String> {
        let Member { id, name, .. } = learner;
        let member_view = self.member_view(*id);
        if !member_view.live {
            return Err(format!(
                "{name} ({id}) is waiting to become a voter, but is unreachable"
            ));
        }
        if member_view.quarantined {
            return Err(format!("{name} ({id}) is quarantined: rebuild it"));
        }
        match member_view.lag {
            Some(lag) if lag <= PROMOTION_LAG_MAX => {}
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
        // Of several who replace dead voters none waits for the dead of another: it would never come.
        let is_being_replaced = |voter| dead.is_some() && self.has_ready_replacement(voter);
        let unreachable: Vec<String> = voters
            .iter()
            .filter(|voter| Some(**voter) != dead && !self.is_live(**voter))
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

    /// The level to rise to now. A new cluster begins with the newest that all members understand;
    /// one that was upgraded keeps its level, and with it the way back, until the next one is due.
    fn next_level(&self) -> Option<u32> {
        let common = self.common_level()?;
        let next = match self.level {
            0 => common,
            _ => common.min(self.target_level),
        };
        (next > self.level).then_some(next)
    }

    /// The highest level that every member understands; `None` while one has not told.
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
