//! Decides which followers are slow, and whether the leader resigns.
//!
//! Each follower has a *debt*: the time for which it was late, less a third of the time for which
//! it was prompt. A spike of a second or two is thus forgotten, while a node that is late for more
//! than a quarter of the time reaches a verdict sooner or later. See design 18.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use trellis_consensus::Membership;
use trellis_types::NodeId;

use super::verdicts::{Evidence, Verdicts};

/// The default of the delay above which a nearby follower of a lightly loaded leader is late. A CPU
/// limit pauses a process for less, and TCP waits for longer before it retransmits a packet.
pub const SLOW_NODE_DELAY_DEFAULT: Duration = Duration::from_millis(100);

/// A follower with this debt, if it was late within [`RECENT`], is no longer *prompt*.
const SUSPECT_DEBT: Duration = Duration::from_millis(1_250);
/// The leader resigns if the followers without this debt are no majority with it. That leaves time
/// for an election within the five seconds after which clients get errors.
const RESIGN_DEBT: Duration = Duration::from_millis(2_250);
/// A follower with this debt is slow, until it has repaid all of it.
const SLOW_DEBT: Duration = Duration::from_secs(5);
const REPAY_DIVISOR: u32 = 3;
/// A follower is late for at least this long at a time. Packet loss causes many short delays.
const EPISODE_MIN: Duration = Duration::from_millis(450);
const RECENT: Duration = Duration::from_secs(2);

/// The debt from one pause of the leader's process, which must not be enough to resign.
const STEP_MAX: Duration = Duration::from_secs(1);
/// An unreachable node keeps its debt for this long, because it may be pausing repeatedly.
const DEBT_KEPT_FOR: Duration = Duration::from_secs(5);

/// If a node is slow again this soon, its debt doubles, up to [`RELAPSES_MAX`] times. Its own
/// clients may be what makes it slow.
const RELAPSE_WITHIN: Duration = Duration::from_secs(60);
const RELAPSES_MAX: u32 = 3;

/// Once a minority has resigned without success, all nodes are probably slow. The next leader then
/// waits this long, and each later one twice as long, up to [`RETRIES_MAX`] times.
const RETRY_AFTER: Duration = Duration::from_secs(30);
const RETRIES_MAX: usize = 5;

/// What the leader knows about one reachable follower.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Observation {
    /// Set if the follower is late.
    pub(crate) late: Option<Evidence>,
    /// A node that has no clients yet may be catching up, which is no fault.
    pub(crate) is_serving: bool,
    /// A follower that needs a snapshot is late under any leader.
    pub(crate) needs_snapshot: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Account {
    debt: Duration,
    is_slow: bool,
    last_late: Option<(Instant, Evidence)>,
    /// When the latest run of late observations began.
    episode_start: Option<Instant>,
    last_reached: Option<Instant>,
    recovered_at: Option<Instant>,
    relapses: u32,
}

impl Account {
    /// Whether the follower has at least this debt, and was late recently.
    fn owes(&self, debt: Duration, now: Instant) -> bool {
        self.debt >= debt && self.last_late.is_some_and(|(at, _)| now <= at + RECENT)
    }

    fn update(&mut self, observation: Option<&Observation>, step: Duration, now: Instant) {
        if let Some(observation) = observation {
            let was_late = self
                .last_late
                .is_some_and(|(at, _)| Some(at) == self.last_reached);
            if observation.late.is_some() && !was_late {
                self.episode_start = Some(now);
            }
            self.last_late = observation.late.map(|late| (now, late)).or(self.last_late);
            self.last_reached = Some(now);
        } else if self
            .last_reached
            .is_some_and(|at| now <= at + DEBT_KEPT_FOR)
        {
            return;
        }
        let is_in_episode = self.episode_start.is_some_and(|at| now < at + EPISODE_MIN);
        if let Some(observation) = observation
            && (observation.late.is_some() || is_in_episode)
        {
            let limit = if self.is_slow {
                self.slow_debt()
            } else if observation.is_serving {
                SLOW_DEBT
            } else {
                RESIGN_DEBT
            };
            self.debt = limit.min(self.debt + step);
        } else {
            self.debt = self.debt.saturating_sub(step / REPAY_DIVISOR);
            if self.debt.is_zero() && std::mem::take(&mut self.is_slow) {
                self.recovered_at = Some(now);
            }
        }
    }

    fn slow_debt(&self) -> Duration {
        SLOW_DEBT * (1 << self.relapses)
    }

    fn mark_slow(&mut self, now: Instant) {
        let has_relapsed = self
            .recovered_at
            .is_some_and(|at| now <= at + RELAPSE_WITHIN);
        self.relapses = if has_relapsed {
            RELAPSES_MAX.min(self.relapses + 1)
        } else {
            0
        };
        (self.is_slow, self.debt) = (true, self.slow_debt());
    }
}

/// The leader's state for one term.
#[derive(Debug)]
pub(crate) struct Judge {
    pub(crate) term: u64,
    leader: NodeId,
    elected_at: Instant,
    last_check: Instant,
    accounts: BTreeMap<NodeId, Account>,
    /// The earlier leaders in [`Verdicts::resigned`].
    resigned: Vec<NodeId>,
}

