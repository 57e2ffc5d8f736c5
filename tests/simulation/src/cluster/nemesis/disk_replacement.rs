//! The faults that replace a node's disk: a restore from a backup, a removal, a stale copy, and a
//! duplicate on another host.

use std::time::Duration;

use rand::RngExt;
use tokio::time::timeout;

use trellis_cluster::Identity as _;

use super::{
    super::{
        active_fault::{ActiveFault, Undo},
        fault::Fault,
        host::DataDir,
        world::{StopCause, World},
    },
    Nemesis,
};

/// The time that a restored cluster gets to admit its members before the next fault.
const REJOIN_MS: u64 = 3_000;

/// How long a planned restore waits for other faults to end and the nodes to become ready.
const RESTORE_WAIT_MS: u64 = 6_000;

/// How long an operator tries to remove a member. The fault ends a second later.
const REMOVAL_TIME_MS: u64 = 5_000;

impl Nemesis {
    /// Asks another node to remove the member, which is sometimes killed first.
    pub(super) fn remove_member(&mut self, world: &mut World, victim: usize) {
        if !self.may_lose_disk(world) {
            return;
        }
        self.lost_disks += 1;
        world.may_be_removed.insert(world.hosts[victim].id);
        let ends_at_ms = world.now + REMOVAL_TIME_MS + 1_000;
        if self.random.random_bool(0.4) {
            world.kill(victim, true, 0);
            self.add_active_fault(
                world,
                Fault::Kill,
                "kill",
                vec![victim],
                ends_at_ms,
                Undo::Start,
            );
        }
        let name = world.hosts[victim].name.clone();
        let other = (victim + 1) % world.clients.nodes.len();
        world.hosts[other].spawn(|node| async move {
            let removal = node.cluster().remove_member(&name, true);
            drop(timeout(Duration::from_millis(REMOVAL_TIME_MS), removal).await);
        });
        let fault = Fault::RemoveMember;
        self.add_active_fault(
            world,
            fault,
            fault.name(),
            vec![victim],
            ends_at_ms,
            Undo::Nothing,
        );
    }

    /// Plans a restore, which postpones further faults until it has happened or timed out.
    pub(super) fn plan_restore(&mut self, world: &World) {
        // The first node of a restored cluster starts alone, so no other clock could outvote its
        // wrong wall clock.
        if self.extra_host.is_none() && self.skewed_host != Some(0) {
            self.restore_deadline_ms = world.now + RESTORE_WAIT_MS;
        }
    }

    /// Restores the cluster from a backup if no fault is active and all nodes are ready. The nodes
    /// start after a random downtime.
    pub(super) fn try_restore(&mut self, world: &mut World) {
        if !self.active_faults.is_empty() || !world.now.is_multiple_of(100) {
            return;
        }
        match world.restore() {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => {
                return world
                    .violations
                    .push(format!("the restore failed: {error}"));
            }
        }
        self.stale_disks.clear();
        self.restore_deadline_ms = 0;
        let downtime = self.random.random_range(500..7_000);
        let (members, ends_at_ms) = (
            (0..world.clients.nodes.len()).collect(),
            world.now + downtime,
        );
        self.next_fault_ms = ends_at_ms + REJOIN_MS;
        self.add_active_fault(
            world,
            Fault::Restore,
            "restore",
            members,
            ends_at_ms,
            Undo::Start,
        );
    }

    /// Returns whether another disk may be lost. All initial members must be running, no fault may
    /// be active, a restored cluster must be complete, and the lost disks must remain a minority.
    pub(super) fn may_lose_disk(&self, world: &World) -> bool {
        let node_count = world.clients.nodes.len();
        let running = world
            .running_hosts()
            .into_iter()
            .filter(|index| *index < node_count);
        self.lost_disks < (node_count - 1) / 2
            && running.count() == node_count
            && self.active_faults.is_empty()
            && !world.awaits_initial_members()
    }

    /// Saves a copy of the host's disk for a later [`Fault::StaleDisk`], unless one is already
    /// saved. The host must have no process.
    pub(super) fn save_stale_disk(&mut self, world: &mut World, index: usize) {
        let dir = &mut world.hosts[index].dir;
        let (copy, current) = (dir.after_crash(0), dir.after_crash(0));
        *dir = current;
        self.stale_disks
            .entry(index)
            .or_insert(copy.detach_identity());
    }

    /// Starts a duplicate of the node on a new host, and returns that host's index. The original
    /// keeps running, or is frozen or killed for a while.
    pub(super) fn start_duplicate(&mut self, world: &mut World, index: usize) -> usize {
        let duplicate = world.add_duplicate(index);
        let ends_at_ms = world.now + self.random.random_range(300..3_000);
        match self.random.random_range(0..3) {
            0 => {}
            1 => {
                world.hosts[index].frozen = true;
                self.add_active_fault(
                    world,
                    Fault::Freeze,
                    "freeze",
                    vec![index],
                    ends_at_ms,
                    Undo::Thaw,
                );
            }
            _ => {
                world.kill(index, true, 0);
                self.add_active_fault(
                    world,
                    Fault::Kill,
                    "kill",
                    vec![index],
                    ends_at_ms,
                    Undo::Start,
                );
            }
        }
        world.start(duplicate);
        duplicate
    }

    /// Makes any further stop of the node a violation, unless it still has a stale disk.
    pub(super) fn forbid_stop(&self, world: &mut World, index: usize) {
        let is_stale_disk = |active: &ActiveFault| {
            active.fault == Fault::StaleDisk && active.hosts.contains(&index)
        };
        if !self.active_faults.iter().any(is_stale_disk) {
            world.forbid_stop(index);
        }
    }

    /// Ends a stale disk fault, and returns whether the node had stopped. Unless it is running
    /// normally, its process is killed and its disk is wiped.
    pub(super) fn end_stale_disk(&mut self, world: &mut World, index: usize) -> bool {
        let host = &world.hosts[index];
        let stage = host.status().map(|status| status.stage);
        let stopped = host.process.is_none() || stage == Some("stopped");
        if stage == Some("running") {
            // It is possible that no peer knew of a newer state. The node then continues as a
            // normal member.
            return false;
        }
        // If the fault ends early, the node may still be waiting for replies to its hello. Kill it
        // too, so that it cannot stop later, when that would be a violation.
        world.kill(index, true, 0);
        world.wipe(index);
        stopped
    }
}

/// Restarts the node from an older copy of its disk, and allows it to stop.
pub(super) fn restart_with_stale_disk(world: &mut World, index: usize, stale_disk: DataDir) {
    world.kill(index, false, 0);
    world.hosts[index].dir = stale_disk;
    world.allow_stop(index, StopCause::ForeignDisk);
    world.start(index);
}

impl World {
    /// Returns whether a restored cluster still lacks members. Until it has them, one disk may be
    /// its majority, and a copy of an empty node is as valid as the original.
    pub(super) fn awaits_initial_members(&self) -> bool {
        self.hosts[0].dir.identity.get().awaits_initial_members
    }
}
