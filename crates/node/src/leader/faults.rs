//! Decides when the leader records a cluster fault, and up to which time it can confirm that it has
//! recorded all of them. A delivery that fails during a fault does not count against its message
//! (ADR 0015).
//!
//! All times are cluster time.

use std::collections::{BTreeMap, VecDeque};

use trellis_types::{IncarnationId, Timestamp};

use crate::incidents::{Faults, IncidentCursor, IncidentReport};

/// A commit that takes longer than this many milliseconds is a fault.
const COMMIT_STALL_MS: u64 = 750;
/// The leader records a fault if a node has not caught up with a ping for this many milliseconds.
/// This spans several pings.
const NODE_STALL_MS: u64 = 1_000;

/// The faults and node progress that the leader has observed in its term.
#[derive(Debug)]
pub(crate) struct FaultDetector {
    /// The faults that have not been proposed yet.
    pending: Faults,
    /// The open incarnations that are not suspended.
    nodes: BTreeMap<IncarnationId, NodeProgress>,
    /// The times of proposals whose outcome is not known yet, oldest first.
    proposals: VecDeque<Timestamp>,
    /// When the latest complete probe of other groups began.
    last_probe: Timestamp,
}

#[derive(Debug, Default)]
struct NodeProgress {
    /// When the latest ping that the node answered was sent.
    last_answered_ping: Timestamp,
    /// The commit index that the node must apply next, and the time of the ping that set it.
    target: (u64, Timestamp),
    incidents: IncidentCursor,
}

impl FaultDetector {
    /// Starts with a pending fault, because a change of leader is one. This also covers every
    /// restart and restore.
    pub(crate) fn new() -> Self {
        Self {
            pending: Faults {
                cluster: true,
                ..Faults::default()
            },
            nodes: BTreeMap::new(),
            proposals: VecDeque::new(),
            last_probe: Timestamp(0),
        }
    }

    pub(crate) fn report_cluster_fault(&mut self) {
        self.pending.cluster = true;
    }

    pub(crate) fn take_pending(&mut self) -> Faults {
        std::mem::take(&mut self.pending)
    }

    pub(crate) fn on_proposed(&mut self, at: Timestamp) {
        self.proposals.push_back(at);
    }

    /// Records that a proposal was applied or has failed. Proposals complete in order unless they
    /// fail, so it is taken to be the oldest.
    pub(crate) fn on_proposal_completed(&mut self, succeeded: bool, now: Timestamp) {
        let took = self.proposals.pop_front().map_or(0, |at| now.ms_since(at));
        self.pending.cluster |= !succeeded || took > COMMIT_STALL_MS;
    }

    /// Records a node's reply to a ping. `ping` holds the commit index and the time at which it was
    /// sent.
    pub(crate) fn on_pong(
        &mut self,
        incarnation: IncarnationId,
        ping: (u64, Timestamp),
        applied: u64,
        incidents: IncidentReport,
    ) {
        let Some(node) = self.nodes.get_mut(&incarnation) else {
            return;
        };
        node.last_answered_ping = node.last_answered_ping.max(ping.1);
        if applied >= node.target.0 {
            node.target = ping;
        }
        node.incidents.update(incidents, &mut self.pending);
    }

    pub(crate) fn on_probed(&mut self, at: Timestamp, faults: Faults) {
        self.last_probe = at;
        self.pending.add(faults);
    }

    /// Sets the incarnations to monitor, then checks for stalls.
    pub(crate) fn track(&mut self, active: &[IncarnationId], now: Timestamp) {
        self.nodes
            .retain(|incarnation, _| active.contains(incarnation));
        for incarnation in active {
            self.nodes.entry(*incarnation).or_insert(NodeProgress {
                target: (0, now),
                ..NodeProgress::default()
            });
        }
        self.check_stalls(now);
    }

    fn check_stalls(&mut self, now: Timestamp) {
        self.pending.cluster |= self
            .proposals
            .front()
            .is_some_and(|at| now.ms_since(*at) > COMMIT_STALL_MS)
            || self
                .nodes
                .values()
                .any(|node| now.ms_since(node.target.1) > NODE_STALL_MS);
    }

    /// The time up to which no fault can have gone unnoticed.
    pub(crate) fn observed_through(&self, now: Timestamp, has_other_groups: bool) -> Timestamp {
        let heard = self.nodes.values().map(|node| node.last_answered_ping);
        heard
            .chain(self.proposals.front().copied())
            .chain(has_other_groups.then_some(self.last_probe))
            .fold(now, Timestamp::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn incidents(total: u64) -> IncidentReport {
        IncidentReport {
            total,
            queues: None,
        }
    }

    /// Returns a detector with one node that was up to date at 100 ms.
    fn healthy() -> (FaultDetector, IncarnationId) {
        let (mut detector, node) = (FaultDetector::new(), IncarnationId::default());
        assert!(detector.take_pending().cluster, "a new leader");
        detector.track(&[node], Timestamp(0));
        detector.on_pong(node, (5, Timestamp(100)), 5, incidents(0));
        assert!(!detector.take_pending().cluster);
        (detector, node)
    }

    #[test]
    fn health_is_confirmed_only_as_far_as_everything_has_responded() {
        let (mut detector, _) = healthy();
        let now = Timestamp(300);
        detector.on_probed(Timestamp(50), Faults::default());
        assert_eq!(detector.observed_through(now, false), Timestamp(100));
        assert_eq!(detector.observed_through(now, true), Timestamp(50));
        detector.on_proposed(Timestamp(70));
        assert_eq!(detector.observed_through(now, false), Timestamp(70));
        detector.on_proposal_completed(true, now);
        detector.track(&[], now);
        assert_eq!(detector.observed_through(now, false), now);
        assert!(!detector.take_pending().cluster);
    }

    #[test]
    fn each_kind_of_fault_is_detected() {
        let faults: [fn(&mut FaultDetector, IncarnationId); 6] = [
            |it, _| it.check_stalls(Timestamp(1_101)),
            |it, node| {
                it.on_pong(node, (9, Timestamp(1_100)), 4, incidents(0));
                it.check_stalls(Timestamp(1_101));
            },
            |it, node| it.on_pong(node, (5, Timestamp(200)), 5, incidents(1)),
            |it, _| it.on_probed(Timestamp(200), FaultDetector::new().take_pending()),
            |it, _| {
                it.on_proposed(Timestamp(100));
                it.on_proposal_completed(true, Timestamp(900));
            },
            |it, _| {
                it.on_proposed(Timestamp(100));
                it.on_proposal_completed(false, Timestamp(101));
            },
        ];
        for (number, fault) in faults.into_iter().enumerate() {
            let (mut detector, node) = healthy();
            fault(&mut detector, node);
            assert!(detector.take_pending().cluster, "fault {number}");
        }
    }
}
