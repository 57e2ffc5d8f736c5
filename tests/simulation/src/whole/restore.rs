//! Clusters that begin with a given state: one restored from a backup, or one left by the previous release.

use std::{io, sync::Arc};

use trellis_consensus::{Member, Membership, Position, StateStore, memory::MemoryState};
use trellis_node::membership::{Identity, memory::MemoryIdentity};
use trellis_queue::{Change, FEATURE_LEVEL, Machine, MetaRow, Row};
use trellis_rpc::ClusterId;
use trellis_types::{NodeId, Timestamp};

use super::{
    cluster::{WALL_BEGIN_MS, address},
    world::World,
};

impl World {
    /// Replaces the cluster with one restored from a backup of this moment, and starts no node. Returns false if the
    /// backup might lack something acknowledged, which the checker would report as lost.
    pub(super) fn restore(&mut self) -> io::Result<bool> {
        let size = self.shared.nodes.len();
        let Some(leader) = self.leader() else {
            return Ok(false);
        };
        let applied = self.houses[leader]
            .status()
            .map_or(0, |status| status.applied);
        let covered = self.houses[..size].iter().all(|house| {
            house.is_ready()
                && house
                    .status()
                    .is_some_and(|status| status.applied <= applied)
        });
        if !covered {
            return Ok(false);
        }
        let backup = self.houses[leader].folder.state.clone();
        for place in 0..size {
            self.kill(place, true, 0);
            self.wipe(place);
        }
        backup.log_flushed(u64::MAX);
        backup.hold_windows(false);
        let loaded = backup.load()?;
        // As `trellis restore` does.
        let mut machine = with_meta(&loaded.machine, |meta| {
            meta.raise_level(FEATURE_LEVEL);
            meta.skip_ids(1_000_000_000);
            meta.pause_retention(meta.now);
        })?;
        machine.discard_history();
        let folder = &mut self.houses[0].folder;
        folder.identity = Arc::new(MemoryIdentity::restored(folder.identity.node()));
        let index = loaded.applied.map_or(0, |applied| applied.index) + 1;
        self.install(1, index, &machine, &backup)?;
        Ok(true)
    }

    /// Writes an empty cluster at an earlier feature level to all disks.
    pub(super) fn begin_at_level(&self, level: u32) -> io::Result<()> {
        let machine = with_meta(&Machine::new(), |meta| {
            meta.raise_level(level);
            meta.now = Timestamp(WALL_BEGIN_MS.unsigned_abs());
        })?;
        self.install(self.shared.nodes.len(), 1, &machine, &MemoryState::new())
    }

    /// Makes the first `size` disks, which are empty, a new cluster with this state.
    fn install(
        &self,
        size: usize,
        index: u64,
        machine: &Machine,
        bodies: &MemoryState,
    ) -> io::Result<()> {
        let houses = &self.houses[..size];
        // An empty log has no vote, so the state must precede every term.
        let position = Position {
            term: 0,
            leader: NodeId(0),
            index,
        };
        let members = houses.iter().map(|house| Member {
            id: house.folder.identity.node(),
            name: house.name.clone(),
            address: address(&house.name),
        });
        let membership = Membership {
            position: Some(position),
            voters: vec![members.clone().map(|member| member.id).collect()],
            members: members.map(|member| (member.id, member)).collect(),
        };
        for house in houses {
            let mut changes = Vec::new();
            for row in machine.rows() {
                if let Row::Job(job) = &row {
                    let body = bodies.bodies().owe(job.id, job.body_bytes).read()?;
                    changes.push(Change::Body { job: job.id, body });
                }
                changes.push(Change::Row(row.key()));
            }
            let folder = &house.folder;
            folder.identity.bind(ClusterId(index.into()))?;
            folder.state.log_flushed(index);
            folder
                .state
                .record(position, Some(&membership), machine, changes)?;
        }
        Ok(())
    }
}

fn with_meta(machine: &Machine, change: impl Fn(&mut MetaRow)) -> io::Result<Machine> {
    let rows = machine.rows().map(|mut row| {
        if let Row::Meta(meta) = &mut row {
            change(meta);
        }
        row
    });
    Machine::load(rows).map_err(io::Error::other)
}
