use rand::RngExt;

use trellis_node::membership::Identity as _;

use super::{
    super::{
        active_fault::{ActiveFault, Undo},
        fault::Fault,
        host::DataDir,
        world::World,
    },
    Nemesis,
};

/// How long a restored cluster has to admit its members before the next fault, in milliseconds.
const REJOIN_MS: u64 = 3_000;

/// How long a restore waits for other faults to end, in milliseconds.
const RESTORE_WAIT_MS: u64 = 6_000;

impl Nemesis {
    /// Holds back further faults until a restore is possible.
    pub(super) fn plan_restore(&mut self, world: &World) {
        // The first node starts alone, so nothing would outvote a wrong wall clock.
        if self.extra_host.is_none() && self.skewed_host != Some(0) {
            self.restore_deadline_ms = world.now + RESTORE_WAIT_MS;
        }
    }

    /// Restores the cluster from a backup, if no fault is in effect, and starts it after some downtime.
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

    /// Whether one more disk may be lost for good: all are there, and most disks were never lost.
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

    /// Remembers the disk of a cluster without a process.
    pub(super) fn save_stale_disk(&mut self, world: &mut World, index: usize) {
        let dir = &mut world.hosts[index].dir;
        let (copy, current) = (dir.after_crash(0), dir.after_crash(0));
        *dir = current;
        self.stale_disks
            .entry(index)
            .or_insert(copy.detach_identity());
    }

    /// Starts a copy of the disk of a node, which runs, is stopped, or dies and comes back. Its cluster.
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

    /// From now on the node must not stop by itself, unless its disk is still the old one.
    pub(super) fn forbid_stop(&self, world: &mut World, index: usize) {
        let is_stale_disk = |active: &ActiveFault| {
            active.fault == Fault::StaleDisk && active.hosts.contains(&index)
        };
        if !self.active_faults.iter().any(is_stale_disk) {
            world.may_stop.remove(&world.hosts[index].id);
        }
    }

    /// A node with an old disk has had its time, and may not stop from now on. Whether it stopped:
    /// without a process, or with one at which nobody has looked yet.
    pub(super) fn end_stale_disk(&mut self, world: &mut World, index: usize) -> bool {
        let host = &world.hosts[index];
        let stage = host.status().map(|status| status.stage);
        let stopped = host.process.is_none() || stage == Some("stopped");
        if stage == Some("running") {
            // Nobody may have known better: then it goes on like any other.
            return false;
        }
        // Nor may one that still asks be told so later, when faults end early.
        world.kill(index, true, 0);
        world.wipe(index);
        stopped
    }
}

/// The node of a cluster starts once more with an older disk.
pub(super) fn restart_with_stale_disk(world: &mut World, index: usize, stale_disk: DataDir) {
    world.kill(index, false, 0);
    world.hosts[index].dir = stale_disk;
    world.may_stop.insert(world.hosts[index].id);
    world.start(index);
}

impl World {
    /// Whether a restored cluster still lacks members. Until then one disk may be its majority, and a copy of an
    /// empty node is as good as the original.
    pub(super) fn awaits_initial_members(&self) -> bool {
        self.hosts[0].dir.identity.awaits_initial_members()
    }
}
