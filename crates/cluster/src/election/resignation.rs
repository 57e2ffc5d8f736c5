//! Decides whether the leader asks its followers to replace it (design 18.4).
//!
//! The leader resigns in two situations. In an *outage*, nothing reaches a majority, so another
//! leader can do no worse. In a *degraded* cluster, entries commit, but late. All nodes may then be
//! equally slow, so each successive leader waits longer before it resigns.
//!
//! A follower's [`Debt`] measures for how long the follower has been late.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::{Duration, Instant},
};

use trellis_consensus::Membership;
use trellis_types::NodeId;

use crate::{
    slow::{
        debt::Debt,
        observation::{Observation, Observations},
    },
    timeouts::QUORUM_ACK_AGE_MAX,
};

/// The leader resigns once it has lacked a majority of responsive voters for this long. That leaves
/// time for an election before clients' commands time out at five seconds.
const RESIGN_AFTER: Duration = Duration::from_millis(2_250);

/// How long a leader that cannot replicate to a majority waits before resigning, if as many leaders
/// as there are voters have already resigned. This is longer than [`RESIGN_AFTER`], because the
/// cause may be one large entry that is slow on every link, and each election restarts its
/// transfer.
const SHARED_OUTAGE_AFTER: Duration = Duration::from_millis(3_500);

/// When the leader decides whether to resign because followers are late, it counts only those that
/// were late within this period. The others may have recovered.
const LATE_WITHIN: Duration = Duration::from_millis(600);

/// The cap on a follower's debt (its accumulated time of being late). The cap is above the
/// resignation threshold, [`RESIGN_AFTER`], so that one timely reply does not make the leader
/// withdraw its resignation.
const DEBT_MAX: Duration = Duration::from_secs(3);

/// The debt (accumulated time of being late) that each follower starts with if the previous leader
/// resigned. If the followers stay late, they reach [`RESIGN_AFTER`] in 1 s instead of 2.25 s.
const INHERITED_DEBT: Duration = Duration::from_millis(1_250);

/// Earlier resignations are forgotten once a majority has not been late for this long.
const RESTORED_AFTER: Duration = Duration::from_secs(3);

/// When commits stay slow although several leaders have resigned, each further leader must lead for
/// the next of these times before it may resign too. See [`Resignation::backoff`].
const BACKOFF_SECONDS: [u64; 5] = [4, 16, 60, 240, 960];

/// Whether the leader stays or resigns, and why.
///
/// Each check derives the state from the followers, so any state can follow any other. The first
/// row that applies decides.
///
/// | State | When |
/// | --- | --- |
/// | `Leading` | The leader and the followers that are prompt or catching up are a majority |
/// | `NoSuccessor` | The reachable followers are not a majority |
/// | `ResignedInOutage` | The leader and the followers that are not blocked are not a majority |
/// | `BackingOff` | Earlier resignations did not help, and this leader's backoff has not ended |
/// | `ResignedDegraded` | Otherwise |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Leading,
    NoSuccessor,
    ResignedInOutage,
    BackingOff,
    ResignedDegraded,
}

impl State {
    pub(crate) fn has_resigned(self) -> bool {
        match self {
            Self::ResignedInOutage | Self::ResignedDegraded => true,
            Self::Leading | Self::NoSuccessor | Self::BackingOff => false,
        }
    }
}

/// The state from which a leader decides, during one term, whether to resign.
#[derive(Debug)]
pub(crate) struct Resignation {
    leader: NodeId,
    elected_at: Instant,
    /// The earlier leaders that have resigned, oldest first. The list is cleared once a majority of
    /// the voters responds on time again.
    predecessors: Vec<NodeId>,
    /// Each follower's accumulated time of being late, excluding time spent catching up.
    debts: BTreeMap<NodeId, Debt>,
    state: State,
}

impl Resignation {
    pub(crate) fn new(leader: NodeId, predecessors: Vec<NodeId>, now: Instant) -> Self {
        Self {
            leader,
            elected_at: now,
            predecessors,
            debts: BTreeMap::new(),
            state: State::Leading,
        }
    }

    pub(crate) fn state(&self) -> State {
        self.state
    }

    /// Returns the leaders that have recently resigned, oldest first, including this one if it has
    /// resigned. The next leader inherits the list.
    pub(crate) fn resigned_leaders(&self, membership: &Membership) -> Vec<NodeId> {
        let mut leaders = self.predecessors.clone();
        leaders.extend(self.state.has_resigned().then_some(self.leader));
        let count_max = membership.minority() + BACKOFF_SECONDS.len();
        leaders.split_off(leaders.len().saturating_sub(count_max))
    }

