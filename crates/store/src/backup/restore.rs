use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::path::Path;

use prost::Message as _;
use trellis_consensus::{Member, Membership, Position};
use trellis_queue::{FEATURE_LEVEL, Key, Machine, MetaRow, Row};
use trellis_rpc::{ClusterId, codec::append_row, pb};
use trellis_types::{Epoch, NodeId, Timestamp};

use super::{BackupError, BackupReader, load::load_backup};
use crate::data_dir::{self, RESTORE_MARKER};
use crate::free_space::free_space;
use crate::id_gap::id_gap;
use crate::log::{LogEngine, SegmentLog, empty_log_ops};
use crate::state::{CurrentFile, Generation, WriteWindow};
use crate::{OpenError, Quarantine, StoreOptions, StoredIdentity, codec, permissions};

/// What is made in a data folder here, and removed if it does not come to its end.
const CREATED_DIRS: [&str; 3] = ["log", "state", "snapshots"];

/// The node that a restored cluster begins with.
#[derive(Clone, Debug)]
pub struct NewNode {
    /// Its stable name.
    pub name: String,
    /// The peer address at which others reach it.
    pub address: String,
}

/// What a backup has become.
#[derive(Clone, Copy, Debug)]
pub struct RestoreSummary {
    /// The new cluster.
    pub cluster: ClusterId,
    /// Its only node.
    pub node: NodeId,
    /// How many jobs it has.
    pub jobs: u64,
}

/// Why there is no new cluster. The folder is as it was before.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The folder.
    #[error(transparent)]
    DataDir(#[from] OpenError),
    /// The backup.
    #[error(transparent)]
    Backup(#[from] BackupError),
}

/// Whether the data folder `dir` holds a node, whole or damaged.
pub fn contains_node(dir: &Path) -> bool {
    let exists = |name: &&str| dir.join(name).exists();
    dir.join("FORMAT").exists()
        || Quarantine::exists(dir)
        || (!dir.join(RESTORE_MARKER).exists() && CREATED_DIRS.iter().any(exists))
}

/// Makes the backup the first node of a new cluster, in the empty data folder `dir`. Nobody may have that
/// open. `after` is called behind each block.
///
/// The folder counts for nothing before all of the backup is read, checked and on the disk, so that a
/// process that ends half-way leaves no node without its jobs.
///
/// # Errors
///
/// [`RestoreError`].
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
        // The next start, or the next restore, removes it.
        tracing::warn!(%error, "cannot remove the temporary files of the restore");
    }
    Ok(result?)
}

/// Removes what was unpacked before. What makes it count goes first.
fn remove_restored_files(dir: &Path) -> io::Result<()> {
    for name in ["FORMAT", "FORMAT.new"] {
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
    // 0 is nobody.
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
    let mut machine = load_backup(reader, |row, record| state.add_row(row, record), on_block)?;
    let identity = StoredIdentity {
        node: id,
        name: node.name.clone(),
        cluster: Some(cluster),
        epoch: Epoch(0),
        bootstrapped: true,
        former_address: None,
        admits_initial_members: true,
        replaced_cluster: source_cluster(&header),
    };
    let mut finish = || {
        state.finish(&mut machine, Timestamp(header.written_at_ms))?;
        let log = SegmentLog::open(&dir.join("log"), &options.log)?;
        let mut ops = vec![identity.to_log_op()];
        ops.extend(empty_log_ops(position, id));
        log.write(&ops)?;
        data_dir::sync_dir(dir)?;
        data_dir::mark_complete(dir, FEATURE_LEVEL)
    };
    finish().map_err(BackupError::Write)?;
    let server = machine.server();
    Ok(RestoreSummary {
        cluster,
        node: id,
        jobs: server.ready + server.reserved + server.delayed + server.buried,
    })
}

fn source_cluster(header: &pb::BackupHeader) -> Option<ClusterId> {
    let bytes = header.cluster[..].try_into().ok()?;
    Some(ClusterId(u128::from_be_bytes(bytes))).filter(|cluster| *cluster != ClusterId::NONE)
}

/// A state that is written row by row.
struct StateImport {
    generation: Generation,
    window: WriteWindow,
    window_bytes: usize,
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

    /// All rows are there; `machine` is what they are. Durable when it returns.
    fn finish(&mut self, machine: &mut Machine, backup_time: Timestamp) -> io::Result<()> {
        self.write_window()?;
        for key in machine.discard_history() {
            let buffer = &mut self.window.encoded_rows;
            let start = buffer.len();
            let row = machine.row(key).map(|row| append_row(&row, buffer));
            self.window
                .rows
                .push((key, row.map(|()| start..buffer.len())));
        }
        let old_meta = self.meta_row.clone();
        let mut new_meta = old_meta.clone();
        // At an older level the first entry would count every delivery in the backup as timed out.
        new_meta.raise_level(FEATURE_LEVEL);
        new_meta.skip_ids(id_gap(machine));
        // Retention ran until the backup was taken. The clamp covers a clock that differs from cluster time.
        let next_timer = machine.next_due().map(|next_timer| next_timer.before_ms(1));
        new_meta.pause_retention(
            next_timer.map_or(backup_time, |next_timer| next_timer.min(backup_time)),
        );
        // The digest is the sum of what each row adds to it.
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
