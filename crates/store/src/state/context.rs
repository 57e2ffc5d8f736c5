use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};
use tokio::sync::Notify;
use trellis_consensus::{LoadedState, Position, Snapshot};
use trellis_queue::{Change, Machine};
use trellis_types::JobId;

use super::bodies::{BodyCache, PinCounts};
use super::current_file::CurrentFile;
use super::dirty_set::DirtySet;
use super::generation::Generation;
use super::window::WriteWindow;
use super::writer::StateThreads;
use crate::Quarantine;
use crate::codec;
use crate::data_dir::{self, FormatFile};
use crate::failure::FailureLatch;
use crate::metrics::StateMetrics;
use crate::options::StateOptions;
use crate::snapshot::{IncomingSnapshot, SnapshotDir, StagedSnapshot};
use crate::watermarks::Watermarks;

/// What the mirror, its threads and its bodies share.
pub(super) struct StateContext {
    /// Generations and the pointer to the present one.
    pub(super) state_dir: PathBuf,
    pub(super) format: FormatFile,
    pub(super) options: StateOptions,
    pub(super) failure: FailureLatch,
    pub(super) watermarks: Arc<Watermarks>,
    pub(super) metrics: StateMetrics,
    pub(super) cache: BodyCache,
    pub(super) pins: PinCounts,
    pub(super) dirty: Mutex<DirtySet>,
    pub(super) queue: Mutex<WindowQueue>,
    /// Something in the line has changed, or a thread should look whether it is over.
    pub(super) queue_changed: Condvar,
    /// For apply, which waits without a thread.
    pub(super) capacity_available: Notify,
    pub(super) generation: RwLock<Arc<Generation>>,
    pub(super) snapshots: SnapshotDir,
    /// Moves when an install begins to replace the state, and once more with the first entry that
    /// is recorded after it. Odd between: readers may still look at the machine of the old state,
    /// which is replaced last, and not by us.
    pub(super) install_phase: AtomicU64,
}

/// Whether at that [`Shared::turn`] machine and disk may be of two states.
pub(super) fn is_replacing(phase: u64) -> bool {
    phase % 2 == 1
}

/// Closed windows, and how far the disk is.
#[derive(Default)]
pub(super) struct WindowQueue {
    pub(super) windows: VecDeque<(Instant, Arc<WriteWindow>)>,
    /// Applied index of the last written window.
    pub(super) written_index: Option<u64>,
    /// Applied index that is durable.
    pub(super) durable_index: Option<u64>,
    /// Bytes of windows written since the last flush began.
    pub(super) unflushed_bytes: u64,
    pub(super) flush_requested: bool,
    /// Counts installed snapshots: what began under another one is void.
    pub(super) install_count: u64,
    /// One is being installed, and is not among the snapshots yet.
    pub(super) installing: bool,
    /// Nothing will be written any more.
    pub(super) closed: bool,
}

impl StateContext {
    pub(super) fn generation(&self) -> Arc<Generation> {
        self.generation.read().clone()
    }

    /// To be called before anything of `machine` is taken in: an older binary must not open what it
    /// would misread.
    pub(super) fn raise_format(&self, machine: &Machine) -> io::Result<()> {
        let raised = self.format.raise_for_level(machine.feature_level());
        raised.map_err(|error| self.failure.stop_on_error("cannot upgrade FORMAT", &error))
    }

    /// The old windows are about to go.
    fn begin_replacement(&self) {
        let phase = self.install_phase.load(Ordering::SeqCst);
        let step = if is_replacing(phase) { 2 } else { 1 };
        self.install_phase.store(phase + step, Ordering::SeqCst);
    }

    /// The machine that records is that of the present generation.
    pub(super) fn end_replacement(&self) {
        let phase = self.install_phase.load(Ordering::SeqCst);
        if is_replacing(phase) {
            self.install_phase.store(phase + 1, Ordering::SeqCst);
        }
    }

    pub(super) fn wake(&self) {
        let _queue = self.queue.lock();
        self.queue_changed.notify_all();
        self.capacity_available.notify_waiters();
    }

    /// The oldest closed window, which stays in line while it is being written. `None` when it is
    /// over.
    pub(super) fn next_window(&self, should_stop: impl Fn() -> bool) -> Option<Arc<WriteWindow>> {
        let mut queue = self.queue.lock();
        loop {
            if should_stop() {
                return None;
            }
            if let Some((_, window)) = queue.windows.front() {
                return Some(window.clone());
            }
            self.queue_changed.wait(&mut queue);
        }
    }

    pub(super) fn on_window_written(&self, window: &WriteWindow) {
        self.cache.extend(&window.bodies);
        let metrics = &self.metrics;
        metrics.windows.inc();
        metrics.rows.inc_by(window.operation_count() as u64);
        metrics.bytes.inc_by(window.bytes as u64);
        metrics.written_index.set(as_gauge(window.applied.index));
        let mut queue = self.queue.lock();
        queue.windows.pop_front();
        queue.written_index = Some(window.applied.index);
        queue.unflushed_bytes += window.bytes as u64;
        if queue.unflushed_bytes >= self.options.flush_bytes
            || self.watermarks.bytes_after(queue.durable_index) > self.options.replay_bytes
        {
            queue.flush_requested = true;
        }
        self.queue_changed.notify_all();
        self.capacity_available.notify_waiters();
    }

