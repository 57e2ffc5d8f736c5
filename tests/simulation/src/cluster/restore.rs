//! Creates clusters with a given initial state: one restored from a backup, or one at an earlier
//! feature level.

use std::{io, ops::Range, sync::Arc};

use bytes::Bytes;
use trellis_cluster::{Disk as _, Identity, IdentityChange, testing::MemoryIdentity};
use trellis_consensus::{Member, Membership, Position, StateStore, testing::MemoryState};
use trellis_node::Node;
use trellis_queue::{
    Change, FEATURE_LEVEL, Key, Machine, MetaRow, ReplacedCluster, RestoredHistory, Row,
    managed::SegmentRecord,
};
use trellis_rpc::{ClusterId, codec::history::save_history, pb::ClockCheckpoint};
use trellis_types::{NodeId, Timestamp};

use super::{
    host::{WALL_START_MS, address},
    world::World,
};

/// What a restore takes from a node.
pub(super) struct Backup {
    state: MemoryState,
    checkpoint: ClockCheckpoint,
    applied: u64,
}

impl World {
    /// Replaces the cluster with one restored from a backup of this moment, and starts no node.
    /// Returns false and changes nothing if the backup might lack an acknowledged command, which
    /// the checker would report as lost.
    pub(super) fn restore(&mut self) -> io::Result<bool> {
        let node_count = self.clients.nodes.len();
        let Some(leader) = self.leader() else {
            return Ok(false);
        };
        let applied = self.hosts[leader]
            .status()
            .map_or(0, |status| status.applied);
        let backup_is_complete = self.hosts[..node_count].iter().all(|host| {
            host.is_ready()
                && host
                    .status()
                    .is_some_and(|status| status.applied <= applied)
        });
        if !backup_is_complete {
            return Ok(false);
        }
        let Some(checkpoint) = self.hosts[leader].with_node(backup_times).flatten() else {
            return Ok(false);
        };
        let state = self.hosts[leader].dir.state.clone();
        self.restore_from(Backup {
            state,
            checkpoint,
            applied,
        })?;
        Ok(true)
    }

    /// Copies the durable state of a serving host, for a later [`Self::restore_from`].
    pub(super) fn save_backup(&self, index: usize) -> Option<Backup> {
        let host = &self.hosts[index];
        Some(Backup {
            state: host.dir.state.crash(),
            checkpoint: host.with_node(backup_times).flatten()?,
            applied: host.dir.state.durable_position()?.index,
        })
    }

    /// Wipes the initial members and restores `backup` on the first. It starts no node.
    pub(super) fn restore_from(&mut self, backup: Backup) -> io::Result<()> {
        self.restore_on(0, backup, Vec::new())
    }

    /// Like [`Self::restore_from`], but on any host. With `former_members`, the result is that of
    /// `trellis recover`.
    pub(super) fn restore_on(
        &mut self,
        host: usize,
        backup: Backup,
        former_members: Vec<Member>,
    ) -> io::Result<()> {
        let Backup {
            state,
            checkpoint,
            applied,
        } = backup;
        for host_index in 0..self.clients.nodes.len().max(host + 1) {
            self.kill(host_index, true, 0);
            self.wipe(host_index);
        }
        state.log_flushed(u64::MAX);
        state.hold_windows(false);
        let loaded = state.load()?;
        // Make the same changes as `trellis restore`, but with a fixed gap in the job IDs, an
        // arbitrary ID for the replaced cluster, retention paused from the time of the last
        // entry, and a backup of the age 0.
        let mut machine = with_meta(&loaded.machine, |meta| {
            meta.raise_level(FEATURE_LEVEL);
            meta.skip_ids(1_000_000_000);
            meta.pause_retention(meta.now);
            meta.history_cluster_id = 0;
            meta.record_replaced(ReplacedCluster {
                group: loaded.machine.group(),
                cluster_id: [meta.now.0, applied],
            });
        })?;
        let (restored, records) = saved_history(&loaded.machine, &state)?;
        machine.restore_history(&restored, machine.now(), 0);
        if machine.expired_failed_jobs() != loaded.machine.expired_failed_jobs() {
            return Err(io::Error::other("the restore has lost failed jobs"));
        }
        let dir = &mut self.hosts[host].dir;
        dir.identity = Arc::new(MemoryIdentity::restored(
            dir.identity.get().node,
            former_members,
        ));
        dir.disk.write_clock_checkpoint(checkpoint)?;
        let index = loaded.applied.map_or(0, |applied| applied.index) + 1;
        self.install_state(host..host + 1, index, &machine, &state, &records)
    }

