use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::path::Path;

use prost::Message as _;
use trellis_consensus::{Member, Membership, Position};
use trellis_queue::{FEATURE_LEVEL, Key, Machine, MetaRow, Row};
use trellis_rpc::{ClusterId, pb, queue::append_row};
use trellis_types::{NodeId, Run, Timestamp};

use super::{BackupReader, BadBackup, load};
use crate::folder::{self, RESTORING};
use crate::free_space::free_space;
use crate::id_gap::id_gap;
use crate::log::{LogEngine, Segments, behind};
use crate::state::{Generation, Pointer, Window};
use crate::{OpenError, Quarantine, StoreOptions, StoredIdentity, codec, private};

/// What is made in a data folder here, and removed if it does not come to its end.
const MADE: [&str; 3] = ["log", "state", "snapshots"];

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
pub struct Restored {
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
    Folder(#[from] OpenError),
    /// The backup.
    #[error(transparent)]
    Backup(#[from] BadBackup),
}

/// Whether the data folder `dir` holds a node, whole or damaged.
pub fn holds_node(dir: &Path) -> bool {
    let has = |name: &&str| dir.join(name).exists();
    dir.join("FORMAT").exists()
        || Quarantine::is_set(dir)
        || (!dir.join(RESTORING).exists() && MADE.iter().any(has))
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
    after: impl FnMut(&BackupReader<R>),
) -> Result<Restored, RestoreError> {
    let _lock = folder::lock_made(dir)?;
    if holds_node(dir) {
        return Err(OpenError::HoldsNode {
            dir: dir.to_owned(),
        }
        .into());
    }
    private::make_private(dir);
    let options = match free_space(dir) {
        Ok(space) => options.on_volume(space.total),
        Err(_) => options,
    };
    let begun = clear(dir)
        .and_then(|()| fs::write(dir.join(RESTORING), ""))
        .and_then(|()| folder::sync_dir(dir));
    let restored = begun
        .map_err(BadBackup::Write)
        .and_then(|()| unpack(dir, reader, node, &options, after));
    let ended = match &restored {
        Ok(_) => Ok(()),
        Err(_) => clear(dir),
    };
    if let Err(error) = ended.and_then(|()| fs::remove_file(dir.join(RESTORING))) {
        // The next start, or the next restore, removes it.
        tracing::warn!(%error, "cannot remove the temporary files of the restore");
    }
    Ok(restored?)
}

/// Removes what was unpacked before. What makes it count goes first.
fn clear(dir: &Path) -> io::Result<()> {
    for name in ["FORMAT", "FORMAT.new"] {
        match fs::remove_file(dir.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    folder::sync_dir(dir)?;
    for name in MADE {
        folder::remove_folder(&dir.join(name))?;
    }
    folder::sync_dir(dir)
}

fn unpack<R: Read>(
    dir: &Path,
    reader: &mut BackupReader<R>,
    node: &NewNode,
    options: &StoreOptions,
    after: impl FnMut(&BackupReader<R>),
) -> Result<Restored, BadBackup> {
    let head = reader.head().clone();
    let position = head.position.map(Position::from);
    let position = position
        .ok_or_else(|| BadBackup::damaged("the header", "the state has no log position"))?;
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
        NewState::begin(dir, position, membership, options).map_err(BadBackup::Write)?;
    let mut machine = load(reader, |row, record| state.take(row, record), after)?;
    let identity = StoredIdentity {
        node: id,
        name: node.name.clone(),
        cluster: Some(cluster),
        run: Run(0),
        formed: true,
        former_address: None,
        takes_in: true,
        succeeds: cluster_of(&head),
    };
    let mut end = || {
        state.finish(&mut machine, Timestamp(head.written))?;
        let log = Segments::open(&dir.join("log"), &options.log)?;
        let mut steps = vec![identity.to_step()];
        steps.extend(behind(position, id));
        log.write(&steps)?;
        folder::sync_dir(dir)?;
        folder::complete(dir, FEATURE_LEVEL)
    };
    end().map_err(BadBackup::Write)?;
    let server = machine.server();
    Ok(Restored {
        cluster,
        node: id,
        jobs: server.ready + server.reserved + server.delayed + server.buried,
    })
}

fn cluster_of(head: &pb::BackupHead) -> Option<ClusterId> {
    let bytes = head.cluster[..].try_into().ok()?;
    Some(ClusterId(u128::from_be_bytes(bytes))).filter(|cluster| *cluster != ClusterId::NONE)
}

/// A state that is written row by row.
struct NewState {
    generation: Generation,
    window: Window,
    window_bytes: usize,
    counters: MetaRow,
}

impl NewState {
    fn begin(
        dir: &Path,
        applied: Position,
        membership: Membership,
        options: &StoreOptions,
    ) -> io::Result<Self> {
        let folder = dir.join("state");
        fs::create_dir_all(&folder)?;
        let pointer = Pointer {
            generation: 1,
            installed: Some(applied.index),
        };
        pointer.write(&folder)?;
        let path = pointer.path(&folder);
        let generation = Generation::open(&path, pointer.generation, &options.state)?;
        folder::sync_dir(&folder)?;
        Ok(Self {
            generation,
            window: Window::empty(applied, membership),
            window_bytes: options.state.window_bytes,
            counters: MetaRow::default(),
        })
    }

    fn take(&mut self, row: &Row, record: pb::BackupRecord) -> io::Result<()> {
        let window = &mut self.window;
        let begin = window.text.len();
        window.text.extend_from_slice(&record.row);
        window
            .rows
            .push((row.key(), Some(begin..window.text.len())));
        window.bytes += record.encoded_len();
        match row {
            Row::Meta(counters) => self.counters = counters.clone(),
            Row::Job(job) if !record.body.is_empty() => {
                window.bodies.push((job.id, record.body));
            }
            _ => {}
        }
        if window.bytes < self.window_bytes {
            return Ok(());
        }
        self.write()
    }

    fn write(&mut self) -> io::Result<()> {
        self.generation.write(&self.window)?;
        let (applied, membership) = (self.window.applied, self.window.membership.clone());
        self.window = Window::empty(applied, membership);
        Ok(())
    }

    /// All rows are there; `machine` is what they are. Durable when it returns.
    fn finish(&mut self, machine: &mut Machine, taken: Timestamp) -> io::Result<()> {
        self.write()?;
        for key in machine.discard_history() {
            let text = &mut self.window.text;
            let begin = text.len();
            let row = machine.row(key).map(|row| append_row(&row, text));
            self.window
                .rows
                .push((key, row.map(|()| begin..text.len())));
        }
        let before = self.counters.clone();
        let mut after = before.clone();
        // At an older level the first entry would count every delivery in the backup as timed out.
        after.raise_level(FEATURE_LEVEL);
        after.skip_ids(id_gap(machine));
        // Retention ran until the backup was taken. The clamp covers a clock that differs from cluster time.
        let due = machine.next_due().map(|due| due.before_ms(1));
        after.pause_retention(due.map_or(taken, |due| due.min(taken)));
        // The digest is the sum of what each row adds to it.
        let alone = |counters: MetaRow| {
            let machine = Machine::load([Row::Meta(counters)]).map_err(|bad| codec::invalid(bad.0));
            machine.map(|machine| machine.digest())
        };
        let others = machine.digest().wrapping_sub(alone(before)?);
        self.window.digest = others.wrapping_add(alone(after.clone())?);

        let window = &mut self.window;
        let begin = window.text.len();
        append_row(&Row::Meta(after), &mut window.text);
        window
            .rows
            .push((Key::Meta, Some(begin..window.text.len())));
        self.write()?;
        self.generation.flush()
    }
}
