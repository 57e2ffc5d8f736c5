//! Restores a backup into an empty data directory, as the only node of a new cluster (ADR 0011).
//!
//! A node must never start with only some of the backup's jobs. The restore therefore creates the
//! `restoring` marker first, then the state and the log, and writes `FORMAT` last. A directory with
//! the marker but without `FORMAT` cannot be opened, and the next restore clears it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use prost::Message as _;
use trellis_consensus::{Member, Membership, Position};
use trellis_queue::{FEATURE_LEVEL, Key, Machine, MetaRow, ReplacedCluster, RestoredHistory, Row};
use trellis_rpc::{ClusterId, codec::append_row, pb};
use trellis_types::{Epoch, GroupId, NodeId, Timestamp};

use super::{
    BackupError, BackupReader,
    load::{Part, load_parts},
};
use crate::data_dir::{self, RESTORE_MARKER};
use crate::free_space::free_space;
use crate::id_gap::id_gap;
use crate::log::{LogEngine, SegmentLog, empty_log_ops};
use crate::member_list::{MEMBERS_FILE, write_only_member};
use crate::state::{CurrentFile, Generation, WriteWindow};
use crate::{OpenError, Quarantine, StoreOptions, StoredIdentity, codec, permissions};

/// The subdirectories that a failed or repeated restore removes.
const CREATED_DIRS: [&str; 3] = ["log", "state", "snapshots"];

/// The first node of a restored cluster.
#[derive(Clone, Debug)]
pub struct NewNode {
    /// The node's stable name.
    pub name: String,
    /// The node's peer address.
    pub address: String,
    /// How much of the time since the backup the node will count as downtime.
    pub downtime: Duration,
}

/// The result of a successful restore.
#[derive(Clone, Copy, Debug)]
pub struct RestoreSummary {
    /// The ID of the new cluster.
    pub cluster: ClusterId,
    /// The ID of the new cluster's only node.
    pub node: NodeId,
    /// The number of restored jobs.
    pub jobs: u64,
    /// The number of restored failed jobs.
    pub failed_jobs: u64,
    /// The number of failed jobs that the cluster had, but the backup lacks.
    pub missing_failed_jobs: u64,
    /// The restored shard, or `None` if the cluster is not sharded.
    pub group: Option<GroupId>,
}

/// A restore has failed, and has created no node.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] OpenError),
    /// The backup cannot be read or stored.
    #[error(transparent)]
    Backup(#[from] BackupError),
}

/// Whether the data directory `dir` contains a node, intact or damaged. The remains of an
/// interrupted restore do not count.
pub fn contains_node(dir: &Path) -> bool {
    let exists = |name: &&str| dir.join(name).exists();
    dir.join("FORMAT").exists()
        || Quarantine::exists(dir)
        || (!dir.join(RESTORE_MARKER).exists() && CREATED_DIRS.iter().any(exists))
}

/// Restores a backup into the empty data directory `dir`, as the first node of a new cluster.
/// `on_block` is called whenever a block has been read.
///
/// The directory becomes a valid node only after the whole backup has been verified and synced.
pub fn restore<R: Read>(
    dir: &Path,
    reader: &mut BackupReader<R>,
    node: &NewNode,
    options: StoreOptions,
    on_block: impl FnMut(&BackupReader<R>),
) -> Result<RestoreSummary, RestoreError> {
    let _lock = data_dir::create_and_lock(dir)?;
    if contains_node(dir) {
        return Err(OpenError::ContainsNode {
            dir: dir.to_owned(),
        }
        .into());
    }
    permissions::make_private(dir);
    let options = match free_space(dir) {
        Ok(space) => options.scaled_to_volume(space.total),
        Err(_) => options,
    };
    let prepared = remove_restored_files(dir)
        .and_then(|()| fs::write(dir.join(RESTORE_MARKER), ""))
        .and_then(|()| data_dir::sync_dir(dir));
    let result = prepared
        .map_err(BackupError::Write)
        .and_then(|()| unpack(dir, reader, node, &options, on_block));
    let cleaned_up = match &result {
        Ok(_) => Ok(()),
        Err(_) => remove_restored_files(dir),
    };
    if let Err(error) = cleaned_up.and_then(|()| fs::remove_file(dir.join(RESTORE_MARKER))) {
        // The next start or the next restore removes the leftovers.
        tracing::warn!(%error, "cannot remove the temporary files of the restore");
    }
    Ok(result?)
}

