//! Replaces the stored state with a snapshot from the leader.
//!
//! An install first creates and loads the new generation, so a bad snapshot leaves the old state
//! intact. It then increments the *install count*, discards the unwritten windows, stops the old
//! threads, and replaces `CURRENT` (design 10.5). A build, backup or history read that was waiting
//! for an old window notices the new install count and stops waiting.
//!
//! Lock order: the mutex of the threads, the snapshot build lock, `dirty`, then `queue`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use trellis_consensus::{LoadedState, Position};

use super::context::{StateContext, as_gauge, is_replacing};
use super::current_file::CurrentFile;
use super::dirty_set::DirtySet;
use super::generation::Generation;
use super::window_queue::WindowQueue;
use super::writer::StateThreads;
use crate::Quarantine;
use crate::codec;
use crate::data_dir;
use crate::snapshot::{IncomingSnapshot, StagedSnapshot};

impl StateContext {
    /// Replaces the state with a received snapshot, and returns the new state machine
    /// (design 10.5). `apply` does not run meanwhile. The new generation is opened and loaded
    /// before the old one is touched.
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

    /// Makes `generation` the current state, and `staged`, from which it was created, the current
    /// snapshot. After an error neither state is usable, so the caller must stop the store.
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
        // A build of the old state that is still running sees the new install count and discards
        // its result.
        let _build_guard = self.snapshots.lock_builds();
        // Dropping the threads waits for a write or flush in progress. After that, nothing writes
        // to the old generation.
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

    /// Advances the install phase to a new odd value, before the old windows are discarded.
    fn begin_replacement(&self) {
        let phase = self.install_phase.load(Ordering::SeqCst);
        let step = if is_replacing(phase) { 2 } else { 1 };
        self.install_phase.store(phase + step, Ordering::SeqCst);
    }
}
