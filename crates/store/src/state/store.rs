use std::any::Any;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Condvar, Mutex, RwLock};
use tokio::sync::{Notify, oneshot};
use trellis_consensus::{
    BodyStore, LoadedState, Membership, Position, Snapshot, SnapshotReceiver, StateStore,
};
use trellis_queue::{Change, Machine};

use super::bodies::{BodyCache, PinCounts, RocksBodies};
use super::context::{StateContext, WindowQueue, as_gauge};
use super::current_file::CurrentFile;
use super::dirty_set::DirtySet;
use super::generation::Generation;
use super::writer::StateThreads;
use crate::Quarantine;
use crate::codec;
use crate::data_dir::{self, FormatFile};
use crate::failure::FailureLatch;
use crate::free_space::free_space;
use crate::metrics::StateMetrics;
use crate::options::StateOptions;
use crate::snapshot::{IncomingSnapshot, SnapshotDir};
use crate::watermarks::Watermarks;

/// Bytes that stay free when a snapshot comes: the log goes on meanwhile.
const SNAPSHOT_HEADROOM_BYTES: u64 = 16 * 1024 * 1024;

/// How far a thread that makes a snapshot stands back behind those who answer clients.
const SNAPSHOT_NICE: i32 = 10;

/// The machine's place on disk. Nothing waits for it but memory: changes are gathered in windows
/// and written behind apply.
pub struct RocksStateStore {
    pub(super) context: Arc<StateContext>,
    /// Those of the present generation.
    threads: Arc<Mutex<Option<StateThreads>>>,
}

impl RocksStateStore {
    /// Opens the state in `folder` with the snapshots in `snapshots`, and clears away what a crash
    /// left half done. The log begins behind `purged`.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the files are damaged; else what the disk said.
    pub(crate) fn open(
        dir: &Path,
        snapshots: &Path,
        purged: Option<u64>,
        format: FormatFile,
        options: StateOptions,
        failure: FailureLatch,
        watermarks: Arc<Watermarks>,
    ) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let current = match CurrentFile::read(dir)? {
            Some(current) => current,
            // It is written before the first generation is made.
            None if !is_uninitialized(dir)? => {
                return Err(codec::invalid_data("CURRENT is missing"));
            }
            None => {
                let first = CurrentFile {
                    generation: 1,
                    installed_index: None,
                };
                first.write(dir)?;
                first
            }
        };
        // Of a quarantined node nothing is deleted.
        let is_quarantined = dir.parent().is_some_and(Quarantine::exists);
        if !is_quarantined && (current.generation == 1 || current.generation_path(dir).exists()) {
            remove_other_generations(dir, current)?;
        }
        let generation =
            Generation::open(&current.generation_path(dir), current.generation, &options)?;
        let (applied, membership) = generation.position()?;
        let persisted = generation.persisted_ids()?;
        // Below that the log is purged, or will be at once: nobody could go on from an older one.
        let min_snapshot_index = purged.max(current.installed_index);
        let snapshots = SnapshotDir::open(snapshots, min_snapshot_index, failure.clone())?;
        // `CURRENT` was durable before what it names was made.
        data_dir::sync_dir(dir)?;
        if let Some(parent) = dir.parent() {
            data_dir::sync_dir(parent)?;
        }
        let snapshot = snapshots.current().map(|snapshot| snapshot.position());
        if snapshot > applied {
            return Err(codec::invalid_data(
                "the state is older than its own snapshot",
            ));
        }
        let index = applied.map(|applied| applied.index);
        if let Some(index) = index {
            watermarks.raise_durable(index);
        }
        let metrics = StateMetrics::default();
        if let Some(index) = index {
            metrics.written_index.set(as_gauge(index));
            metrics.durable_index.set(as_gauge(index));
        }
        if let Some(snapshot) = snapshot {
            metrics.snapshot_index.set(as_gauge(snapshot.index));
        }
        let generation = Arc::new(generation);
        let context = Arc::new(StateContext {
            state_dir: dir.to_owned(),
            format,
            cache: BodyCache::new(options.body_cache_bytes),
            options,
            failure,
            watermarks,
            metrics,
            pins: PinCounts::default(),
            dirty: Mutex::new(DirtySet::new(applied, membership, persisted)),
            queue: Mutex::new(WindowQueue {
                written_index: index,
                durable_index: index,
                ..WindowQueue::default()
            }),
            queue_changed: Condvar::new(),
            capacity_available: Notify::new(),
            generation: RwLock::new(generation.clone()),
            snapshots,
            install_phase: AtomicU64::new(0),
        });
        let weak_context = Arc::downgrade(&context);
        context.failure.on_stop(move || {
            if let Some(context) = weak_context.upgrade() {
                context.wake();
            }
        });
        let threads = StateThreads::start(&context, &generation)?;
        Ok(Self {
            context,
            threads: Arc::new(Mutex::new(Some(threads))),
        })
    }

    /// The applied index that survives a power cut without the log: what a restart replays from.
    pub fn durable_index(&self) -> Option<u64> {
        self.context.queue.lock().durable_index
    }

    /// The applied index up to which windows are written.
    pub fn written_index(&self) -> Option<u64> {
        self.context.queue.lock().written_index
    }

    /// How long the oldest closed window has been waiting to be written; `None` if none waits.
    pub fn oldest_window_age(&self) -> Option<Duration> {
        let queue = self.context.queue.lock();
        queue
            .windows
            .front()
            .map(|(closed_at, _)| closed_at.elapsed())
    }

    /// Bytes of bodies owed to connections now.
    pub fn pinned_bytes(&self) -> u64 {
        u64::try_from(self.context.metrics.pinned_bytes.get()).unwrap_or(0)
    }

    /// Bytes of the state on disk and in memtables, about.
    pub fn bytes(&self) -> u64 {
        self.context.generation().bytes()
    }

    /// Bytes that the disk will still have to take for what the mirror holds already: what is not
    /// flushed yet, and what a compaction writes before it removes what it has read.
    pub fn pending_disk_bytes(&self) -> u64 {
        let unflushed = {
            let queue = self.context.queue.lock();
            let queued = queue.windows.iter().map(|(_, window)| window.bytes as u64);
            queue.unflushed_bytes + queued.sum::<u64>()
        };
        let compaction_max = 2 * self.context.options.level_bytes;
        unflushed + self.context.generation().table_bytes().min(compaction_max)
    }

    /// Gives the room of deleted jobs back to the file system: for a node below its mark. Blocks
    /// until it is done.
    ///
    /// # Errors
    ///
    /// What the disk said; it is about to stop the node.
    pub fn compact(&self) -> io::Result<()> {
        // The newest snapshot holds on to files that the state has replaced: first to what there is,
        // so that the compaction has room, then to what that leaves.
        self.context.rebuild_snapshot()?;
        self.context.generation().compact()?;
        self.context.rebuild_snapshot()
    }

    /// What the mirror tells the operator.
    pub fn metrics(&self) -> &StateMetrics {
        &self.context.metrics
    }
}

