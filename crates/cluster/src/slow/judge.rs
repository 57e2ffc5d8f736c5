//! Decides which followers are slow (design 18.2).
//!
//! A *verdict* is the leader's decision that a follower is slow. Slowness is relative: a follower's
//! [`Debt`], the time for which it was late, counts toward a verdict only while a majority of the
//! voters is prompt.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use trellis_consensus::Membership;
use trellis_rpc::pb::slow_node::Symptom;
use trellis_types::NodeId;

use super::{
    debt::Debt,
    observation::{Observation, Observations},
    verdicts::{Lateness, Verdict, Verdicts},
};

/// The default of the delay above which a nearby follower of a lightly loaded leader is late. A CPU
/// limit pauses a process for less, and TCP waits for longer before it retransmits a packet.
pub const SLOW_NODE_DELAY_DEFAULT: Duration = Duration::from_millis(100);

/// A follower counts as *prompt* (responding on time) until its accumulated lateness reaches this
/// value.
const PROMPT_DEBT_MAX: Duration = Duration::from_millis(1_250);
/// A follower with this debt is slow, until it has repaid all of it.
const SLOW_DEBT: Duration = Duration::from_secs(5);
/// A debt (accumulated lateness) that is too small to mark a node as slow. A leader that has just
/// resigned starts with this debt. It is also the cap for a node that serves no clients yet, so
/// that such a node is not newly marked as slow.
const SUSPECT_DEBT: Duration = Duration::from_millis(2_250);

/// If no majority responds on time for this long, the whole cluster is slow, so individual nodes
/// are no longer marked as slow. A faulty leader is replaced sooner than this, so its successor
/// still inherits the list of slow nodes.
const SHARED_SLOWNESS_AFTER: Duration = Duration::from_secs(4);

/// The longest follower delay that is excused because the leader's network link is saturated (see
/// [`may_have_small_share`]). With a longer delay, the follower's clients should move to another
/// node before their commands time out, whatever the cause.
const SMALL_SHARE_DELAY_MAX: Duration = Duration::from_secs(3);

/// If a node is slow again this soon, its debt doubles, up to [`RELAPSES_MAX`] times. Its own
/// clients may be what makes it slow.
const RELAPSE_WITHIN: Duration = Duration::from_secs(60);
const RELAPSES_MAX: u32 = 3;

#[derive(Clone, Copy, Debug)]
struct Account {
    /// The follower's accumulated lateness, whatever the cause. It decides whether the follower
    /// counts toward a majority that responds on time.
    total_debt: Debt,
    /// The lateness that the follower accumulated while a majority responded on time. It decides
    /// whether the follower is marked as slow.
    own_debt: Debt,
    is_slow: bool,
    /// The length and symptom of the delay when the follower was last late.
    evidence: Lateness,
    recovered_at: Option<Instant>,
    relapses: u32,
}

impl Account {
    fn new(own_debt: Duration, verdict: Option<Lateness>, now: Instant) -> Self {
        Self {
            total_debt: Debt::new(own_debt.min(SUSPECT_DEBT), now),
            own_debt: Debt::new(own_debt, now),
            is_slow: verdict.is_some(),
            evidence: verdict.unwrap_or_default(),
            recovered_at: None,
            relapses: 0,
        }
    }

    fn is_prompt(&self) -> bool {
        !self.total_debt.has_reached(PROMPT_DEBT_MAX)
    }

    fn update_verdict(&mut self, follower: Option<&Observation>, is_to_blame: bool, now: Instant) {
        if let Some(evidence) = follower.and_then(|follower| follower.late) {
            self.evidence = evidence;
        }
        let limit = if self.is_slow {
            self.slow_debt()
        } else if follower.is_some_and(|follower| follower.is_serving) {
            SLOW_DEBT
        } else {
            SUSPECT_DEBT
        };
        let is_late = follower.map(|follower| follower.late.is_some() && is_to_blame);
        self.own_debt.update(is_late, limit, now);

        if self.is_slow && self.own_debt.amount.is_zero() {
            (self.is_slow, self.recovered_at) = (false, Some(now));
        } else if !self.is_slow && self.own_debt.has_reached(SLOW_DEBT) {
            self.mark_slow(now);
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
        (self.is_slow, self.own_debt.amount) = (true, self.slow_debt());
    }

    /// Withdraws the verdict and clears the debt. The follower must build up the full debt again
    /// before the next verdict, so its status cannot flap.
    fn withdraw_verdict(&mut self) {
        (self.is_slow, self.own_debt.amount) = (false, Duration::ZERO);
    }
}

/// Decides which followers are slow, from how long each has been late. A leader has one per term.
#[derive(Debug)]
pub(crate) struct Judge {
    leader: NodeId,
    accounts: BTreeMap<NodeId, Account>,
    majority_prompt_at: Instant,
}

impl Judge {
    pub(crate) fn new(leader: NodeId, inherited: &Verdicts, now: Instant) -> Self {
        let mut accounts = BTreeMap::new();
        if let Some(predecessor) = inherited.resigned.last() {
            accounts.insert(*predecessor, Account::new(SUSPECT_DEBT, None, now));
        }
        for (node, verdict) in &inherited.slow {
            accounts.insert(
                *node,
                Account::new(verdict.debt, Some(verdict.evidence), now),
            );
        }
        Self {
            leader,
            accounts,
            majority_prompt_at: now,
        }
    }