impl Judge {
    pub(crate) fn new(
        leader: NodeId,
        term: u64,
        inherited: &Verdicts,
        membership: &Membership,
        now: Instant,
    ) -> Self {
        let accounts = membership.all_voters().into_iter().map(|node| {
            let evidence = inherited.slow.get(&node);
            // After a resignation, the followers must show that the new leader is better.
            let debt = match inherited.resigned.last() {
                _ if evidence.is_some() => SLOW_DEBT,
                Some(previous) if *previous == node => RESIGN_DEBT,
                Some(_) => SUSPECT_DEBT,
                None => Duration::ZERO,
            };
            let account = Account {
                debt,
                is_slow: evidence.is_some(),
                last_late: evidence.map(|evidence| (now, *evidence)),
                ..Account::default()
            };
            (node, account)
        });
        Self {
            term,
            leader,
            elected_at: now,
            last_check: now,
            accounts: accounts.collect(),
            resigned: inherited.resigned.clone(),
        }
    }

    /// Takes the `observations` of the reachable voters, and returns the verdicts.
    pub(crate) fn check(
        &mut self,
        observations: &BTreeMap<NodeId, Observation>,
        membership: &Membership,
        now: Instant,
    ) -> Verdicts {
        let step = now.saturating_duration_since(self.last_check).min(STEP_MAX);
        self.last_check = now;
        let mut followers = membership.all_voters();
        let minority = membership.minority();
        followers.remove(&self.leader);
        self.accounts.retain(|node, _| followers.contains(node));
        for node in &followers {
            let account = self.accounts.entry(*node).or_default();
            account.update(observations.get(node), step, now);
        }

        if self.has_majority(observations, membership, |account| account.debt.is_zero()) {
            self.resigned.clear();
        }
        if self.has_prompt_majority(observations, membership) {
            let accounts = self.accounts.values_mut();
            let late = accounts.filter(|account| !account.is_slow && account.owes(SLOW_DEBT, now));
            late.for_each(|account| account.mark_slow(now));
        }
        let resigns = self.should_resign(observations, membership);
        let mut resigned = self.resigned.clone();
        resigned.extend(resigns.then_some(self.leader));
        resigned.drain(..resigned.len().saturating_sub(minority + RETRIES_MAX));
        let unreachable = followers
            .iter()
            .filter(|node| !observations.contains_key(node));
        Verdicts {
            slow: self.slow_nodes(unreachable.copied().collect(), minority),
            resigned,
            resigning_term: resigns.then_some(self.term),
        }
    }

    /// Whether the leader and its prompt followers are a majority. Otherwise, no follower is slower
    /// than its peers.
    pub(crate) fn has_prompt_majority(
        &self,
        observations: &BTreeMap<NodeId, Observation>,
        membership: &Membership,
    ) -> bool {
        self.has_majority(observations, membership, |account| {
            !account.owes(SUSPECT_DEBT, self.last_check)
        })
    }

    /// Whether the leader and the reachable followers that `counts` selects are a majority.
    fn has_majority(
        &self,
        observations: &BTreeMap<NodeId, Observation>,
        membership: &Membership,
        counts: impl Fn(&Account) -> bool,
    ) -> bool {
        let followers = observations.keys().copied();
        let followers = followers.filter(|node| self.accounts.get(node).is_some_and(&counts));
        membership.is_majority(&followers.chain([self.leader]).collect())
    }

    fn should_resign(
        &self,
        observations: &BTreeMap<NodeId, Observation>,
        membership: &Membership,
    ) -> bool {
        let now = self.last_check;
        let successors = observations.iter().filter(|(_, seen)| !seen.needs_snapshot);
        let retries = self.resigned.len().checked_sub(membership.minority());
        // If this node has succeeded itself, no other leader has been tried yet.
        let own_terms = self
            .resigned
            .iter()
            .rev()
            .take_while(|node| **node == self.leader);
        let retries = retries.filter(|_| own_terms.count() != 1);
        let wait = retries.map_or(Duration::ZERO, |retries| {
            RETRY_AFTER * (1 << retries.min(RETRIES_MAX))
        });
        !self.has_majority(observations, membership, |account| {
            !account.owes(RESIGN_DEBT, now)
        }) && membership.is_majority(&successors.map(|(node, _)| *node).collect())
            && now >= self.elected_at + wait
    }

    /// Returns the slow nodes, as far as they are a minority together with the `unavailable` ones.
    /// Those that were late most recently go first.
    fn slow_nodes(
        &self,
        mut unavailable: BTreeSet<NodeId>,
        minority: usize,
    ) -> BTreeMap<NodeId, Evidence> {
        let slow = self.accounts.iter().filter(|(_, account)| account.is_slow);
        let slow = slow.filter_map(|(node, account)| Some((*node, account.last_late?)));
        let mut slow: Vec<_> = slow.collect();
        slow.sort_by_key(|(_, (at, _))| Reverse(*at));
        let fitting = slow.into_iter().filter(|(node, _)| {
            unavailable.insert(*node);
            unavailable.len() <= minority
        });
        fitting
            .map(|(node, (_, evidence))| (node, evidence))
            .collect()
    }
}

#[cfg(test)]
mod tests;
