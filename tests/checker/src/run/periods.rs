//! Finds the *periods* in which a Raft group must make progress despite a fault, because it has a
//! healthy, connected majority.
//!
//! During a [fault schedule](crate::workload::schedule), fault-free times also count as periods,
//! and a node's health is derived from the recorded faults, not from the readiness it reports.

use std::ops::Range;

use trellis_types::GroupId;

use super::{Fault, Run};
use crate::{
    history::{MILLI, Nanos, Progress, SECOND},
    workload::schedule::{self, OVERLOAD, SCHEDULE},
};

/// The faults whose nodes still vote, although they may serve no clients: drains, transfers of
/// leadership, and cuts of the clients' network.
const VOTING_FAULTS: [u32; 5] = [8, 43, 67, 16, 19];

/// Two nodes cannot reach each other. Either one can be part of a connected majority.
const BRIDGE: u32 = 14;

/// Loss and delay that may affect all links, whichever nodes the fault names.
const DEGRADED_LINKS: u32 = 17;

/// The faults that slow down all disks or all links equally. They make no node less healthy than
/// another.
const SHARED_SLOWNESS: [u32; 2] = [64, OVERLOAD];

/// How long a node may stay unready after a fault, because the cluster's *verdict* that the node is
/// slow outlasts the fault. Each further fault within [`RELAPSE_WITHIN`] doubles this time, up to
/// [`RELAPSES_MAX`] times: 15 s, 30 s, 60 s and 120 s.
const VERDICT_TIME: Nanos = 15 * SECOND;
const RELAPSE_WITHIN: Nanos = 60 * SECOND;
const RELAPSES_MAX: usize = 3;

/// How much longer a node may stay marked as slow if another node has a fault in the meantime. A
/// faulty leader makes all nodes lag until it is replaced. The checker does not know which node
/// leads, so it allows this time for a fault of any node.
const LEADER_FAULT_EXTENSION: Nanos = 5 * SECOND;

/// The faults that make their node clearly slower than its peers. A slow disk (29) does not,
/// because a node applies entries before its own sync. Nor does a bad outgoing link (66), which a
/// follower without clients hardly uses.
const SLOWING_FAULTS: [u32; 4] = [60, 61, 62, 63];

/// A time in which the faults do not change, and leave a healthy majority of one group.
#[derive(Debug)]
pub(crate) struct Period<'a> {
    pub(crate) from: Nanos,
    pub(crate) to: Nanos,
    /// The members that no fault affects.
    pub(crate) healthy: Vec<&'a str>,
    /// The members that one of the [`SLOWING_FAULTS`] affects.
    pub(crate) slow: Vec<&'a str>,
    pub(crate) has_faulty_node: bool,
    pub(crate) has_shared_slowness: bool,
    /// Whether this period lies within a schedule of overlapping faults, during which a client
    /// writes continuously through every node.
    pub(crate) is_scheduled: bool,
}

impl Run {
    /// Returns the start and the end of the run's schedule, if it has one.
    pub(crate) fn schedule(&self) -> Option<Range<Nanos>> {
        let schedule = self.faults.iter().find(|fault| fault.number == SCHEDULE)?;
        Some(schedule.from..schedule.to)
    }

