//! Incidents are faults that only one node can see. Leaders learn of them from its pongs and probe replies
//! (docs/adr/0015).
//!
//! A node counts all its incidents, which is all that earlier releases read. It also numbers those that concern one
//! queue, and reports the latest number of each recent queue. Each observer remembers the counts that it has seen, so
//! the node keeps no state about its observers.

use std::collections::{BTreeMap, BTreeSet};

use trellis_rpc::pb;
use trellis_types::TubeName;

/// The most queues in a report. If more have incidents between two reports, all queues are taken to be affected.
const RECENT_QUEUES_MAX: usize = 32;

/// The incidents of this node.
#[derive(Debug, Default)]
pub(crate) struct Incidents {
    total: u64,
    of_queues: u64,
    /// For each queue, the value of `of_queues` after its latest incident.
    recent: BTreeMap<TubeName, u64>,
    /// The highest value that was removed from `recent`.
    forgotten: u64,
}

impl Incidents {
    /// Counts an incident that may have affected any queue.
    pub(crate) fn add(&mut self) {
        self.total += 1;
    }

    pub(crate) fn add_for(&mut self, queue: TubeName) {
        self.total += 1;
        self.of_queues += 1;
        self.recent.insert(queue, self.of_queues);
        if self.recent.len() > RECENT_QUEUES_MAX {
            let oldest = self.recent.values().min().copied().unwrap_or_default();
            self.recent.retain(|_, number| *number > oldest);
            self.forgotten = oldest;
        }
    }

    pub(crate) fn report(&self) -> IncidentReport {
        let recent = self.recent.iter();
        let queues = pb::QueueIncidents {
            count: self.of_queues,
            forgotten: self.forgotten,
            recent: recent.map(|(queue, at)| (queue.to_string(), *at)).collect(),
        };
        IncidentReport {
            total: self.total,
            queues: (self.of_queues > 0).then_some(queues),
        }
    }
}

/// The incidents of a node, as it reports them.
#[derive(Clone, Debug, Default)]
pub(crate) struct IncidentReport {
    pub(crate) total: u64,
    pub(crate) queues: Option<pb::QueueIncidents>,
}

/// What an observer has seen of one node's incidents.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SeenIncidents {
    total: u64,
    of_queues: u64,
}

impl SeenIncidents {
    /// Adds the incidents since the previous report to `faults`.
    pub(crate) fn update(&mut self, report: IncidentReport, faults: &mut Faults) {
        let queues = report.queues.unwrap_or_default();
        let now = Self {
            total: report.total,
            of_queues: queues.count,
        };
        let before = std::mem::replace(self, now);
        faults.cluster |= now.of_cluster() != before.of_cluster()
            || now.of_queues < before.of_queues
            || queues.forgotten > before.of_queues;
        let new = queues
            .recent
            .into_iter()
            .filter(|(_, at)| *at > before.of_queues);
        let names = new.filter_map(|(queue, _)| TubeName::parse(queue.as_bytes()).ok());
        faults.queues.extend(names);
    }

    fn of_cluster(self) -> u64 {
        self.total.wrapping_sub(self.of_queues)
    }
}

/// The deliveries that faults may have affected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    /// Those of all queues.
    pub(crate) cluster: bool,
    /// Those of these queues, which may belong to other groups.
    pub(crate) queues: BTreeSet<TubeName>,
}

impl Faults {
    pub(crate) fn add(&mut self, other: Self) {
        self.cluster |= other.cluster;
        self.queues.extend(other.queues);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(number: usize) -> TubeName {
        TubeName::parse(format!("q{number}").as_bytes()).expect("a valid name")
    }

    fn observe(seen: &mut SeenIncidents, report: IncidentReport) -> (bool, Vec<TubeName>) {
        let mut faults = Faults::default();
        seen.update(report, &mut faults);
        (faults.cluster, faults.queues.into_iter().collect())
    }

    #[test]
    fn an_incident_of_one_queue_is_seen_once_and_affects_no_other() {
        let (mut node, mut seen) = (Incidents::default(), SeenIncidents::default());
        for number in (0..3 * RECENT_QUEUES_MAX).flat_map(|it| [it, it]) {
            node.add_for(queue(number));
            assert_eq!(
                observe(&mut seen, node.report()),
                (false, vec![queue(number)])
            );
            assert_eq!(observe(&mut seen, node.report()), (false, vec![]));
        }
        node.add();
        assert_eq!(observe(&mut seen, node.report()), (true, vec![]));
    }

    #[test]
    fn incidents_of_too_many_queues_affect_all() {
        let mut node = Incidents::default();
        (0..=RECENT_QUEUES_MAX).for_each(|number| node.add_for(queue(number)));
        assert!(observe(&mut SeenIncidents::default(), node.report()).0);
    }

    #[test]
    fn every_incident_of_an_earlier_release_affects_all_queues() {
        let report = IncidentReport {
            total: 1,
            queues: None,
        };
        assert_eq!(
            observe(&mut SeenIncidents::default(), report),
            (true, vec![])
        );
    }
}
