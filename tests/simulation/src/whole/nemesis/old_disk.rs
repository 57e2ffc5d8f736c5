use rand::RngExt;

use trellis_node::membership::Identity as _;

use super::{
    super::{
        cluster::Folder,
        doing::{Doing, Undo},
        fault::Fault,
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
        if self.guest.is_none() && self.wild != Some(0) {
            self.restore_by = world.now + RESTORE_WAIT_MS;
        }
    }

    /// Restores the cluster from a backup, if no fault is in effect, and starts it after some downtime.
    pub(super) fn restore(&mut self, world: &mut World) {
        if !self.doing.is_empty() || !world.now.is_multiple_of(100) {
            return;
        }
        match world.restore() {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => return world.wrong.push(format!("the restore failed: {error}")),
        }
        self.copies.clear();
        self.restore_by = 0;
        let downtime = self.random.random_range(500..7_000);
        let (all, until) = (
            (0..world.shared.nodes.len()).collect(),
            world.now + downtime,
        );
        self.next = until + REJOIN_MS;
        self.note(world, Fault::Restore, "restore", all, until, Undo::Start);
    }

    /// Whether one more disk may be lost for good: all are there, and most disks were never lost.
    pub(super) fn may_lose(&self, world: &World) -> bool {
        let nodes = world.shared.nodes.len();
        let there = world.living().into_iter().filter(|place| *place < nodes);
        self.lost < (nodes - 1) / 2
            && there.count() == nodes
            && self.doing.is_empty()
            && !world.is_admitting()
    }

    /// Remembers the disk of a cluster without a process.
    pub(super) fn keep_copy(&mut self, world: &mut World, place: usize) {
        let folder = &mut world.houses[place].folder;
        let (copy, own) = (folder.after_crash(0), folder.after_crash(0));
        *folder = own;
        self.copies.entry(place).or_insert(copy.aged());
    }

    /// Starts a copy of the disk of a node, which runs, is stopped, or dies and comes back. Its cluster.
    pub(super) fn copy_beside(&mut self, world: &mut World, place: usize) -> usize {
        let copy = world.copy(place);
        let until = world.now + self.random.random_range(300..3_000);
        match self.random.random_range(0..3) {
            0 => {}
            1 => {
                world.houses[place].frozen = true;
                self.note(
                    world,
                    Fault::Freeze,
                    "freeze",
                    vec![place],
                    until,
                    Undo::Thaw,
                );
            }
            _ => {
                world.kill(place, true, 0);
                self.note(world, Fault::Kill, "kill", vec![place], until, Undo::Start);
            }
        }
        world.start(copy);
        copy
    }

    /// From now on the node must not stop by itself, unless its disk is still the old one.
    pub(super) fn excuse_no_more(&self, world: &mut World, place: usize) {
        let is_old = |doing: &Doing| doing.fault == Fault::Stale && doing.houses.contains(&place);
        if !self.doing.iter().any(is_old) {
            world.may_stop.remove(&world.houses[place].host);
        }
    }

    /// A node with an old disk has had its time, and may not stop from now on. Whether it stopped:
    /// without a process, or with one at which nobody has looked yet.
    pub(super) fn end_stale(&mut self, world: &mut World, place: usize) -> bool {
        let cluster = &world.houses[place];
        let stage = cluster.status().map(|status| status.stage);
        let stopped = cluster.life.is_none() || stage == Some("stopped");
        if stage == Some("running") {
            // Nobody may have known better: then it goes on like any other.
            return false;
        }
        // Nor may one that still asks be told so later, when faults end early.
        world.kill(place, true, 0);
        world.wipe(place);
        stopped
    }
}

/// The node of a cluster starts once more with an older disk.
pub(super) fn put_back(world: &mut World, place: usize, copy: Folder) {
    world.kill(place, false, 0);
    world.houses[place].folder = copy;
    world.may_stop.insert(world.houses[place].host);
    world.start(place);
}

impl World {
    /// Whether a restored cluster still lacks members. Until then one disk may be its majority, and a copy of an
    /// empty node is as good as the original.
    pub(super) fn is_admitting(&self) -> bool {
        self.houses[0].folder.identity.takes_in()
    }
}