    /// Blocks until a flush is wanted; false when it is over.
    pub(super) fn wait_for_flush_request(&self, should_stop: impl Fn() -> bool) -> bool {
        let mut queue = self.queue.lock();
        loop {
            if should_stop() {
                return false;
            }
            if std::mem::take(&mut queue.flush_requested) {
                return true;
            }
            self.queue_changed.wait(&mut queue);
        }
    }

    /// Makes all written windows durable.
    pub(super) fn flush(&self, generation: &Generation) -> io::Result<()> {
        let written = {
            let mut queue = self.queue.lock();
            queue.unflushed_bytes = 0;
            queue.written_index
        };
        let started_at = Instant::now();
        if let Err(error) = generation.flush() {
            return Err(self.failure.stop_on_error("cannot flush the state", &error));
        }
        self.metrics
            .flush_seconds
            .observe(started_at.elapsed().as_secs_f64());
        if let Some(written) = written {
            self.raise_durable(written);
        }
        Ok(())
    }

    /// A restart finds everything up to `index`, so the log need not have it any more.
    fn raise_durable(&self, index: u64) {
        let mut queue = self.queue.lock();
        if queue.durable_index < Some(index) {
            queue.durable_index = Some(index);
            self.watermarks.raise_durable(index);
            self.metrics.durable_index.set(as_gauge(index));
        }
    }

    /// A body that may not be on disk yet: of an open window, or of one on its way to the disk.
    /// It moves in this direction, and then into the cache, so it can't be missed.
    pub(super) fn unwritten_body(&self, job: JobId) -> Option<Bytes> {
        if let Some(body) = self.dirty.lock().body(job) {
            return Some(body);
        }
        let queue = self.queue.lock();
        queue
            .windows
            .iter()
            .find_map(|(_, window)| window.body(job).cloned())
    }

    /// Closes the window and puts it in line.
    pub(super) fn close_window(
        &self,
        dirty: &mut DirtySet,
        machine: &Machine,
        latest_changes: &[Change],
    ) {
        let Some((window, short_lived)) =
            dirty.close_window(machine, latest_changes, |job| self.pins.is_pinned(job))
        else {
            return;
        };
        for job in &window.deleted_bodies {
            self.cache.remove(*job);
        }
        self.metrics.short_lived_jobs.inc_by(short_lived);
        let mut queue = self.queue.lock();
        queue.windows.push_back((Instant::now(), Arc::new(window)));
        self.queue_changed.notify_all();
    }

