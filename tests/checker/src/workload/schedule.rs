//! Random schedules of faults and operations that overlap and follow each other closely.
//!
//! A fault affects the cluster for seconds or minutes after it ends, because nodes remember that a
//! peer was slow or that a leader resigned. A schedule starts the next event within that time. Both
//! the simulation and the chaos suite execute schedules.

use std::{collections::BTreeMap, time::Duration};

use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, IteratorRandom},
};

/// The ranges, in seconds, of the random wait between two events of a fault schedule. Only a long
/// wait gives the checker enough time to judge whether the cluster makes progress.
const SHORT_GAP: (f64, f64) = (0.1, 4.0);
const LONG_GAP: (f64, f64) = (5.5, 20.0);

/// The time within which a node that lost its disk must become a voter again, if no other fault is
/// active. It includes the wait for the old node's lease to expire.
pub const REPLACEMENT_TIME: Duration = Duration::from_secs(20);

/// The fault number under which a history records the start and the end of a whole schedule.
pub const SCHEDULE: u32 = 71;

/// A fault that affects one node, from its [`Step::Begin`] until its [`Step::End`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The node's link has less bandwidth than [`Load::Paced`] needs.
    NarrowLink,
    LossyLink,
    LargePacketsLost,
    /// The node's process runs for only 0.1 s of each second.
    Pauses,
    /// The node's process runs for 0.4 s of each second, which lets a leader keep its lease.
    ShortPauses,
    SlowDisk,
    Crash,
    Freeze,
    Partition,
    /// The node is drained, and restarts when the fault ends.
    Restart,
    /// The node loses its disk, and starts again at once.
    Replacement,
    /// The node is catching up on log entries that it missed. Its bandwidth is limited to a few
    /// times what [`Load::Paced`] needs, so that this takes seconds.
    CatchUp,
}

/// The faults that can begin on a healthy node, with their weights.
const FAULT_WEIGHTS: [(Fault, u32); 11] = [
    (Fault::NarrowLink, 3),
    (Fault::LossyLink, 3),
    (Fault::LargePacketsLost, 6),
    (Fault::Pauses, 2),
    (Fault::ShortPauses, 3),
    (Fault::SlowDisk, 2),
    (Fault::Crash, 4),
    (Fault::Freeze, 2),
    (Fault::Partition, 2),
    (Fault::Restart, 2),
    (Fault::Replacement, 1),
];

impl Fault {
    /// Returns the fault's number in the fault report.
    pub fn number(self) -> u32 {
        match self {
            Self::Crash => 1,
            Self::Freeze => 6,
            Self::Partition => 12,
            Self::SlowDisk => 29,
            Self::Replacement => 42,
            Self::Restart => 43,
            Self::NarrowLink => 60,
            Self::LossyLink => 61,
            Self::LargePacketsLost => 62,
            Self::Pauses => 63,
            Self::CatchUp => 69,
            Self::ShortPauses => 72,
        }
    }

    /// Returns for how many milliseconds of each second the fault stops the process.
    pub fn pause_ms(self) -> u64 {
        match self {
            Self::Pauses => 900,
            Self::ShortPauses => 600,
            _ => 0,
        }
    }

    fn leaves_backlog(self) -> bool {
        matches!(self, Self::Crash | Self::Freeze | Self::Partition)
    }
}

/// An operator's request, which makes no node unhealthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    TransferLeader,
    Snapshot,
    AddNode,
    /// Removes the node that [`Self::AddNode`] added.
    RemoveNode,
}

impl Operation {
    /// Returns the operation's number in the fault report.
    pub fn number(self) -> u32 {
        match self {
            Self::AddNode | Self::RemoveNode => 40,
            Self::Snapshot => 45,
            Self::TransferLeader => 67,
        }
    }
}

/// The load that each node's writer sends at a fixed pace, in addition to the normal workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// Jobs that fit into one packet.
    Light,
    Paced,
    /// The same jobs as [`Self::Paced`], while every link has less bandwidth than a leader needs.
    Overload,
}

/// The fault ID under which [`Load::Overload`] and other load changes appear in the fault report.
pub const OVERLOAD: u32 = 70;

/// One step of a schedule. Nodes are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Begin(usize, Fault),
    End(usize, Fault),
    Operate(Operation),
    SetLoad(Load),
    Wait(Duration),
}

/// Generates random faults, operator commands and load changes for one Raft group. The group starts
/// with healthy nodes and [`Load::Paced`].
#[derive(Debug)]
pub struct Schedule {
    random: StdRng,
    nodes: usize,
    active: BTreeMap<usize, Fault>,
    load: Load,
    /// The membership changes that are still to come, in reverse order.
    scaling: Vec<Operation>,
    steps: Vec<Step>,
}

