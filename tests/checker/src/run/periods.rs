//! Finds the periods in which a group has a fault, but also a healthy, connected majority.

use trellis_types::GroupId;

use super::{Fault, Run};
use crate::history::Nanos;

/// The faults whose nodes still vote, although they may serve no clients: drains, transfers of
/// leadership, and cuts of the clients' network.
const VOTING_FAULTS: [u32; 5] = [8, 43, 67, 16, 19];

/// Two nodes cannot reach each other. Either one can be part of a connected majority.
const BRIDGE: u32 = 14;

/// Loss and delay that may affect all links, whichever nodes the fault names.
const DEGRADED_LINKS: u32 = 17;

/// All disks are equally slow. That makes no node less healthy than another.
const SHARED_SLOWNESS: u32 = 64;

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
    pub(crate) has_shared_slowness: bool,
}

impl Run {
    /// Returns the periods of `group`, whose initial voters are among `members`.
    pub(crate) fn periods<'a>(&self, group: GroupId, members: &'a [String]) -> Vec<Period<'a>> {
        let members = members.iter().map(String::as_str);
        let members: Vec<_> = members
            .filter(|node| self.groups.group_of(node) == Some(group))
            .collect();
        // A node may have to catch up after its fault, so it counts only once it is ready again.
        let mut impairments = Vec::new();
        for fault in &self.faults {
            let affected = |node: &&&str| fault.nodes.iter().any(|other| other == **node);
            for node in members.iter().filter(affected) {
                if fault.number != SHARED_SLOWNESS {
                    impairments.push((*node, fault, self.next_ready(node, fault.to)));
                }
            }
        }
        let mut changes: Vec<Nanos> = (self.faults.iter())
            .flat_map(|fault| [fault.from, fault.to])
            .chain(impairments.iter().map(|(.., until)| *until))
            .collect();
        changes.sort_unstable();
        changes.dedup();

        let period = |from: Nanos, to: Nanos| {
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
                if SLOWING_FAULTS.contains(&fault.number) && is_active(fault) {
                    slow.push(*node);
                }
            }
            let has_shared_slowness = has_fault(SHARED_SLOWNESS);
            let is_faulty = healthy.len() < members.len() || has_shared_slowness;
            let has_majority = voters.len() > members.len() / 2 && !has_fault(DEGRADED_LINKS);
            (is_faulty && has_majority).then_some(Period {
                from,
                to,
                healthy,
                slow,
                has_shared_slowness,
            })
        };
        let bounds = changes.windows(2);
        bounds.filter_map(|pair| period(pair[0], pair[1])).collect()
    }

    /// Returns when `node` first reported being ready after `time`, or `Nanos::MAX`.
    pub(super) fn next_ready(&self, node: &str, time: Nanos) -> Nanos {
        let later = &self.samples[self.samples.partition_point(|sample| sample.time <= time)..];
        let mut ready = later.iter().filter(|sample| sample.ready == Some(true));
        let first = ready.find(|sample| sample.node == node);
        first.map_or(Nanos::MAX, |sample| sample.time)
    }
}
