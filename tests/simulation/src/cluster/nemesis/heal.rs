//! Ends a fault, and counts it if it took effect.

use trellis_checker::history::FaultStage;

use super::{Nemesis, inject::restart_with_memory};
use crate::cluster::{
    active_fault::{ActiveFault, Undo},
    fault::Fault,
    net::LinkQuality,
    world::World,
};

impl Nemesis {
    pub(super) fn end_fault(&mut self, world: &mut World, active: ActiveFault) {
        let ActiveFault {
            fault,
            label,
            hosts,
            undo,
            blocked_packets_at_start,
            ..
        } = active;
        // A fault without a check below counts once it was injected. The simulation applies it
        // directly, so unlike a chaos nemesis it cannot fail to be installed. The count does not
        // show that a node noticed it.
        let mut took_effect = true;
        match undo {
            Undo::Start => {
                for index in &hosts {
                    if fault == Fault::StaleDisk {
                        took_effect = self.end_stale_disk(world, *index);
                    }
                    if fault == Fault::FailedSync {
                        // A node that had nothing to sync is still running, so the fault had no
                        // effect.
                        took_effect = world.hosts[*index].process.is_none();
                        world.kill(*index, true, 0);
                    }
                    self.forbid_stop(world, *index);
                    world.start(*index);
                }
            }
            Undo::Thaw => {
                for index in &hosts {
                    world.hosts[*index].thaw(world.now);
                }
            }
            Undo::HealLinks(links) => {
                for (from, to) in links {
                    world.net.heal(from, to);
                }
                took_effect = world.net.blocked_packets() > blocked_packets_at_start;
            }
            Undo::ResetLinkQuality(links) => {
                for (from, to) in links {
                    world.net.set_quality(from, to, LinkQuality::default());
                }
            }
            Undo::RepairDisk => {
                for index in &hosts {
                    let host = &world.hosts[*index];
                    host.dir.log.delay_syncs(std::time::Duration::ZERO);
                    host.dir.log.hold_syncs(false);
                    host.dir.disk.set_full(false);
                    // The node may have stopped because of a hung sync.
                    self.forbid_stop(world, *index);
                    world.start(*index);
                }
            }
            Undo::RestoreMemory => {
                for index in &hosts {
                    restart_with_memory(world, *index, trellis_types::limits::JOBS_MAX_DEFAULT);
                }
            }
            Undo::EndFrequentSnapshots => {
                for index in &hosts {
                    world.hosts[*index].dir.disk.set_frequent_snapshots(false);
                }
            }
            Undo::Nothing => {
                if fault == Fault::CopiedDisk {
                    for index in &hosts {
                        took_effect = world.hosts[*index].process.is_none();
                        world.kill(*index, true, 0);
                    }
                }
                for index in &hosts {
                    // A removal that did not complete can leave the node drained.
                    let is_drained = || {
                        world.hosts[*index]
                            .status()
                            .is_some_and(|status| status.draining)
                    };
                    if fault == Fault::Drain || (fault == Fault::RemoveMember && is_drained()) {
                        world.kill(*index, true, 0);
                        world.start(*index);
                    }
                }
            }
        }
        world.record_fault(fault.number(), &label, &hosts, FaultStage::End, false);
        if took_effect {
            *self.fault_counts.entry(fault.number()).or_default() += 1;
            world.record_fault(
                fault.number(),
                "it took effect",
                &hosts,
                FaultStage::Once,
                true,
            );
        }
    }
}