impl Schedule {
    pub fn new(seed: u64, nodes: usize) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed ^ 0x7363_6865_6475_6c65),
            nodes,
            active: BTreeMap::new(),
            load: Load::Paced,
            scaling: vec![Operation::RemoveNode, Operation::AddNode],
            steps: Vec::new(),
        }
    }

    /// Picks the next random event, such as the start or end of a fault, and returns its steps
    /// followed by a wait. A new fault is more likely to affect `leader` than another node.
    pub fn next_steps(&mut self, leader: Option<usize>) -> Vec<Step> {
        let minority = (self.nodes - 1) / 2;
        let roll = self.random.random_range(0..100);
        if self.load == Load::Overload && roll < 70 {
            self.set_load(Load::Paced);
        } else if self.active.len() > minority {
            self.end_random_fault();
        } else if roll < 12 {
            self.operate();
        } else if roll < 20 {
            self.change_load();
        } else if self.active.is_empty() || roll < 50 {
            self.begin_random_fault(leader);
        } else {
            self.end_random_fault();
            // Sometimes start a new fault immediately after ending one.
            if roll < 75 {
                self.begin_random_fault(leader);
            }
        }
        // Avoid a light load on a narrow link. The link might just manage to carry it, and Trellis
        // does not promise to replace the leader in that case.
        if self.load == Load::Light
            && self
                .active
                .values()
                .any(|fault| *fault == Fault::NarrowLink)
        {
            self.set_load(Load::Paced);
        }
        let can_be_judged = self.active.len() <= minority && !self.active.is_empty();
        let is_long = self
            .random
            .random_bool(if can_be_judged { 0.6 } else { 0.15 });
        let (shortest, longest) = if is_long { LONG_GAP } else { SHORT_GAP };
        let share = self.random.random::<f64>().powi(2);
        let gap = Duration::from_secs_f64(shortest + (longest - shortest) * share);
        self.steps.push(Step::Wait(gap));
        std::mem::take(&mut self.steps)
    }

    /// Returns the steps that end all faults.
    pub fn final_steps(mut self) -> Vec<Step> {
        self.end_all_faults();
        self.steps
            .push(Step::Wait(Duration::from_secs_f64(LONG_GAP.0)));
        self.steps
    }

    fn begin_random_fault(&mut self, leader: Option<usize>) {
        let healthy: Vec<usize> = (0..self.nodes)
            .filter(|node| !self.active.contains_key(node))
            .collect();
        let leader =
            leader.filter(|leader| healthy.contains(leader) && self.random.random_bool(0.4));
        let node = leader.or_else(|| healthy.choose(&mut self.random).copied());
        // Replace at most one node's disk at a time, because losing two could lose acknowledged
        // jobs.
        let may_replace = !self
            .active
            .values()
            .any(|fault| *fault == Fault::Replacement);
        let weight = |&(fault, weight): &(Fault, u32)| match fault {
            Fault::Replacement if !may_replace => 0,
            _ => weight,
        };
        let choice = FAULT_WEIGHTS.choose_weighted(&mut self.random, weight);
        if let (Some(node), Ok((fault, _))) = (node, choice) {
            self.begin(node, *fault);
        }
    }

    fn begin(&mut self, node: usize, fault: Fault) {
        self.active.insert(node, fault);
        self.steps.push(Step::Begin(node, fault));
    }

    fn end_random_fault(&mut self) {
        let Some((&node, &fault)) = self.active.iter().choose(&mut self.random) else {
            return;
        };
        if fault == Fault::Replacement {
            return self.end_all_faults();
        }
        self.active.remove(&node);
        self.steps.push(Step::End(node, fault));
        if fault.leaves_backlog() && self.random.random_bool(0.5) {
            self.begin(node, Fault::CatchUp);
        }
    }

    /// Ends all faults. [`Fault::Replacement`] ends last, because the new node becomes a voter only
    /// while all other nodes are reachable.
    fn end_all_faults(&mut self) {
        self.set_load(Load::Paced);
        let mut active = Vec::from_iter(std::mem::take(&mut self.active));
        active.sort_by_key(|(_, fault)| *fault == Fault::Replacement);
        for (node, fault) in active {
            if fault == Fault::Replacement {
                self.steps.push(Step::Wait(REPLACEMENT_TIME));
            }
            self.steps.push(Step::End(node, fault));
        }
    }

    fn operate(&mut self) {
        let operation = match self.random.random_range(0..5) {
            0 => Some(Operation::Snapshot),
            1 | 2 => self.scaling.pop(),
            _ => None,
        };
        self.steps.push(Step::Operate(
            operation.unwrap_or(Operation::TransferLeader),
        ));
    }

    fn change_load(&mut self) {
        let load = match self.load {
            Load::Light | Load::Overload => Load::Paced,
            Load::Paced if self.random.random_bool(0.5) => Load::Light,
            Load::Paced => Load::Overload,
        };
        self.set_load(load);
    }

    fn set_load(&mut self, load: Load) {
        if std::mem::replace(&mut self.load, load) != load {
            self.steps.push(Step::SetLoad(load));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_long_schedule_overlaps_all_kinds_of_fault_and_ends_each() {
        let mut schedule = Schedule::new(1, 3);
        let mut steps: Vec<_> = (0..1_000)
            .flat_map(|_| schedule.next_steps(Some(0)))
            .collect();
        steps.extend(schedule.final_steps());
        let (mut active, mut overlapping) = (BTreeMap::new(), BTreeSet::new());
        for step in steps {
            match step {
                Step::Begin(node, fault) => assert_eq!(active.insert(node, fault), None),
                Step::End(node, fault) => assert_eq!(active.remove(&node), Some(fault)),
                Step::Wait(_) if active.len() > 1 => {
                    overlapping.extend(active.values().map(|fault| fault.number()))
                }
                Step::Wait(_) | Step::Operate(_) | Step::SetLoad(_) => {}
            }
        }
        assert_eq!(active, BTreeMap::new());
        assert_eq!(overlapping.len(), FAULT_WEIGHTS.len() + 1);
    }
}