/// What stories look at and nobody else may.
#[cfg(test)]
impl RocksStateStore {
    /// Nothing is written or flushed any more, as if the process were gone.
    pub(crate) fn halt(&self) {
        self.threads.lock().take();
    }

    pub(crate) fn generation(&self) -> Arc<Generation> {
        self.context.generation()
    }

    /// Whether a snapshot is being made.
    pub(crate) fn is_building(&self) -> bool {
        self.context.snapshots.is_building()
    }

    /// Makes durable what is written.
    pub(crate) fn flush(&self) {
        self.context.flush(&self.context.generation()).unwrap();
    }

    /// The body of `job` as the disk has it.
    pub(crate) fn body_on_disk(&self, job: trellis_types::JobId) -> Option<bytes::Bytes> {
        self.context.generation().body(job).unwrap()
    }

    /// Everything recorded is written.
    pub(crate) fn write_all(&self, machine: &Machine) {
        let (index, install_count) = {
            let mut dirty = self.context.dirty.lock();
            if dirty.has_unclosed_entries() {
                self.context.close_window(&mut dirty, machine, &[]);
            }
            (
                dirty.applied.unwrap().index,
                self.context.queue.lock().install_count,
            )
        };
        assert!(self.context.wait_written(index, install_count).unwrap());
    }
}

impl Drop for RocksStateStore {
    fn drop(&mut self) {
        self.context.queue.lock().closed = true;
        self.context.wake();
        self.threads.lock().take();
    }
}

impl StateStore for RocksStateStore {
    fn load(&self) -> io::Result<LoadedState> {
        let loaded = self.context.generation().load();
        loaded.map_err(|error| {
            self.context
                .failure
                .stop_on_error("the state is damaged", &error)
        })
    }

