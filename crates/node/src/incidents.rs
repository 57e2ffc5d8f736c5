//! Incidents: faults that only one node can observe, such as a pull whose reply was lost. A
//! delivery that an incident may have affected does not count against its message (ADR 0015).
//! Leaders learn of incidents from the node's replies to pings and probes.
//!
//! A node reports its total number of incidents. It also numbers the incidents that concern a
//! single queue, and reports the latest number of each recently affected queue. Each leader
//! compares a report with the previous one ([`IncidentCursor`]), so the node keeps no state about
//! who reads its reports.

use std::collections::{BTreeMap, BTreeSet};

use trellis_rpc::pb;
use trellis_types::TubeName;

/// The maximum number of queues in a report. If more have incidents between two reports, all queues
/// are treated as affected.
const RECENT_QUEUES_MAX: usize = 32;

/// The incidents of this node.
#[derive(Debug, Default)]
pub(crate) struct Incidents {
    total: u64,
    /// The number of incidents that concerned a single queue. They are included in `total`.
    queue_count: u64,
    /// For each recently affected queue, the value of `queue_count` after its latest incident.
    recent: BTreeMap<TubeName, u64>,
    /// The highest value that was evicted from `recent`.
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

/// A node's incident counts, as it sends them in replies to pings and probes.
#[derive(Clone, Debug, Default)]
pub(crate) struct IncidentReport {
    pub(crate) total: u64,
    pub(crate) queues: Option<pb::QueueIncidents>,
}

/// The counts in the previous report of one node.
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
        // All queues are affected by a general incident, by a counter that went back, and by an
        // incident whose queue was evicted before this cursor saw it.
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

    /// Returns the number of incidents that may have affected any queue.
    fn cluster_count(self) -> u64 {
        self.total.wrapping_sub(self.queue_count)
    }
}

/// The queues whose deliveries may have been affected by faults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    /// Whether all queues are affected.
    pub(crate) cluster: bool,
    /// Individual queues that are affected. They may belong to other groups.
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
