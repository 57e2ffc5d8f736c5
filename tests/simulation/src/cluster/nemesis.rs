//! The nemesis, which injects random faults into the simulated cluster and repairs them.
//!
//! At random intervals it chooses a fault and a victim, unless three faults are already active. It
//! skips a fault whose preconditions do not hold, for example one that could lose a majority of the
//! disks. The start and end of each fault are recorded in the history. A cut link counts as a fault
//! only if it blocked a packet, and a failed sync, a stale disk or a duplicate only if the process
//! stopped. All other faults are assumed to take effect.
//!
//! Hosts are identified by their index in `World::hosts`.

use rand::RngExt;

pub(super) use self::state::Nemesis;
use super::{fault::Fault, world::World};

mod disk_replacement;
mod heal;
mod inject;
mod state;

/// The upper bound of the random interval between two attempts to start a fault.
const FAULT_INTERVAL_MAX_MS: u64 = 3_500;

/// The time between two single faults, in which clients return to the node.
const SINGLE_FAULT_GAP_MS: u64 = 1_000;

impl Nemesis {
    /// Ends the faults whose time is up and starts a new one if it is due. The caller runs this
    /// every simulated millisecond.
    pub(super) fn tick(&mut self, world: &mut World) {
        self.end_due_faults(world);
        if world.now < self.restore_deadline_ms {
            self.try_restore(world);
        } else if self.single_faults.is_some() {
            if !self.active_faults.is_empty() {
                self.next_fault_ms = world.now + SINGLE_FAULT_GAP_MS;
            } else if world.now >= self.next_fault_ms {
                self.start_fault(world);
            }
        } else if world.now >= self.next_fault_ms {
            self.next_fault_ms = world.now + self.random.random_range(200..FAULT_INTERVAL_MAX_MS);
            if self.active_faults.len() < 3 {
                self.start_fault(world);
            }
        }
    }

    /// Ends the faults whose time is up.
    pub(super) fn end_due_faults(&mut self, world: &mut World) {
        let ended: Vec<_> = self
            .active_faults
            .extract_if(.., |active| active.ends_at_ms <= world.now)
            .collect();
        for active in ended {
            self.end_fault(world, active);
        }
    }

    /// Starts a random fault in a run with [clock faults](super::clocks).
    pub(super) fn start_fault_beside_clocks(&mut self, world: &mut World) {
        let index = self.random.random_range(0..Fault::BESIDE_CLOCKS.len());
        self.inject(world, Fault::BESIDE_CLOCKS[index]);
    }

    /// Ends all active faults and makes sure that every initial member has a process.
    pub(super) fn heal_all(&mut self, world: &mut World) {
        let mut active = std::mem::take(&mut self.active_faults);
        // End stale disk faults first, so that the repair of another fault cannot restart a node
        // from its stale disk. End removals last, so that no other fault lasts through their wait.
        active.sort_by_key(|active| match active.fault {
            Fault::StaleDisk => 0,
            Fault::RemoveMember => 2,
            _ => 1,
        });
        for active in active {
            // A removal cannot be called off, and could drain its node after the recorded end.
            if active.fault == Fault::RemoveMember {
                world.run_until(active.ends_at_ms.saturating_sub(world.now), |_| false);
            }
            self.end_fault(world, active);
        }
        for index in 0..world.hosts.len() {
            if self.extra_host == Some(index) || world.hosts[index].copy_of.is_some() {
                continue;
            }
            world.forbid_stop(index);
            world.start(index);
        }
    }
}

pub mod scripted;