    /// Writes the state of an empty cluster at feature level `level` to the disks of all initial
    /// members.
    pub(super) fn install_at_level(&self, level: u32) -> io::Result<()> {
        let machine = with_meta(&Machine::new(), |meta| {
            meta.raise_level(level);
            meta.now = Timestamp(WALL_START_MS.unsigned_abs());
        })?;
        self.install_state(
            0..self.clients.nodes.len(),
            1,
            &machine,
            &MemoryState::new(),
            &[],
        )
    }

    /// Makes the disks of `hosts`, which must be empty, the voters of a new cluster whose
    /// state at `index` is `machine`. Job bodies are read from `bodies`, and `history` has the
    /// history records with their bodies.
    fn install_state(
        &self,
        hosts: Range<usize>,
        index: u64,
        machine: &Machine,
        bodies: &MemoryState,
        history: &[(SegmentRecord, Bytes)],
    ) -> io::Result<()> {
        let hosts = &self.hosts[hosts];
        // An empty log has no vote, so the state must precede every term.
        let position = Position {
            term: 0,
            leader: NodeId(0),
            index,
        };
        let members = hosts.iter().map(|host| Member {
            id: host.dir.identity.get().node,
            name: host.name.clone(),
            address: address(&host.name),
        });
        let membership = Membership {
            position: Some(position),
            voters: vec![members.clone().map(|member| member.id).collect()],
            members: members.map(|member| (member.id, member)).collect(),
        };
        for host in hosts {
            let mut changes = Vec::new();
            for row in machine.rows() {
                if let Row::Job(job) = &row {
                    let body = bodies.bodies().pin_body(job.id, job.body_bytes).read()?;
                    changes.push(Change::Body { job: job.id, body });
                }
                changes.push(Change::Row(row.key()));
            }
            for (stored, body) in history {
                // The store copies the body of a job into its record, and then deletes the job.
                let job = stored.record.job;
                let is_deleted = machine.row(Key::Job(job)).is_none();
                if is_deleted && !body.is_empty() {
                    changes.push(Change::Body {
                        job,
                        body: body.clone(),
                    });
                    changes.push(Change::Row(Key::Job(job)));
                }
                changes.push(Change::HistoryRecord(Box::new(stored.clone())));
            }
            let dir = &host.dir;
            dir.identity
                .update(IdentityChange::Bind(ClusterId(index.into())))?;
            dir.state.log_flushed(index);
            dir.state
                .record(position, Some(&membership), machine, changes)?;
        }
        Ok(())
    }
}

/// Returns the history in a backup of `machine`: its totals, and its records with their bodies.
fn saved_history(
    machine: &Machine,
    state: &MemoryState,
) -> io::Result<(RestoredHistory, Vec<(SegmentRecord, Bytes)>)> {
    let source = state.bodies().history(machine);
    let mut restored = RestoredHistory::default();
    let mut records = Vec::new();
    for row in machine.rows() {
        let Row::Tube(tube) = row else { continue };
        save_history(
            tube.id,
            &machine.history_segments(&tube.name),
            machine.failed_job_counters(&tube.name).reviewed_until,
            |keys, visit| source.scan(keys, visit),
            |part| {
                records.extend(part.restore(&mut restored));
                io::Result::Ok(())
            },
        )?;
    }
    Ok((restored, records))
}

/// Returns the two times in the header of a backup, from which a restored node measures its age.
fn backup_times(node: &Node) -> Option<ClockCheckpoint> {
    Some(ClockCheckpoint {
        cluster_time: node.data_plane().cluster_time()?.0,
        wall_ms: node.data_plane().wall_ms(),
    })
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
