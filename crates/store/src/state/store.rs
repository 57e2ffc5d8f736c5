//! Opens the stored state, and implements the `StateStore` trait through which consensus records
//! entries and handles snapshots.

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
use trellis_queue::{Change, Feature, Machine};

use super::body_cache::BodyCache;
use super::context::{StateContext, as_gauge};
use super::current_file::CurrentFile;
use super::dirty_set::DirtySet;
use super::generation::Generation;
use super::pin_counts::PinCounts;
use super::pins::RocksBodies;
use super::window_queue::WindowQueue;
use super::writer::StateThreads;
use crate::Quarantine;
use crate::codec;
use crate::data_dir::{self, FormatFile};
use crate::failure::FailureLatch;
use crate::free_space::free_space;
use crate::metrics::StateMetrics;
use crate::options::StateOptions;
use crate::scrub_file::ScrubFile;
use crate::snapshot::{IncomingSnapshot, RateLimiter, SnapshotDir};
use crate::watermarks::Watermarks;

/// The space that must remain free after a snapshot is received, because the log keeps growing
/// meanwhile. Small volumes use 1/64 of their size instead.
const SNAPSHOT_HEADROOM_BYTES: u64 = 16 * 1024 * 1024;

/// The nice value of the thread that builds a snapshot, so that it yields the CPU to the threads
/// that serve clients.
const SNAPSHOT_NICE: i32 = 10;

/// The state machine's copy in RocksDB. Changes are collected into windows and written in the
/// background, so `apply` normally waits for the disk only when too many windows are unwritten.
pub struct RocksStateStore {
    pub(super) context: Arc<StateContext>,
    /// The background threads of the current database. Installing a snapshot replaces them.
    threads: Arc<Mutex<Option<StateThreads>>>,
}

impl RocksStateStore {
    /// Opens the state in `dir` and the snapshots in `snapshots`, and removes what a crash left
    /// unfinished. `purged` is the log's purge point.
    ///
    /// # Errors
    ///
    /// `InvalidData` if files are damaged or missing.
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
        let current = match CurrentFile::read_unless_new(dir)? {
            Some(current) => current,
            None => {
                let first = CurrentFile {
                    generation: 1,
                    installed_index: None,
                };
                first.write(dir)?;
                first
            }
        };
        // A quarantined node keeps its old generations for diagnosis.
        let is_quarantined = dir.parent().is_some_and(Quarantine::exists);
        if !is_quarantined && (current.generation == 1 || current.generation_path(dir).exists()) {
            remove_other_generations(dir, current)?;
        }
        let generation =
            Generation::open(&current.generation_path(dir), current.generation, &options)?;
        let (applied, membership) = generation.position()?;
        let persisted = generation.persisted_ids()?;
        // The log is purged up to this index, or is about to be, so a follower could not continue
        // from an older snapshot.
        let min_snapshot_index = purged.max(current.installed_index);
        let snapshots = SnapshotDir::open(snapshots, min_snapshot_index, failure.clone())?;
        // `CURRENT` is already durable, but the directories that were just created are not.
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

    /// Returns the applied index up to which the state is known to be flushed. A restart replays
    /// the log from there at the earliest.
    pub fn durable_index(&self) -> Option<u64> {
        self.context.queue.lock().durable_index
    }

    /// Returns the applied index of the last window that was written to RocksDB, flushed or not.
    pub fn written_index(&self) -> Option<u64> {
        self.context.queue.lock().written_index
    }

    /// Returns how long ago the oldest unwritten window was closed, or `None` if all closed windows
    /// are written.
    pub fn oldest_window_age(&self) -> Option<Duration> {
        let queue = self.context.queue.lock();
        queue
            .windows
            .front()
            .map(|(closed_at, _)| closed_at.elapsed())
    }

    /// Returns whether the bodies of some jobs remain to be copied into history.
    pub fn has_deferred_copies(&self) -> bool {
        self.context.generation().copies.is_pending()
    }

    /// Returns the total size of the bodies that are currently pinned for replies.
    pub fn pinned_bytes(&self) -> u64 {
        u64::try_from(self.context.metrics.pinned_bytes.get()).unwrap_or(0)
    }

    /// Returns the approximate size of the state on disk and in memtables.
    pub fn bytes(&self) -> u64 {
        self.context.generation().bytes()
    }

