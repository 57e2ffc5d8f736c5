//! Tells planned operations from faults. On a healthy cluster, a planned operation excuses no
//! error.

use std::collections::BTreeSet;

use super::{CLOCK_STEP, DRAIN_FAULTS, Run, fault::Fault, recovery_time};
use crate::{history::Nanos, workload::schedule::SCHEDULE};

/// The numbers of the planned operations that stop no node: frequent snapshots, the placement of a
/// tube, and a transfer of leadership.
const ONLINE_OPERATIONS: [u32; 3] = [45, 57, 67];

/// The number of the record of a node's downtime.
const DOWNTIME: u32 = 0;

impl Run {
    /// Returns the periods in which the cluster was not healthy, each with the time to recover from
    /// it, in order of their start.
    pub(crate) fn unhealthy_periods(&self) -> Vec<(Nanos, Nanos)> {
        let recovery = recovery_time(self.node_lease());
        let faults = self.faults.iter().filter(|fault| self.is_unhealthy(fault));
        let mut periods: Vec<_> = faults
            .map(|fault| (fault.from, fault.to.saturating_add(recovery)))
            .collect();
        periods.sort_unstable();
        periods
    }

    /// Whether a node was stopped as planned at some time in this period.
    pub(crate) fn had_planned_stop(&self, from: Nanos, to: Nanos) -> bool {
        let mut stops = self
            .faults
            .iter()
            .filter(|fault| self.is_planned_stop(fault));
        stops.any(|fault| fault.overlaps(from, to))
    }

    fn is_unhealthy(&self, fault: &Fault) -> bool {
        if self.is_planned_stop(fault) {
            return self.may_take_majority(fault);
        }
        !ONLINE_OPERATIONS.contains(&fault.number)
            && ![CLOCK_STEP, SCHEDULE].contains(&fault.number)
    }

    /// Whether `fault` is a drain, or the downtime of a node that has ended during one.
    fn is_planned_stop(&self, fault: &Fault) -> bool {
        let is_drain = |fault: &Fault| DRAIN_FAULTS.contains(&fault.number);
        let has_caused_it = |drain: &Fault| {
            let names_node = fault.nodes.iter().all(|node| drain.nodes.contains(node));
            is_drain(drain) && names_node && drain.overlaps(fault.from, fault.from)
        };
        is_drain(fault) || (fault.number == DOWNTIME && self.faults.iter().any(has_caused_it))
    }

    /// Whether `stop` may leave a group without a majority, because another of its nodes is stopped
    /// at the same time, or because it has fewer than three.
    fn may_take_majority(&self, stop: &Fault) -> bool {
        stop.groups.iter().any(|group| {
            let is_member = |node: &&String| self.groups.group_of(node) == Some(*group);
            let concurrent = self
                .faults
                .iter()
                .filter(|other| other.number == DOWNTIME && other.overlaps(stop.from, stop.to));
            let stopped = concurrent.flat_map(|other| &other.nodes).chain(&stop.nodes);
            let stopped: BTreeSet<_> = stopped.filter(is_member).collect();
            let layout = self.header.groups.get(usize::from(group.0));
            stopped.len() > 1 || layout.is_some_and(|layout| layout.nodes.len() < 3)
        })
    }
}
