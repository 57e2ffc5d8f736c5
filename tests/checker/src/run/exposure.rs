//! Derives from the faults when each node was *exposed*: when the cluster may have suspended it, or
//! ended its sessions. The checker excuses nothing for a node outside these intervals.

use std::collections::BTreeSet;

use trellis_types::GroupId;

use super::{
    Run,
    fault::{Effect, Exposure, Fault},
};
use crate::history::{MILLI, Nanos, SECOND};

/// The leader suspends a node 1.5 s after its last reply, which may precede a fault by 0.2 s.
const SILENCE_MIN: Nanos = SECOND;

/// How long a node may stay suspended after its fault has ended and it has reported being ready.
const RECOVERY_TIME: Nanos = 3 * SECOND;

/// A slow node reports being ready only long after it has recovered.
const CATCH_UP_MAX: Nanos = 5 * SECOND;

/// Samples are 0.5 s apart. A longer gap shows that the process stalled, which a busy machine can
/// cause without a fault.
const SAMPLE_GAP_MAX: Nanos = 1_300 * MILLI;

impl Run {
    /// Returns the exposures of all nodes, in order of their start.
    pub(super) fn find_exposures(&self) -> Vec<Exposure> {
        let mut exposures = Vec::new();
        for fault in &self.faults {
            let Some(effect) = Effect::of(fault.number) else {
                continue;
            };
            // Unlike a partition, a freeze leaves no packets to retransmit.
            if matches!(fault.number, 6 | 7) && fault.to - fault.from < SILENCE_MIN {
                continue;
            }
            if effect == Effect::GroupPartition {
                exposures.push(self.exposure(None, None, effect, fault.from, fault.to));
            }
            for node in &fault.nodes {
                let group = self.groups.group_of(node);
                let until = self.recovered_at(node, fault);
                exposures.push(self.exposure(Some(node), group, effect, fault.from, until));
                if effect == Effect::BadLink
                    && let Some(until) = self.led_until(node, fault)
                {
                    exposures.push(self.exposure(None, group, effect, fault.from, until));
                }
            }
        }
        for group in self.groups.all() {
            exposures.extend(self.outages(*group));
        }
        exposures.extend(self.stalled_processes());
        exposures.sort_by_key(|exposure| exposure.from);
        exposures
    }

    fn exposure(
        &self,
        node: Option<&String>,
        group: Option<GroupId>,
        effect: Effect,
        began_at: Nanos,
        ended_at: Nanos,
    ) -> Exposure {
        Exposure {
            node: node.cloned(),
            group,
            effect,
            began_at,
            ended_at,
            from: match effect {
                Effect::Silence => began_at.saturating_add(SILENCE_MIN),
                // A kill is recorded after it has happened.
                _ => began_at.saturating_sub(self.early()),
            },
            to: ended_at.saturating_add(RECOVERY_TIME),
        }
    }

    /// Returns when the node had caught up after the fault.
    fn recovered_at(&self, node: &str, fault: &Fault) -> Nanos {
        match self.next_ready(node, fault.to) {
            Nanos::MAX => fault.to,
            ready_at => ready_at.min(fault.to.saturating_add(CATCH_UP_MAX)),
        }
    }

    /// Returns until when the node may have led during the fault, or `None` if it did not.
    fn led_until(&self, node: &str, fault: &Fault) -> Option<Nanos> {
        let during = fault.from.saturating_sub(SECOND)..fault.to.saturating_add(SECOND);
        let samples = self.samples.iter();
        let mut samples =
            samples.filter(|sample| sample.node == node && during.contains(&sample.time));
        // Fault 17 may affect all links, whichever node it names.
        if fault.number == 17 || samples.clone().next().is_none() {
            return Some(fault.to);
        }
        let last = samples.rfind(|sample| sample.leads != Some(false))?;
        Some(fault.to.min(last.time + SECOND))
    }

    /// Returns the intervals in which faults affected so many members that the others may have had
    /// no leader.
    fn outages(&self, group: GroupId) -> Vec<Exposure> {
        let members = self.members(group);
        let mut impairments = Vec::new();
        for fault in &self.faults {
            // A removed member does not vote. Of two nodes that cannot reach each other, one can.
            let count = match (fault.number, Effect::of(fault.number)) {
                (14, _) => 1,
                (number, Some(effect)) if number == 68 || effect.suspends() => fault.nodes.len(),
                _ => 0,
            };
            let nodes = fault.nodes.iter().take(count);
            let nodes = nodes.filter(|node| members.contains(node.as_str()));
            impairments
                .extend(nodes.map(|node| (node, fault.from, self.recovered_at(node, fault))));
        }
        let outage = |(_, start, _): &(_, Nanos, Nanos)| {
            let mut active = impairments.clone();
            active.retain(|(_, from, to)| (from..=to).contains(&start));
            // The outage ends when all but a minority have recovered.
            active.sort_by_key(|(.., to)| std::cmp::Reverse(*to));
            let mut nodes = BTreeSet::new();
            let (.., end) = active.iter().find(|(node, ..)| {
                nodes.insert(*node);
                nodes.len() * 2 >= members.len()
            })?;
            Some(self.exposure(None, Some(group), Effect::Failure, *start, *end))
        };
        impairments.iter().filter_map(outage).collect()
    }

    fn stalled_processes(&self) -> Vec<Exposure> {
        let mut previous = std::collections::HashMap::new();
        let samples = self.samples.iter().filter(|sample| sample.ready.is_some());
        let stalls = samples.filter_map(|sample| {
            let since = previous.insert(&sample.node, sample.time)?;
            let group = self.groups.group_of(&sample.node);
            (sample.time - since > SAMPLE_GAP_MAX).then(|| {
                self.exposure(
                    Some(&sample.node),
                    group,
                    Effect::Silence,
                    since,
                    sample.time,
                )
            })
        });
        stalls.collect()
    }

    /// Returns the group's initial members or, if the header does not list them, the nodes to which
    /// clients were connected.
    pub(super) fn members(&self, group: GroupId) -> BTreeSet<&str> {
        let mut members: BTreeSet<&str> = match &self.header.progress {
            Some(progress) => progress.members.iter().map(String::as_str).collect(),
            None => (self.connections.values())
                .filter_map(|connection| connection.direct_node())
                .collect(),
        };
        members.retain(|node| self.groups.group_of(node) == Some(group));
        members
    }
}