/// Removes what an earlier attempt wrote. `FORMAT` goes first, so that a crash cannot leave a valid
/// but partial node.
fn remove_restored_files(dir: &Path) -> io::Result<()> {
    for name in [
        "FORMAT",
        "FORMAT.new",
        MEMBERS_FILE,
        crate::clock_file::CLOCK_FILE,
    ] {
        match fs::remove_file(dir.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    data_dir::sync_dir(dir)?;
    for name in CREATED_DIRS {
        data_dir::remove_dir_if_exists(&dir.join(name))?;
    }
    data_dir::sync_dir(dir)
}

fn unpack<R: Read>(
    dir: &Path,
    reader: &mut BackupReader<R>,
    node: &NewNode,
    options: &StoreOptions,
    on_block: impl FnMut(&BackupReader<R>),
) -> Result<RestoreSummary, BackupError> {
    let header = reader.header().clone();
    let position = header.position.map(Position::from);
    let position = position
        .ok_or_else(|| BackupError::damaged("the header", "the state has no log position"))?;
    // 0 is not a valid node ID.
    let id = NodeId(rand::random_range(1..=u64::MAX));
    let cluster = ClusterId(rand::random_range(1..=u128::MAX));
    let member = Member {
        id,
        name: node.name.clone(),
        address: node.address.clone(),
    };
    let membership = Membership {
        position: Some(position),
        voters: vec![BTreeSet::from([id])],
        members: BTreeMap::from([(id, member)]),
    };

    let mut state =
        StateImport::create(dir, position, membership, options).map_err(BackupError::Write)?;
    let (mut machine, history) = load_parts(reader, |part| state.add(part), on_block)?;
    let expired_before = machine.expired_failed_jobs();
    let identity = StoredIdentity {
        node: id,
        name: node.name.clone(),
        cluster: Some(cluster),
        epoch: Epoch(0),
        bootstrapped: true,
        former_address: None,
        admits_initial_members: true,
        former_members: Vec::new(),
        replaced_cluster: source_cluster(&header),
        last_location: Vec::new(),
        unbound_from: None,
        has_run_without_peers: false,
        secret: None,
        known_peers: Vec::new(),
    };
    let mut finish = || {
        state.finish(&mut machine, &history, &header, node.downtime)?;
        let log = SegmentLog::open(&dir.join("log"), &options.log)?;
        let mut ops = vec![identity.to_log_op()];
        ops.extend(empty_log_ops(position, id));
        log.write(&ops)?;
        // The time since the backup counts as downtime.
        let checkpoint = pb::ClockCheckpoint {
            cluster_time: header.cluster_time_ms,
            wall_ms: header.written_at_ms,
        };
        crate::clock_file::write_clock_checkpoint(dir, checkpoint)?;
        write_only_member(dir, &node.name, &node.address)?;
        data_dir::sync_dir(dir)?;
        data_dir::mark_complete(dir, FEATURE_LEVEL)?;
        crate::write_local_name(dir, &node.name)
    };
    finish().map_err(BackupError::Write)?;
    let server = machine.server();
    Ok(RestoreSummary {
        cluster,
        node: id,
        jobs: server.ready + server.reserved + server.delayed + server.buried,
        failed_jobs: history.failed_jobs(),
        missing_failed_jobs: machine.expired_failed_jobs() - expired_before,
        group: machine.routing().map(|_| machine.group()),
    })
}

fn source_cluster(header: &pb::BackupHeader) -> Option<ClusterId> {
    let bytes = header.cluster[..].try_into().ok()?;
    Some(ClusterId(u128::from_be_bytes(bytes))).filter(|cluster| *cluster != ClusterId::NONE)
}

/// Writes the rows of a backup to a new RocksDB database, in windows of bounded size.
struct StateImport {
    generation: Generation,
    window: WriteWindow,
    window_bytes: usize,
    /// The backup's meta row, which [`Self::finish`] modifies.
    meta_row: MetaRow,
}

impl StateImport {
    fn create(
        dir: &Path,
        applied: Position,
        membership: Membership,
        options: &StoreOptions,
    ) -> io::Result<Self> {
        let state_dir = dir.join("state");
        fs::create_dir_all(&state_dir)?;
        let current = CurrentFile {
            generation: 1,
            installed_index: Some(applied.index),
        };
        current.write(&state_dir)?;
        let path = current.generation_path(&state_dir);
        let generation = Generation::open(&path, current.generation, &options.state)?;
        data_dir::sync_dir(&state_dir)?;
        Ok(Self {
            generation,
            window: WriteWindow::empty(applied, membership),
            window_bytes: options.state.window_bytes,
            meta_row: MetaRow::default(),
        })
    }

    fn add(&mut self, part: Part<'_>) -> io::Result<()> {
        match part {
            Part::Row(row, record) => self.add_row(row, record),
            Part::History(records) => {
                for (stored, body) in records {
                    self.window.add_record(stored, body);
                }
                self.write_window()
            }
        }
    }

    fn add_row(&mut self, row: &Row, record: pb::BackupRecord) -> io::Result<()> {
        let window = &mut self.window;
        let start = window.encoded_rows.len();
        window.encoded_rows.extend_from_slice(&record.row);
        window
            .rows
            .push((row.key(), Some(start..window.encoded_rows.len())));
        window.bytes += record.encoded_len();
        match row {
            Row::Meta(meta_row) => self.meta_row = meta_row.clone(),
            Row::Job(job) if !record.body.is_empty() => {
                window.bodies.push((job.id, record.body));
            }
            _ => {}
        }
        if window.bytes < self.window_bytes {
            return Ok(());
        }
        self.write_window()
    }

    fn write_window(&mut self) -> io::Result<()> {
        self.generation.write(&self.window)?;
        let (applied, membership) = (self.window.applied, self.window.membership.clone());
        self.window = WriteWindow::empty(applied, membership);
        Ok(())
    }

    /// Adapts the state to the new cluster and flushes it. `machine` must have been loaded from the
    /// same rows.
    ///
    /// This reduces the message history to `history`, raises the feature level, skips job IDs,
    /// pauses retention, and records the cluster that wrote the backup as replaced.
    fn finish(
        &mut self,
        machine: &mut Machine,
        history: &RestoredHistory,
        header: &pb::BackupHeader,
        downtime: Duration,
    ) -> io::Result<()> {
        let backup_time = Timestamp(header.cluster_time_ms);
        self.write_window()?;
        let age_ms = u64::try_from(downtime.as_millis()).unwrap_or(u64::MAX);
        for key in machine.restore_history(history, backup_time, age_ms) {
            let buffer = &mut self.window.encoded_rows;
            let start = buffer.len();
            let row = machine.row(key).map(|row| append_row(&row, buffer));
            self.window
                .rows
                .push((key, row.map(|()| start..buffer.len())));
        }
        let old_meta = self.meta_row.clone();
        let mut new_meta = old_meta.clone();
        // At an older level, the first entry would count every delivery in the backup as timed out.
        new_meta.raise_level(FEATURE_LEVEL);
        new_meta.skip_ids(id_gap(machine));
        // The gap in history is recorded already. A leader that found another cluster's ID would
        // record one that also hides whether the failed jobs have run again.
        new_meta.history_cluster_id = 0;
        if let Some(cluster) = source_cluster(header) {
            new_meta.record_replaced(ReplacedCluster {
                group: machine.group(),
                cluster_id: cluster.halves(),
            });
        }
        // Retention periods ran until the backup was taken, and pause from then until the restored
        // cluster starts. A message may have been due to expire slightly earlier, without having
        // been removed yet. A pause that began after that time would not protect it, so the pause
        // starts no later than just before the next timer.
        let next_timer = machine.next_due().map(|next_timer| next_timer.before_ms(1));
        new_meta.pause_retention(
            next_timer.map_or(backup_time, |next_timer| next_timer.min(backup_time)),
        );
        // The digest is a sum over all rows, so the old meta row's share can be replaced by the new
        // one's.
        let digest_of = |meta_row: MetaRow| {
            let machine =
                Machine::load([Row::Meta(meta_row)]).map_err(|error| codec::invalid_data(error.0));
            machine.map(|machine| machine.digest())
        };
        let other_rows = machine.digest().wrapping_sub(digest_of(old_meta)?);
        self.window.digest = other_rows.wrapping_add(digest_of(new_meta.clone())?);

        let window = &mut self.window;
        let start = window.encoded_rows.len();
        append_row(&Row::Meta(new_meta), &mut window.encoded_rows);
        window
            .rows
            .push((Key::Meta, Some(start..window.encoded_rows.len())));
        self.write_window()?;
        self.generation.flush()
    }
}