    pub(crate) fn check(
        &mut self,
        followers: &Observations,
        membership: &Membership,
        now: Instant,
    ) -> State {
        self.update_debts(followers, membership, now);
        // Keep the current state until a newly elected leader has had time to hear from its
        // followers.
        if now < self.elected_at + QUORUM_ACK_AGE_MAX {
            return self.state;
        }
        let is_restored = now >= self.elected_at + RESTORED_AFTER
            && self.has_majority(followers, membership, |_, debt| {
                !debt.was_late_within(RESTORED_AFTER)
            });
        if is_restored {
            self.predecessors.clear();
        }
        self.state = self.decide(followers, membership, now);
        self.state
    }

    fn update_debts(&mut self, followers: &Observations, membership: &Membership, now: Instant) {
        let initial_debt = if self.predecessors.is_empty() {
            Duration::ZERO
        } else {
            INHERITED_DEBT
        };
        self.debts.retain(|node, _| membership.is_voter(*node));
        for node in membership.all_voters() {
            let debt = self
                .debts
                .entry(node)
                .or_insert(Debt::new(initial_debt, now));
            let is_late = followers
                .get(&node)
                .map(|follower| follower.late.is_some() && !follower.is_catching_up);
            debt.update(is_late, DEBT_MAX, now);
        }
    }

    fn decide(&self, followers: &Observations, membership: &Membership, now: Instant) -> State {
        let outage_after = if self.predecessors.len() < membership.all_voters().len() {
            RESIGN_AFTER
        } else {
            SHARED_OUTAGE_AFTER
        };
        let is_blocked = |follower: &Observation| {
            follower.late.is_some() && follower.blocked_for >= outage_after
        };
        let is_outage = !self.has_majority(followers, membership, |follower, _| {
            follower.is_catching_up || !is_blocked(follower)
        });
        let is_degraded = !self.has_majority(followers, membership, |follower, debt| {
            let is_still_late = self.state.has_resigned() || debt.was_late_within(LATE_WITHIN);
            follower.is_catching_up || !(is_still_late && debt.has_reached(RESIGN_AFTER))
        });
        // Resigning helps only if the reachable followers can elect a successor. Followers that are
        // catching up count too, because they can vote.
        let reachable: BTreeSet<NodeId> = followers.keys().copied().collect();

        if !is_outage && !is_degraded {
            State::Leading
        } else if !membership.is_majority(&reachable) {
            State::NoSuccessor
        } else if is_outage {
            State::ResignedInOutage
        } else if now < self.elected_at + self.backoff(membership) {
            State::BackingOff
        } else {
            State::ResignedDegraded
        }
    }

    /// Returns how long this leader must lead before it may resign because commits are slow.
    ///
    /// Up to `membership.minority()` successive leaders may themselves be faulty, so they do not
    /// wait. With five voters, the first two leaders do not wait, the third waits 4 s, and the
    /// fourth 16 s.
    fn backoff(&self, membership: &Membership) -> Duration {
        match self.predecessors.len().checked_sub(membership.minority()) {
            Some(step) => Duration::from_secs(BACKOFF_SECONDS[step.min(BACKOFF_SECONDS.len() - 1)]),
            None => Duration::ZERO,
        }
    }

    /// Whether the leader and the followers that `counts` selects are a majority.
    fn has_majority(
        &self,
        followers: &Observations,
        membership: &Membership,
        counts: impl Fn(&Observation, &Debt) -> bool,
    ) -> bool {
        let selected = self
            .debts
            .iter()
            .filter(|(node, debt)| {
                followers
                    .get(node)
                    .is_some_and(|follower| counts(follower, debt))
            })
            .map(|(node, _)| *node);
        membership.is_majority(&selected.chain([self.leader]).collect())
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leading => "this leader stays, because a majority of nodes keeps up or is catching up",
            Self::NoSuccessor => {
                "no majority of nodes keeps up, but this leader stays, because too few of them could elect another"
            }
            Self::ResignedInOutage => {
                "this leader may be faulty, because its traffic with a majority of nodes is blocked; asking them to replace it"
            }
            Self::BackingOff => {
                "a majority of nodes is late, but this leader stays for now, because the last change of leader did not help"
            }
            Self::ResignedDegraded => {
                "this leader may be slow, because a majority of nodes is late; asking them to replace it"
            }
        })
    }
}

#[cfg(test)]
mod tests;
