//! The leader's verdicts, as every node knows them.

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

use trellis_consensus::{Role, time};
use trellis_rpc::pb::{self, slow_node::Symptom};
use trellis_types::NodeId;

/// How long a node waits for verdicts after its role or leader has changed.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

/// A new leader starts from the verdicts of its predecessor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdicts {
    pub(crate) slow: BTreeMap<NodeId, Verdict>,
    /// The leaders that have resigned since a majority was last prompt, oldest first.
    pub(crate) resigned: Vec<NodeId>,
    /// The term in which the last of `resigned` asks to be replaced.
    pub(crate) resigning_term: Option<u64>,
}

/// The verdict on one slow node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) evidence: Lateness,
    /// The node's remaining [debt](super::debt::Debt), or accumulated lateness. The node stops
    /// counting as slow when this reaches zero.
    pub(crate) debt: Duration,
}

/// The longest of the delays that the leader measures for a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lateness {
    pub(crate) delay: Duration,
    pub(crate) symptom: Symptom,
}

impl Verdicts {
    /// Whether `node` is one of the most recently resigned leaders. Only the last `minority`
    /// resignations count, so that a majority of the voters can still campaign without a penalty.
    pub(crate) fn has_resigned(&self, node: NodeId, minority: usize) -> bool {
        let mut latest = self.resigned.iter().rev().take(minority);
        latest.any(|resigned| *resigned == node)
    }
}

/// Decides when a node that does not lead drops its verdicts.
///
/// A learner receives none, so nothing would withdraw them. Those of the current leader never
/// expire: its silence more likely means that this node's link is still bad.
pub(super) struct Expiry {
    role: Role,
    role_since: Instant,
}

impl Expiry {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            role: Role::Stopped,
            role_since: now,
        }
    }

    pub(super) fn observe(&mut self, role: Role, now: Instant) {
        if role != self.role {
            (self.role, self.role_since) = (role, now);
        }
    }

    /// Whether verdicts that this node adopted at `adopted_at` have expired.
    pub(super) fn is_due(&self, adopted_at: Instant, now: Instant) -> bool {
        let follows_leader = matches!(
            self.role,
            Role::Follower {
                leader: Some(_),
                ..
            }
        );
        let is_confirmed = follows_leader && adopted_at >= self.role_since;
        !is_confirmed && now > self.role_since + CONFIRMATION_TIMEOUT
    }
}

impl fmt::Display for Lateness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.delay.as_millis();
        match self.symptom {
            Symptom::Responding => write!(f, "it answers heartbeats after {ms} ms"),
            Symptom::Receiving => write!(f, "it receives entries {ms} ms late"),
            Symptom::Applying => write!(f, "it applies entries {ms} ms late"),
            Symptom::Syncing => write!(f, "it syncs entries {ms} ms late"),
            Symptom::Forwarding => write!(f, "its commands reach the leader after {ms} ms"),
        }
    }
}

impl From<Verdicts> for pb::LifelineReply {
    fn from(verdicts: Verdicts) -> Self {
        let slow = verdicts
            .slow
            .iter()
            .map(|(node, Verdict { evidence, debt })| pb::SlowNode {
                node: node.0,
                delay_ms: time::millis(evidence.delay),
                symptom: evidence.symptom.into(),
                debt_ms: Some(time::millis(*debt)),
            });
        Self {
            slow: slow.collect(),
            resigned: verdicts.resigned.iter().map(|node| node.0).collect(),
            resigning_term: verdicts.resigning_term.unwrap_or_default(),
        }
    }
}

impl From<pb::LifelineReply> for Verdicts {
    fn from(reply: pb::LifelineReply) -> Self {
        let slow = reply.slow.iter().map(|slow| {
            let (delay, symptom) = (Duration::from_millis(slow.delay_ms), slow.symptom());
            let verdict = Verdict {
                evidence: Lateness { delay, symptom },
                debt: Duration::from_millis(slow.debt_ms()),
            };
            (NodeId(slow.node), verdict)
        });
        Self {
            slow: slow.collect(),
            resigned: reply.resigned.into_iter().map(NodeId).collect(),
            resigning_term: Some(reply.resigning_term).filter(|term| *term > 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdicts_expire_only_if_the_current_leader_has_sent_none() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let leader = Some(NodeId(1));
        let mut expiry = Expiry::new(start);

        // A lossy link stalls the lifeline.
        expiry.observe(Role::Follower { term: 1, leader }, at(1));
        expiry.observe(Role::Follower { term: 1, leader }, at(60));
        assert!(!expiry.is_due(at(2), at(600)));

        // The next leader has the full time to confirm verdicts of any age.
        expiry.observe(Role::Follower { term: 2, leader }, at(600));
        assert!(!expiry.is_due(at(2), at(610)));
        assert!(expiry.is_due(at(2), at(611)));
        assert!(!expiry.is_due(at(601), at(611)));

        // The last message of a lifeline may arrive just after a demotion.
        expiry.observe(Role::Learner { term: 2, leader }, at(700));
        assert!(expiry.is_due(at(700), at(711)));
    }
}