    /// Sends everything applied on its way to the disk: up to which entry, and in which epoch. `machine`
    /// is exactly there, and who is answered from that entry has the bodies.
    pub(super) fn close_pending_window(&self, machine: &Machine) -> io::Result<(Position, u64)> {
        let mut dirty = self.dirty.lock();
        let applied = dirty.applied.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                "there is no state to snapshot yet",
            )
        })?;
        if dirty.has_unclosed_entries() {
            self.close_window(&mut dirty, machine, &[]);
        }
        Ok((applied, self.queue.lock().install_count))
    }

    /// Whether the window should be closed now.
    pub(super) fn should_close_window(&self, dirty: &DirtySet, now: Instant) -> bool {
        let Some(since) = dirty.dirty_since() else {
            return false;
        };
        let is_due = dirty.bytes() >= self.options.window_bytes
            || now.duration_since(since) >= self.options.window_duration;
        // With the line full it goes on growing; only at its bound apply waits.
        is_due && self.queue.lock().windows.len() < self.options.queued_windows_max
    }

    pub(super) fn has_capacity(&self) -> bool {
        let bytes = self.dirty.lock().bytes();
        bytes < self.options.window_bytes
            || self.queue.lock().windows.len() < self.options.queued_windows_max
    }

    /// Blocks until everything up to `index` is written; false if a snapshot was installed
    /// meanwhile.
    pub(super) fn wait_written(&self, index: u64, install_count: u64) -> io::Result<bool> {
        let mut queue = self.queue.lock();
        loop {
            self.failure.check()?;
            if queue.closed {
                return Err(io::Error::other("the state is closed"));
            }
            if queue.install_count != install_count {
                return Ok(false);
            }
            if queue.written_index >= Some(index) {
                return Ok(true);
            }
            self.queue_changed.wait(&mut queue);
        }
    }

    /// Writes the state down as a snapshot: blocks as long as that takes.
    pub(super) fn build_snapshot(
        &self,
        min_position: Position,
        install_count: u64,
    ) -> io::Result<Arc<dyn Snapshot>> {
        let build_guard = self.snapshots.lock_builds();
        if !self.wait_written(min_position.index, install_count)? {
            drop(build_guard);
            return self.wait_for_installed_snapshot();
        }
        let generation = self.generation();
        self.flush(&generation)?;
        let staged = self.snapshots.build(&generation).map_err(|error| {
            self.failure
                .stop_on_error("cannot create a snapshot", &error)
        })?;
        // An install that comes after this look waits for the building and then replaces it.
        if self.queue.lock().install_count != install_count {
            drop((staged, build_guard));
            return self.wait_for_installed_snapshot();
        }
        let snapshot = self.snapshots.make_current(staged).map_err(|error| {
            self.failure
                .stop_on_error("cannot store the snapshot", &error)
        })?;
        // The checkpoint flushed the state once more, with the windows that were written since the flush above.
        self.raise_durable(snapshot.position().index);
        self.metrics.snapshots.inc();
        self.metrics
            .snapshot_index
            .set(as_gauge(snapshot.position().index));
        Ok(snapshot)
    }

    /// Makes the newest snapshot anew of the same or a later state, if there is one.
    pub(super) fn rebuild_snapshot(&self) -> io::Result<()> {
        let Some(current) = self.snapshots.current() else {
            return Ok(());
        };
        let (install_count, written) = {
            let queue = self.queue.lock();
            (queue.install_count, queue.written_index)
        };
        if written >= Some(current.position().index) {
            drop(self.build_snapshot(current.position(), install_count)?);
        }
        Ok(())
    }

    /// What overtook a snapshot that was being made: blocks until its installation has ended, for
    /// which the caller must have let go of [`SnapshotFolder::building`].
    fn wait_for_installed_snapshot(&self) -> io::Result<Arc<dyn Snapshot>> {
        let mut queue = self.queue.lock();
        loop {
            self.failure.check()?;
            if queue.closed {
                return Err(io::Error::other("the state is closed"));
            }
            if !queue.installing {
                break;
            }
            self.queue_changed.wait(&mut queue);
        }
        drop(queue);
        match self.snapshots.current() {
            Some(snapshot) => Ok(snapshot),
            None => Err(io::Error::other("cannot retain the installed snapshot")),
        }
    }

    /// Design 10.5. Apply stands still meanwhile. Whatever is wrong with the files is found before
    /// anything of the old state is touched.
    pub(super) fn install(
        self: &Arc<Self>,
        incoming: IncomingSnapshot,
        expected: Position,
        threads: &Mutex<Option<StateThreads>>,
    ) -> io::Result<LoadedState> {
        let staged = incoming.into_staged()?;
        if staged.position() != expected {
            return Err(codec::invalid_data(format!(
                "the snapshot is at entry {}, expected {expected}",
                staged.position()
            )));
        }
        let old = self.generation();
        let current = CurrentFile {
            generation: old.number() + 1,
            installed_index: Some(expected.index),
        };
        let path = current.generation_path(&self.state_dir);
        data_dir::remove_dir_if_exists(&path)?;
        staged.link_into(&path)?;
        data_dir::sync_dir(&self.state_dir)?;
        let generation = Arc::new(Generation::open(&path, current.generation, &self.options)?);
        let loaded = generation.load()?;
        self.raise_format(&loaded.machine)?;
        let dirty = DirtySet::new(
            loaded.applied,
            loaded.membership.clone(),
            generation.persisted_ids()?,
        );

        self.switch_generation(staged, &current, generation, dirty, threads)
            .map_err(|error| {
                self.failure
                    .stop(format_args!("cannot install the snapshot: {error}"))
            })?;
        if !self.state_dir.parent().is_some_and(Quarantine::exists) {
            old.retire();
        }
        Ok(loaded)
    }

    /// Puts `generation` in the state's place, and `complete`, of which it was made, on the snapshots.
    /// An error leaves neither the old state nor the new one.
    fn switch_generation(
        self: &Arc<Self>,
        staged: StagedSnapshot,
        current: &CurrentFile,
        generation: Arc<Generation>,
        dirty: DirtySet,
        threads: &Mutex<Option<StateThreads>>,
    ) -> io::Result<()> {
        let index = staged.position().index;
        let mut threads = threads.lock();
        {
            let mut queue = self.queue.lock();
            queue.install_count += 1;
            queue.installing = true;
            self.begin_replacement();
            queue.windows.clear();
            self.queue_changed.notify_all();
        }
        // A snapshot of the old state that is being made is thrown away by its maker.
        let _build_guard = self.snapshots.lock_builds();
        // Waits for a window that is being written, then nobody writes the old state any more.
        threads.take();
        current.write(&self.state_dir)?;
        *self.generation.write() = generation.clone();
        *self.dirty.lock() = dirty;
        {
            let mut queue = self.queue.lock();
            *queue = WindowQueue {
                written_index: Some(index),
                durable_index: Some(index),
                install_count: queue.install_count,
                installing: true,
                ..WindowQueue::default()
            };
        }
        self.watermarks.raise_durable(index);
        self.metrics.written_index.set(as_gauge(index));
        self.metrics.durable_index.set(as_gauge(index));
        *threads = Some(StateThreads::start(self, &generation)?);
        self.snapshots.make_current(staged)?;
        self.metrics.snapshot_index.set(as_gauge(index));
        self.queue.lock().installing = false;
        self.wake();
        Ok(())
    }
}

/// Gauges are signed.
pub(super) fn as_gauge(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
