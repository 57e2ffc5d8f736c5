//! The state that `apply`, the background threads and readers share, and the operations that
//! coordinate them: queueing windows, flushing, and building snapshots.
//!
//! A snapshot build waits until its window is written, flushes, and takes a checkpoint, while
//! `apply` continues.
//!
//! Lock order: the snapshot build lock, `dirty`, then `queue`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};
use tokio::sync::Notify;
use trellis_consensus::{Position, Snapshot};
use trellis_queue::{Change, Machine};
use trellis_types::JobId;

use super::body_cache::BodyCache;
use super::dirty_set::DirtySet;
use super::generation::Generation;
use super::pin_counts::PinCounts;
use super::window::WriteWindow;
use super::window_queue::WindowQueue;
use crate::data_dir::FormatFile;
use crate::failure::FailureLatch;
use crate::metrics::StateMetrics;
use crate::options::StateOptions;
use crate::snapshot::SnapshotDir;
use crate::watermarks::Watermarks;

/// The state that the store, its threads and the pinned bodies share.
pub(super) struct StateContext {
    /// The directory that contains the generations and `CURRENT`.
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
    /// Notified when a window is queued or written, when a flush starts, when an install starts or
    /// ends, and when the threads should stop.
    pub(super) queue_changed: Condvar,
    /// Wakes `apply`, which waits asynchronously, when the writer has made space for another
    /// window.
    pub(super) capacity_available: Notify,
    pub(super) generation: RwLock<Arc<Generation>>,
    pub(super) snapshots: SnapshotDir,
    /// Increases when an install starts to replace the state, and again when the first entry after
    /// it is recorded. In between it is odd: consensus replaces the state machine only after the
    /// install, so readers may still see the old one.
    pub(super) install_phase: AtomicU64,
}

/// Whether, at this [`StateContext::install_phase`], the state machine and the generation may
/// belong to different states.
pub(super) fn is_replacing(phase: u64) -> bool {
    phase % 2 == 1
}

impl StateContext {
    pub(super) fn generation(&self) -> Arc<Generation> {
        self.generation.read().clone()
    }

    /// Raises the directory's format to match the feature level of `machine`. Call this before
    /// storing any of its rows, so that an older binary does not open data that it would misread.
    pub(super) fn raise_format(&self, machine: &Machine) -> io::Result<()> {
        let raised = self.format.raise_for_level(machine.feature_level());
        raised.map_err(|error| self.failure.stop_on_error("cannot upgrade FORMAT", &error))
    }

    /// Makes the install phase even, because the state machine that records entries now belongs to
    /// the current generation.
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

    /// Whether writes to RocksDB must wait for the flusher.
    fn memtables_are_full(&self, queue: &WindowQueue) -> bool {
        queue.flush_requested && queue.unflushed_bytes >= self.options.unflushed_bytes_max
    }

    /// Blocks until a window can be written and returns the oldest, or returns `None` once
    /// `should_stop` is true. The window stays in the queue while it is written, so that readers
    /// still find its bodies.
    pub(super) fn next_window(&self, should_stop: impl Fn() -> bool) -> Option<Arc<WriteWindow>> {
        let mut queue = self.queue.lock();
        loop {
            if should_stop() {
                return None;
            }
            if let Some((_, window)) = queue.windows.front()
                && !self.memtables_are_full(&queue)
            {
                return Some(window.clone());
            }
            self.queue_changed.wait(&mut queue);
        }
    }

    /// Caches the bodies of the oldest window, removes it from the queue, and requests a flush if
    /// one is due.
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

    /// Blocks until a flush is requested. Returns false once `should_stop` is true.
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
            self.queue_changed.notify_all();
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

    /// Records that a restart will find the state up to `index`, which allows the log to be purged
    /// up to there.
    fn raise_durable(&self, index: u64) {
        let mut queue = self.queue.lock();
        if queue.durable_index < Some(index) {
            queue.durable_index = Some(index);
            self.watermarks.raise_durable(index);
            self.metrics.durable_index.set(as_gauge(index));
        }
    }

