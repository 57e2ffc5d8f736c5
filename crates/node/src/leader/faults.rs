//! Decides when the leader records a cluster fault, and up to which time it can confirm that it has recorded
//! all of them (docs/adr/0015). All times are cluster time.

use std::collections::{BTreeMap, VecDeque};

use trellis_types::{OriginId, Timestamp};

use crate::incidents::{Faults, IncidentReport, SeenIncidents};

/// A commit that takes longer than this many milliseconds is a fault.
const COMMIT_STALL_MS: u64 = 750;
/// So is a node that has not been seen up to date for this long. Several pings fit into it.
const NODE_STALL_MS: u64 = 1_000;

/// What one leader has observed in its term.
#[derive(Debug)]
pub(super) struct FaultDetector {
    /// The faults that have not been proposed yet.
    pending: Faults,
    /// The open origins that are not suspended.
    nodes: BTreeMap<OriginId, Progress>,
    /// The times of proposals whose outcome is not known yet, oldest first.
    proposals: VecDeque<Timestamp>,
    /// When the latest complete probe of other groups began.
    probed: Timestamp,
}

#[derive(Debug, Default)]
struct Progress {
    /// When the newest answered ping was sent.
    heard: Timestamp,
    /// The commit index that the node has to apply next, and since when.
    target: (u64, Timestamp),
    incidents: SeenIncidents,
}

impl FaultDetector {
    /// A change of leader is itself a fault; so every restart and restore is one, too.
    pub(super) fn new() -> Self {
        Self {
            pending: Faults {
                cluster: true,
                ..Faults::default()
            },
            nodes: BTreeMap::new(),
            proposals: VecDeque::new(),
            probed: Timestamp(0),
        }
    }

    pub(super) fn report(&mut self) {
        self.pending.cluster = true;
    }

    /// The faults to propose.
    pub(super) fn take(&mut self) -> Faults {
        std::mem::take(&mut self.pending)
    }

    pub(super) fn proposed(&mut self, at: Timestamp) {
        self.proposals.push_back(at);
    }

    /// The oldest proposal was applied, or has failed.
    pub(super) fn settled(&mut self, succeeded: bool, now: Timestamp) {
        let took = self.proposals.pop_front().map_or(0, |at| now.ms_since(at));
        self.pending.cluster |= !succeeded || took > COMMIT_STALL_MS;
    }

    /// A node answered the ping that was sent at this commit index and time.
    pub(super) fn answered(
        &mut self,
        origin: OriginId,
        ping: (u64, Timestamp),
        applied: u64,
        incidents: IncidentReport,
    ) {
        let Some(node) = self.nodes.get_mut(&origin) else {
            return;
        };
        node.heard = node.heard.max(ping.1);
        if applied >= node.target.0 {
            node.target = ping;
        }
        node.incidents.update(incidents, &mut self.pending);
    }

    pub(super) fn probed(&mut self, at: Timestamp, faults: Faults) {
        self.probed = at;
        self.pending.add(faults);
    }

    /// Watches exactly these origins from now on, and looks for stalls.
    pub(super) fn watch(&mut self, active: &[OriginId], now: Timestamp) {
        self.nodes.retain(|origin, _| active.contains(origin));
        for origin in active {
            self.nodes.entry(*origin).or_insert(Progress {
                target: (0, now),
                ..Progress::default()
            });
        }
        self.check(now);
    }

    /// Looks for stalls.
    fn check(&mut self, now: Timestamp) {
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
    pub(super) fn observed_through(&self, now: Timestamp, has_other_groups: bool) -> Timestamp {
        let heard = self.nodes.values().map(|node| node.heard);
        heard
            .chain(self.proposals.front().copied())
            .chain(has_other_groups.then_some(self.probed))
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

    /// One node that was up to date at 100 ms.
    fn healthy() -> (FaultDetector, OriginId) {
        let (mut detector, node) = (FaultDetector::new(), OriginId::default());
        assert!(detector.take().cluster, "a new leader");
        detector.watch(&[node], Timestamp(0));
        detector.answered(node, (5, Timestamp(100)), 5, incidents(0));
        assert!(!detector.take().cluster);
        (detector, node)
    }

    #[test]
    fn health_is_confirmed_only_as_far_as_everything_has_responded() {
        let (mut detector, _) = healthy();
        let now = Timestamp(300);
        detector.probed(Timestamp(50), Faults::default());
        assert_eq!(detector.observed_through(now, false), Timestamp(100));
        assert_eq!(detector.observed_through(now, true), Timestamp(50));
        detector.proposed(Timestamp(70));
        assert_eq!(detector.observed_through(now, false), Timestamp(70));
        detector.settled(true, now);
        detector.watch(&[], now);
        assert_eq!(detector.observed_through(now, false), now);
        assert!(!detector.take().cluster);
    }

    #[test]
    fn each_kind_of_fault_is_detected() {
        let faults: [fn(&mut FaultDetector, OriginId); 6] = [
            |it, _| it.check(Timestamp(1_101)),
            |it, node| {
                it.answered(node, (9, Timestamp(1_100)), 4, incidents(0));
                it.check(Timestamp(1_101));
            },
            |it, node| it.answered(node, (5, Timestamp(200)), 5, incidents(1)),
            |it, _| it.probed(Timestamp(200), FaultDetector::new().take()),
            |it, _| {
                it.proposed(Timestamp(100));
                it.settled(true, Timestamp(900));
            },
            |it, _| {
                it.proposed(Timestamp(100));
                it.settled(false, Timestamp(101));
            },
        ];
        for (number, fault) in faults.into_iter().enumerate() {
            let (mut detector, node) = healthy();
            fault(&mut detector, node);
            assert!(detector.take().cluster, "fault {number}");
        }
    }
}