    /// Estimates the additional disk space that the data already in the store will need. This
    /// covers the unflushed windows, and the output that a compaction writes before it deletes its
    /// input.
    pub fn pending_disk_bytes(&self) -> u64 {
        let unflushed = {
            let queue = self.context.queue.lock();
            let queued = queue.windows.iter().map(|(_, window)| window.bytes as u64);
            queue.unflushed_bytes + queued.sum::<u64>()
        };
        let compaction_max = 2 * self.context.options.level_bytes;
        unflushed + self.context.generation().table_bytes().min(compaction_max)
    }

    /// Returns the space of deleted jobs to the file system, and blocks until that is done. This is
    /// for a node that is low on disk space.
    pub fn compact(&self) -> io::Result<()> {
        // The current snapshot has hard links to files that the state no longer uses. Rebuilding it
        // first frees space for the compaction, and rebuilding it again releases the files that the
        // compaction replaced.
        self.context.rebuild_snapshot()?;
        self.context.generation().compact()?;
        self.context.rebuild_snapshot()
    }

    /// Returns the schedule and the finding of the scrub.
    pub fn scrub_file(&self) -> &ScrubFile {
        &self.context.failure.scrub_file
    }

    /// Returns how many snapshots have replaced the state since it was opened.
    pub fn completed_installs(&self) -> u64 {
        let queue = self.context.queue.lock();
        queue.install_count - u64::from(queue.installing)
    }

    /// Verifies the files of the state and of the current snapshot.
    pub(crate) fn scrub(&self, limiter: &mut RateLimiter) -> io::Result<()> {
        // The reference keeps an install from deleting the directory.
        let generation = self.context.generation();
        self.context.snapshots.scrub(generation.db.path(), limiter)
    }

    pub fn metrics(&self) -> &StateMetrics {
        &self.context.metrics
    }
}

/// Accessors and controls for tests.
#[cfg(test)]
impl RocksStateStore {
    /// Stops the writer and the flusher, as if the process had ended.
    pub(crate) fn halt(&self) {
        self.threads.lock().take();
    }

    pub(crate) fn pause_copier(&self) {
        let generation = self.context.generation();
        generation
            .copies
            .is_paused
            .store(true, std::sync::atomic::Ordering::SeqCst);
    }

    pub(crate) fn generation(&self) -> Arc<Generation> {
        self.context.generation()
    }

    /// Whether a snapshot is being built or installed.
    pub(crate) fn is_building(&self) -> bool {
        self.context.snapshots.is_building()
    }

    /// Makes the written windows durable.
    pub(crate) fn flush(&self) {
        self.context.flush(&self.context.generation()).unwrap();
    }

    /// Reads the body of `job` from RocksDB, bypassing the windows and the cache.
    pub(crate) fn body_on_disk(&self, job: trellis_types::JobId) -> Option<bytes::Bytes> {
        self.context.generation().body(job).unwrap()
    }

    /// Closes the open window, and blocks until all windows are written.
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
        dirty.may_defer_copies = machine.has(Feature::DeferredCopies);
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
            // The build gets its own thread, because an unprivileged thread cannot raise its
            // priority again.
            let (sender, built) = oneshot::channel();
            std::thread::Builder::new()
                .name("snapshot".into())
                .spawn(move || {
                    // If the priority cannot be lowered, the snapshot is built anyway.
                    let _ = rustix::process::nice(SNAPSHOT_NICE);
                    let built = context.build_snapshot(position, install_count);
                    // Release the database before replying, because the caller may then close and
                    // reopen the directory.
                    drop(context);
                    // The caller may have stopped waiting.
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

    /// Does nothing, because the log updates the watermarks directly, including on truncation. An
    /// index that arrives here may be out of date.
    fn log_flushed(&self, _: u64) {}

    fn needs_log_progress(&self) -> bool {
        false
    }

    fn on_lost_commits(&self, reason: &str) {
        self.context
            .failure
            .quarantine(&crate::Quarantine::ahead(reason));
    }
}

/// Removes the generations that `CURRENT` does not name. A crash leaves the new one of an
/// unfinished install, or the old one of a finished install.
fn remove_other_generations(dir: &Path, current: CurrentFile) -> io::Result<()> {
    for item in fs::read_dir(dir)? {
        let item = item?;
        if item.file_type()?.is_dir() && item.path() != current.generation_path(dir) {
            data_dir::remove_dir_if_exists(&item.path())?;
        }
    }
    Ok(())
}