    /// Returns the body of `job` if it is in the open window or a queued one. A body moves from the
    /// open window to the queue and then to RocksDB, so searching in that order cannot miss it.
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

    /// Closes the open window and queues it for the writer.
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

    /// Closes the open window if any entry was applied since the last one, even if the queue is
    /// full. Returns the applied position and the install count, for [`Self::wait_written`].
    ///
    /// `machine` must be at that position, and the replies to the last entry must already have
    /// pinned their bodies.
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

    /// Whether the open window is large or old enough to be closed, and the queue has space for it.
    pub(super) fn should_close_window(&self, dirty: &DirtySet, now: Instant) -> bool {
        let Some(since) = dirty.dirty_since() else {
            return false;
        };
        let is_due = dirty.bytes() >= self.options.window_bytes
            || now.duration_since(since) >= self.options.window_duration;
        // While the queue is full, the open window keeps growing. `apply` blocks only when that
        // window reaches its size limit.
        is_due && self.queue.lock().windows.len() < self.options.queued_windows_max
    }

    pub(super) fn has_capacity(&self) -> bool {
        let bytes = self.dirty.lock().bytes();
        bytes < self.options.window_bytes
            || self.queue.lock().windows.len() < self.options.queued_windows_max
    }

    /// Whether state changes arrive faster than they are stored: a flush request is waiting, or
    /// more than one window (batch of changes) is unwritten. The open window counts once it is a
    /// quarter full.
    pub(super) fn has_backlog(&self) -> bool {
        let is_filling = self.dirty.lock().bytes() >= self.options.window_bytes / 4;
        let queue = self.queue.lock();
        queue.flush_requested || queue.windows.len() + usize::from(is_filling) > 1
    }

    /// Blocks until `generation` has job bodies to copy into history records. Returns false once
    /// `should_stop` returns true.
    pub(super) fn wait_for_deferred_copies(
        &self,
        generation: &Generation,
        should_stop: impl Fn() -> bool,
    ) -> bool {
        let mut queue = self.queue.lock();
        let is_idle = |queue: &mut WindowQueue| {
            !should_stop() && (!generation.copies.is_pending() || self.memtables_are_full(queue))
        };
        self.queue_changed.wait_while(&mut queue, is_idle);
        !should_stop()
    }

    /// Counts `bytes` that were copied into history as unflushed, and requests a flush if one is
    /// due.
    pub(super) fn on_bodies_copied(&self, bytes: u64) {
        self.metrics.bytes.inc_by(bytes);
        let mut queue = self.queue.lock();
        queue.unflushed_bytes += bytes;
        if queue.unflushed_bytes >= self.options.flush_bytes {
            queue.flush_requested = true;
            self.queue_changed.notify_all();
        }
    }

    /// Blocks until the windows up to `index` are written. Returns false if a snapshot was
    /// installed since `install_count` was read.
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

    /// Builds a snapshot that includes at least `min_position`, and blocks until it is done. If an
    /// install intervenes, this returns the installed snapshot instead.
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
        // An install that starts after this check waits for the build lock, and then replaces this
        // snapshot.
        if self.queue.lock().install_count != install_count {
            drop((staged, build_guard));
            return self.wait_for_installed_snapshot();
        }
        let snapshot = self.snapshots.make_current(staged).map_err(|error| {
            self.failure
                .stop_on_error("cannot store the snapshot", &error)
        })?;
        // The checkpoint flushed the state again, including the windows that were written since the
        // flush above.
        self.raise_durable(snapshot.position().index);
        self.metrics.snapshots.inc();
        self.metrics
            .snapshot_index
            .set(as_gauge(snapshot.position().index));
        Ok(snapshot)
    }

    /// Replaces the current snapshot, if there is one, with one of the same or a later position.
    /// This releases the obsolete files that the old snapshot linked.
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

    /// Waits for the install that superseded a snapshot build, and returns the current snapshot.
    /// The install needs [`SnapshotDir::lock_builds`], so the caller must have released it.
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
}

pub(super) fn as_gauge(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