    fn record(
        &self,
        applied: Position,
        membership: Option<&Membership>,
        machine: &Machine,
        mut changes: Vec<Change>,
    ) -> io::Result<()> {
        self.context.failure.check()?;
        self.context.raise_format(machine)?;
        self.context.end_replacement();
        let now = Instant::now();
        let mut dirty = self.context.dirty.lock();
        let cached_body = |job| self.context.cache.get(job);
        dirty.record(applied, membership, &mut changes, cached_body, now);
        if self.context.should_close_window(&dirty, now) {
            self.context.close_window(&mut dirty, machine, &changes);
        } else {
            dirty.encode_ahead(machine, changes.len());
        }
        Ok(())
    }

    fn has_capacity(&self) -> bool {
        self.context.has_capacity()
    }

    fn wait_for_capacity(&self) -> BoxFuture<'_, io::Result<()>> {
        async {
            loop {
                let freed = self.context.capacity_available.notified();
                self.context.failure.check()?;
                if self.context.has_capacity() {
                    return Ok(());
                }
                freed.await;
            }
        }
        .boxed()
    }

    fn bodies(&self) -> Arc<dyn BodyStore> {
        Arc::new(RocksBodies {
            context: self.context.clone(),
        })
    }

    fn begin_snapshot(
        &self,
        machine: &Machine,
    ) -> io::Result<BoxFuture<'static, io::Result<Arc<dyn Snapshot>>>> {
        let context = self.context.clone();
        context.failure.check()?;
        let (position, install_count) = context.close_pending_window(machine)?;
        Ok(async move {
            // A thread of its own, because its priority can't be raised again.
            let (sender, built) = oneshot::channel();
            std::thread::Builder::new()
                .name("snapshot".into())
                .spawn(move || {
                    // Where it may not be lowered the snapshot is made all the same.
                    let _ = rustix::process::nice(SNAPSHOT_NICE);
                    let built = context.build_snapshot(position, install_count);
                    // Who has the answer may close the folder and open it again.
                    drop(context);
                    // Whoever asked for it may be gone.
                    let _ = sender.send(built);
                })?;
            built.await.map_err(io::Error::other)?
        }
        .boxed())
    }

    fn current_snapshot(&self) -> io::Result<Option<Arc<dyn Snapshot>>> {
        let current = self.context.snapshots.current();
        Ok(current.map(|snapshot| snapshot as Arc<dyn Snapshot>))
    }

    fn snapshot_space_error(&self, bytes: u64) -> Option<String> {
        const MIB: u64 = 1024 * 1024;
        let space = free_space(&self.context.state_dir).ok()?;
        let free = space.free;
        let needed = bytes + SNAPSHOT_HEADROOM_BYTES.min(space.total / 64);
        (free < needed).then(|| {
            format!(
                "the disk has {} MiB free, but the cluster's state needs {} MiB in addition to the old state",
                free / MIB,
                needed.div_ceil(MIB)
            )
        })
    }

    fn receive_snapshot(&self) -> io::Result<Box<dyn SnapshotReceiver>> {
        Ok(Box::new(self.context.snapshots.receive()?))
    }

    fn install(
        &self,
        received: Box<dyn SnapshotReceiver>,
        expected: Position,
    ) -> BoxFuture<'_, io::Result<LoadedState>> {
        let (context, threads) = (self.context.clone(), self.threads.clone());
        let received: Box<dyn Any + Send> = received;
        async move {
            let incoming = received.downcast::<IncomingSnapshot>().map_err(|_| {
                io::Error::new(
                    io::ErrorKind::InvalidInput,
                    "the snapshot belongs to another store",
                )
            })?;
            tokio::task::spawn_blocking(move || context.install(*incoming, expected, &threads))
                .await
                .map_err(io::Error::other)?
        }
        .boxed()
    }

    /// The log tells the gate itself, and of truncations as well: what comes this way may be older.
    fn log_flushed(&self, _: u64) {}

    fn on_lost_commits(&self, reason: &str) {
        self.context
            .failure
            .quarantine(&crate::Quarantine::ahead(reason));
    }
}

/// Whether nothing was ever made in `folder`. A first start that was killed may have left a pointer
/// half written, which the next one writes anew.
fn is_uninitialized(dir: &Path) -> io::Result<bool> {
    for item in fs::read_dir(dir)? {
        if item?.file_name() != CurrentFile::TEMP_NAME {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Generations that are not pointed at: of an install that did not come to its end, or that the
/// process ended before it had removed the old one.
fn remove_other_generations(dir: &Path, current: CurrentFile) -> io::Result<()> {
    for item in fs::read_dir(dir)? {
        let item = item?;
        if item.file_type()?.is_dir() && item.path() != current.generation_path(dir) {
            data_dir::remove_dir_if_exists(&item.path())?;
        }
    }
    Ok(())
}
