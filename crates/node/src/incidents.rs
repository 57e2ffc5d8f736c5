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
    queue_count: u64,
    /// For each queue, the value of `of_queues` after its latest incident.
    recent: BTreeMap<TubeName, u64>,
    /// The highest value that was removed from `recent`.
    last_evicted: u64,
}

impl Incidents {
    /// Counts an incident that may have affected any queue.
    pub(crate) fn add(&mut self) {
        self.total += 1;
    }

    pub(crate) fn add_for_queue(&mut self, queue: TubeName) {
        self.total += 1;
        self.queue_count += 1;
        self.recent.insert(queue, self.queue_count);
        if self.recent.len() > RECENT_QUEUES_MAX {
            let oldest = self.recent.values().min().copied().unwrap_or_default();
            self.recent.retain(|_, number| *number > oldest);
            self.last_evicted = oldest;
        }
    }

    pub(crate) fn report(&self) -> IncidentReport {
        let recent = self.recent.iter();
        let queues = pb::QueueIncidents {
            count: self.queue_count,
            last_evicted: self.last_evicted,
            recent: recent
                .map(|(queue, number)| (queue.to_string(), *number))
                .collect(),
        };
        IncidentReport {
            total: self.total,
            queues: (self.queue_count > 0).then_some(queues),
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
pub(crate) struct IncidentCursor {
    total: u64,
    queue_count: u64,
}

impl IncidentCursor {
    /// Adds the incidents since the previous report to `faults`.
    pub(crate) fn update(&mut self, report: IncidentReport, faults: &mut Faults) {
        let queues = report.queues.unwrap_or_default();
        let current = Self {
            total: report.total,
            queue_count: queues.count,
        };
        let previous = std::mem::replace(self, current);
        faults.cluster |= current.cluster_count() != previous.cluster_count()
            || current.queue_count < previous.queue_count
            || queues.last_evicted > previous.queue_count;
        let new = queues
            .recent
            .into_iter()
            .filter(|(_, number)| *number > previous.queue_count);
        let names = new.filter_map(|(queue, _)| TubeName::parse(queue.as_bytes()).ok());
        faults.queues.extend(names);
    }

    fn cluster_count(self) -> u64 {
        self.total.wrapping_sub(self.queue_count)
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

    fn observe(cursor: &mut IncidentCursor, report: IncidentReport) -> (bool, Vec<TubeName>) {
        let mut faults = Faults::default();
        cursor.update(report, &mut faults);
        (faults.cluster, faults.queues.into_iter().collect())
    }

    #[test]
    fn a_queue_incident_is_observed_once_and_affects_no_other_queue() {
        let (mut node, mut cursor) = (Incidents::default(), IncidentCursor::default());
        for number in (0..3 * RECENT_QUEUES_MAX).flat_map(|index| [index, index]) {
            node.add_for_queue(queue(number));
            assert_eq!(
                observe(&mut cursor, node.report()),
                (false, vec![queue(number)])
            );
            assert_eq!(observe(&mut cursor, node.report()), (false, vec![]));
        }
        node.add();
        assert_eq!(observe(&mut cursor, node.report()), (true, vec![]));
    }

    #[test]
    fn incidents_of_too_many_queues_affect_all() {
        let mut node = Incidents::default();
        (0..=RECENT_QUEUES_MAX).for_each(|number| node.add_for_queue(queue(number)));
        assert!(observe(&mut IncidentCursor::default(), node.report()).0);
    }

    #[test]
    fn every_incident_of_an_earlier_release_affects_all_queues() {
        let report = IncidentReport {
            total: 1,
            queues: None,
        };
        assert_eq!(
            observe(&mut IncidentCursor::default(), report),
            (true, vec![])
        );
    }
}