    /// Returns the time spans in which `group` has a healthy majority and is checked for progress.
    pub(crate) fn periods<'a>(&self, group: GroupId, progress: &'a Progress) -> Vec<Period<'a>> {
        let schedule = self.schedule().unwrap_or_default();
        let members = progress.members.iter().map(String::as_str);
        let members: Vec<_> = members
            .filter(|node| self.groups.group_of(node) == Some(group))
            .collect();
        // Computes when a node counts as healthy after a fault. Faults in the schedule have a known
        // recovery time. For other faults, use the time at which the node next reports being ready.
        let healthy_at = |node, fault: &Fault| {
            if schedule.contains(&fault.from) {
                fault.to.saturating_add(progress.recovery_ms * MILLI)
            } else {
                self.next_ready(node, fault.to)
            }
        };
        let mut impairments = Vec::new();
        for fault in &self.faults {
            let affected = |node: &&&str| fault.nodes.iter().any(|other| other == **node);
            for node in members.iter().filter(affected) {
                if !SHARED_SLOWNESS.contains(&fault.number) {
                    impairments.push((*node, fault, healthy_at(node, fault)));
                }
            }
        }
        let mut changes: Vec<Nanos> = (self.faults.iter())
            .filter(|fault| {
                !schedule.contains(&fault.from)
                    || fault.groups.is_empty()
                    || fault.groups.contains(&group)
            })
            .flat_map(|fault| [fault.from, fault.to])
            .chain(impairments.iter().map(|(.., until)| *until))
            .collect();
        changes.sort_unstable();
        changes.dedup();

        let period = |from: Nanos, to: Nanos| {
            let is_scheduled = schedule.contains(&from);
            let is_active = |fault: &Fault| (fault.from..fault.to).contains(&from);
            let has_fault = |number| {
                let mut faults = self.faults.iter();
                faults.any(|fault| fault.number == number && is_active(fault))
            };
            let (mut healthy, mut voters, mut slow) =
                (members.clone(), members.clone(), Vec::new());
            for (node, fault, until) in &impairments {
                if !(fault.from..*until).contains(&from) {
                    continue;
                }
                healthy.retain(|other| other != node);
                let still_votes = VOTING_FAULTS.contains(&fault.number)
                    || (fault.number == BRIDGE && fault.nodes[0] != *node);
                if !still_votes {
                    voters.retain(|other| other != node);
                }
                // During a fault schedule, only process pauses are certain to slow a node down. The
                // load may be too light for a network fault to cause any delay.
                let is_slowing = if is_scheduled {
                    fault.number == schedule::Fault::Pauses.number()
                } else {
                    SLOWING_FAULTS.contains(&fault.number)
                };
                if is_slowing && is_active(fault) {
                    slow.push(*node);
                }
            }
            let has_shared_slowness = SHARED_SLOWNESS.into_iter().any(has_fault);
            let has_faulty_node = healthy.len() < members.len();
            let is_faulty = has_faulty_node || has_shared_slowness;
            let has_majority = voters.len() > members.len() / 2 && !has_fault(DEGRADED_LINKS);
            ((is_faulty || is_scheduled) && has_majority).then_some(Period {
                from,
                to,
                healthy,
                slow,
                has_faulty_node,
                has_shared_slowness,
                is_scheduled,
            })
        };
        let bounds = changes.windows(2);
        bounds.filter_map(|pair| period(pair[0], pair[1])).collect()
    }

    /// Whether a fault during `time` can make a leader resign. Crashes cannot, because a node that
    /// is down does not count as lagging.
    pub(crate) fn may_cause_resignations(&self, time: &Range<Nanos>) -> bool {
        let harmless = [SCHEDULE, schedule::Fault::Crash.number()];
        let overlaps = |fault: &Fault| fault.from.max(time.start) < fault.to.min(time.end);
        (self.faults.iter()).any(|fault| overlaps(fault) && !harmless.contains(&fault.number))
    }

    /// Returns the time until which `node` may stay unready because of faults that began by `time`.
    pub(crate) fn verdict_end(&self, node: &str, time: Nanos) -> Nanos {
        // Besides `SLOWING_FAULTS`, these faults can make the cluster mark a node as slow. A
        // partition can do so if it blocks traffic in only one direction.
        let others = [
            schedule::Fault::ShortPauses,
            schedule::Fault::CatchUp,
            schedule::Fault::Partition,
        ]
        .map(schedule::Fault::number);
        let causes = (self.faults.iter())
            .filter(|fault| {
                SLOWING_FAULTS.contains(&fault.number) || others.contains(&fault.number)
            })
            .filter(|fault| fault.from <= time);
        let (mut end, mut relapses): (Option<Nanos>, _) = (None, 0);
        for fault in causes {
            if fault.nodes.iter().all(|other| other != node) {
                end = end.map(|end| {
                    if fault.from < end {
                        end + LEADER_FAULT_EXTENSION
                    } else {
                        end
                    }
                });
                continue;
            }
            let may_relapse = end.is_some_and(|end| fault.from < end + RELAPSE_WITHIN);
            relapses = if may_relapse {
                RELAPSES_MAX.min(relapses + 1)
            } else {
                0
            };
            end = Some(fault.to + (VERDICT_TIME << relapses));
        }
        end.unwrap_or(0)
    }

    /// Returns when `node` first reported being ready after `time`, or `Nanos::MAX`.
    pub(super) fn next_ready(&self, node: &str, time: Nanos) -> Nanos {
        let later = &self.samples[self.samples.partition_point(|sample| sample.time <= time)..];
        let mut ready = later.iter().filter(|sample| sample.ready == Some(true));
        let first = ready.find(|sample| sample.node == node);
        first.map_or(Nanos::MAX, |sample| sample.time)
    }
}
