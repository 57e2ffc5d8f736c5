//! The state of the nemesis: its active faults, and what earlier faults have left behind.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_checker::history::FaultStage;

use crate::cluster::{
    active_fault::{ActiveFault, Undo},
    fault::Fault,
    host::DataDir,
    world::World,
};

/// Injects and repairs the faults that the seed determines.
pub(in crate::cluster) struct Nemesis {
    pub(super) random: StdRng,
    pub(super) next_fault_ms: u64,
    pub(super) active_faults: Vec<ActiveFault>,
    /// If set, the faults are short, come one at a time, and are those of [`Fault::OF_ONE_NODE`]
    /// from this position on. Overlapping faults can end any session, so they excuse more.
    pub(in crate::cluster) single_faults: Option<usize>,
    /// The number of disks that were wiped or replaced by a stale copy.
    pub(super) lost_disks: usize,
    /// The host of the node that [`Fault::AddNode`] added.
    pub(super) extra_host: Option<usize>,
    /// The only host whose wall clock may be stepped. A cold start counts the downtime that a
    /// majority has measured, so it tolerates one forward step at any time.
    pub(super) skewed_host: Option<usize>,
    /// Copies of disks, by host index, that were taken when [`Fault::Kill`] killed the process.
    pub(super) stale_disks: BTreeMap<usize, DataDir>,
    /// Until this time, a planned restore is attempted and no other fault starts.
    pub(super) restore_deadline_ms: u64,
    /// How often each fault took effect, by its number.
    pub(in crate::cluster) fault_counts: BTreeMap<u32, u64>,
}

impl Nemesis {
    pub(in crate::cluster) fn new(seed: u64, has_single_faults: bool, now: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0x6e65_6d65_7369_7300);
        let next_fault_ms = now + random.random_range(300..2_500);
        Self {
            random,
            next_fault_ms,
            active_faults: Vec::new(),
            single_faults: has_single_faults.then_some(0),
            lost_disks: 0,
            restore_deadline_ms: 0,
            extra_host: None,
            skewed_host: None,
            stale_disks: BTreeMap::new(),
            fault_counts: BTreeMap::new(),
        }
    }

    /// Returns the host of the extra node, if one was added.
    pub(in crate::cluster) fn extra_host(&self) -> Option<usize> {
        self.extra_host
    }

    pub(in crate::cluster) fn has_active_fault(&self, index: usize) -> bool {
        self.active_faults
            .iter()
            .any(|active| active.hosts.contains(&index))
    }

    /// Records the start of a fault in the history, and schedules its end.
    pub(super) fn add_active_fault(
        &mut self,
        world: &World,
        fault: Fault,
        label: &str,
        hosts: Vec<usize>,
        ends_at_ms: u64,
        undo: Undo,
    ) {
        world.record_fault(fault.number(), label, &hosts, FaultStage::Begin, false);
        self.active_faults.push(ActiveFault {
            ends_at_ms,
            fault,
            label: label.to_owned(),
            hosts,
            undo,
            blocked_packets_at_start: world.net.blocked_packets(),
        });
    }
}