    /// Returns the slow nodes.
    pub(crate) fn check(
        &mut self,
        followers: &Observations,
        membership: &Membership,
        now: Instant,
    ) -> BTreeMap<NodeId, Verdict> {
        let mut voters = membership.all_voters();
        voters.remove(&self.leader);
        self.accounts.retain(|node, _| voters.contains(node));
        for node in voters {
            let account =
                self.accounts
                    .entry(node)
                    .or_insert(Account::new(Duration::ZERO, None, now));
            let is_delayed = followers.get(&node).map(|follower| follower.late.is_some());
            account.total_debt.update(is_delayed, SUSPECT_DEBT, now);
        }

        let is_majority_prompt = self.has_prompt_majority(followers, membership);
        if is_majority_prompt {
            self.majority_prompt_at = now;
        }
        let is_slowness_shared = now >= self.majority_prompt_at + SHARED_SLOWNESS_AFTER;
        let uncongested = followers
            .iter()
            .filter(|(_, follower)| !follower.is_congested)
            .map(|(node, _)| *node);
        let is_leader_saturated =
            !membership.is_majority(&uncongested.chain([self.leader]).collect());
        for (node, account) in &mut self.accounts {
            let follower = followers.get(node);
            let is_excused = is_leader_saturated && follower.is_some_and(may_have_small_share);
            account.update_verdict(follower, is_majority_prompt && !is_excused, now);
            if is_slowness_shared {
                account.withdraw_verdict();
            }
        }
        self.limit_verdicts(membership.minority());
        self.dispensable_slow_nodes(followers, membership.minority())
    }

    /// Whether the leader and its prompt followers are a majority. Otherwise, no follower is slower
    /// than its peers.
    pub(crate) fn has_prompt_majority(
        &self,
        followers: &Observations,
        membership: &Membership,
    ) -> bool {
        let prompt = followers
            .keys()
            .copied()
            .filter(|node| self.accounts.get(node).is_some_and(Account::is_prompt));
        membership.is_majority(&prompt.chain([self.leader]).collect())
    }

    /// Leaves at most `minority` nodes marked as slow: those that were late most recently.
    fn limit_verdicts(&mut self, minority: usize) {
        let mut slow: Vec<_> = self
            .accounts
            .values_mut()
            .filter(|account| account.is_slow)
            .collect();
        slow.sort_by_key(|account| Reverse(account.own_debt.last_late));
        slow.into_iter()
            .skip(minority)
            .for_each(Account::withdraw_verdict);
    }

    /// Returns the slow nodes that can stop serving clients while a majority still serves. For
    /// example, if one of five voters already serves no clients, at most one other node is
    /// returned.
    fn dispensable_slow_nodes(
        &self,
        followers: &Observations,
        minority: usize,
    ) -> BTreeMap<NodeId, Verdict> {
        let is_serving = |node: &NodeId| {
            followers
                .get(node)
                .is_some_and(|follower| follower.is_serving)
        };
        let mut unavailable: BTreeSet<_> = self
            .accounts
            .keys()
            .filter(|node| !is_serving(node))
            .collect();
        let mut slow = BTreeMap::new();
        // Sort the nodes that were not late recently to the end. If a slow node must keep serving,
        // it is then one that has probably recovered.
        let mut accounts = Vec::from_iter(&self.accounts);
        accounts.sort_by_key(|(_, account)| !account.total_debt.was_late_within(SLOW_DEBT));
        for (node, account) in accounts {
            if account.is_slow && (unavailable.contains(node) || unavailable.len() < minority) {
                unavailable.insert(node);
                slow.insert(
                    *node,
                    Verdict {
                        evidence: account.evidence,
                        debt: account.own_debt.amount,
                    },
                );
            }
        }
        slow
    }
}

/// Whether a saturated link of the leader can explain the follower's delay. TCP shares such a link
/// unevenly for seconds at a time, but small heartbeats still pass.
fn may_have_small_share(follower: &Observation) -> bool {
    let is_moderate = |late: Lateness| {
        ![Symptom::Responding, Symptom::Syncing].contains(&late.symptom)
            && late.delay < SMALL_SHARE_DELAY_MAX
    };
    follower.late.is_some_and(is_moderate)
}

#[cfg(test)]
mod tests;
