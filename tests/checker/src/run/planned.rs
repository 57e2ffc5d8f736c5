//! Tells planned operations from faults. On a healthy cluster, a planned operation excuses no
//! error.

use std::collections::BTreeSet;

use trellis_types::GroupId;

use super::{
    CLOCK_STEP, DRAIN_FAULTS, Run,
    fault::{Effect, Fault},
    recovery_time,
};
use crate::{Connection, history::Nanos, workload::schedule::SCHEDULE};

/// The numbers of the planned operations that stop no node: frequent snapshots, the placement of a
/// tube, and a transfer of leadership.
const ONLINE_OPERATIONS: [u32; 3] = [45, 57, 67];

/// The numbers of a power cut of all nodes, and of one.
const POWER_CUTS: [u32; 2] = [31, 32];

/// The number of the record of a node's downtime.
const DOWNTIME: u32 = 0;

/// A period in which a fault, the recovery from it, or a planned stop may affect clients.
pub(crate) struct Disturbance {
    pub(crate) kind: DisturbanceKind,
    pub(crate) from: Nanos,
    pub(crate) to: Nanos,
    /// The groups of the affected nodes. It is empty if the fault names no node.
    groups: Vec<GroupId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DisturbanceKind {
    PlannedStop,
    /// A fault between clients and their node. It delays replies, but causes no error.
    ClientNetwork,
    Fault,
}

impl Disturbance {
    pub(crate) fn affects(&self, groups: &[GroupId]) -> bool {
        self.groups.is_empty() || self.groups.iter().any(|group| groups.contains(group))
    }

    pub(crate) fn overlaps(&self, from: Nanos, to: Nanos) -> bool {
        self.from <= to && from <= self.to
    }
}

impl Run {
    /// Returns the disturbances in order of their start.
    pub(crate) fn disturbances(&self) -> Vec<Disturbance> {
        let recovery = recovery_time(self.node_lease());
        let mut disturbances = Vec::new();
        for fault in &self.faults {
            let recovered_at = fault.to.saturating_add(recovery);
            let (kind, to) = if Effect::of(fault.number) == Some(Effect::Disconnection) {
                (DisturbanceKind::ClientNetwork, recovered_at)
            } else if self.is_unhealthy(fault) {
                (DisturbanceKind::Fault, recovered_at)
            } else if self.is_planned_stop(fault) {
                (DisturbanceKind::PlannedStop, fault.to)
            } else {
                continue;
            };
            disturbances.push(Disturbance {
                kind,
                from: fault.from,
                to,
                groups: fault.groups.clone(),
            });
        }
        disturbances.sort_by_key(|disturbance| disturbance.from);
        disturbances
    }

    /// Whether the machine at the other end of a direct connection lost power while it was open, up
    /// to `time`. Nothing closes such a connection, so a client that only waits never hears of it.
    /// Real processes are only killed in a power cut, and the kernel then closes their sockets.
    pub(crate) fn has_lost_power(&self, connection: &Connection, time: Nanos) -> bool {
        !self.has_real_processes()
            && self.faults.iter().any(|fault| {
                let names_node = fault
                    .nodes
                    .iter()
                    .any(|node| connection.direct_node() == Some(node));
                POWER_CUTS.contains(&fault.number)
                    && names_node
                    && (connection.opened_at..=time).contains(&fault.from)
            })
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

    /// Whether `stop` may leave a group without a majority, together with the other nodes that are
    /// down meanwhile.
    fn may_take_majority(&self, stop: &Fault) -> bool {
        // A rolling restart is one record for all its nodes. Their downtimes are judged instead.
        let ([node], [group]) = (&stop.nodes[..], &stop.groups[..]) else {
            return false;
        };
        let concurrent = self.faults.iter().filter(|other| {
            other.number == DOWNTIME
                && other.groups == [*group]
                && other.overlaps(stop.from, stop.to)
        });
        let stopped: BTreeSet<_> = concurrent
            .flat_map(|other| &other.nodes)
            .chain([node])
            .collect();
        2 * stopped.len() >= self.member_count(*group)
    }

    /// A history that does not list the members has three.
    fn member_count(&self, group: GroupId) -> usize {
        let layout = self.header.groups.get(usize::from(group.0));
        let members = self
            .header
            .progress
            .as_ref()
            .map(|progress| &progress.members);
        layout
            .map(|layout| &layout.nodes)
            .or(members)
            .map_or(3, Vec::len)
    }
}
