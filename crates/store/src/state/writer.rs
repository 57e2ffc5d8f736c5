//! The background threads of a generation.
//!
//! The *writer* takes closed windows in order, waits until the log is synced up to each, and writes
//! it to RocksDB's memtables. The *flusher* makes the written windows durable on request. They are
//! separate so that a flush, which can take half a second, does not delay the windows. The *copier*
//! completes [deferred copies](super::deferred_copies). An error in any of them stops the store.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::context::StateContext;
use super::generation::Generation;

/// The nice value of the store's background threads, so that they yield the CPU to the threads that
/// serve clients. `apply` waits for them only when all buffers for unwritten changes are full.
const WRITER_NICE: i32 = 5;

/// The longest pause between two steps of copying job bodies into history. It is always used while
/// the store has a write backlog.
const COPIER_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Owns the background threads of one state database.
pub(super) struct StateThreads {
    context: Arc<StateContext>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl StateThreads {
    pub(super) fn start(
        context: &Arc<StateContext>,
        generation: &Arc<Generation>,
    ) -> io::Result<Self> {
        let mut started = Self {
            context: context.clone(),
            stop: Arc::default(),
            threads: Vec::new(),
        };
        for (name, run) in [
            ("state-writer", write_windows as fn(&ThreadContext)),
            ("state-flusher", flush_on_request),
            ("state-copier", copy_bodies),
        ] {
            let thread_context = ThreadContext {
                context: context.clone(),
                generation: generation.clone(),
                stop: started.stop.clone(),
            };
            let thread = std::thread::Builder::new()
                .name(name.into())
                .spawn(move || {
                    // If the priority cannot be lowered, the thread runs anyway.
                    let _ = rustix::process::nice(WRITER_NICE);
                    run(&thread_context);
                })?;
            started.threads.push(thread);
        }
        Ok(started)
    }
}

/// Waits for a write or flush in progress. Windows that are still queued are not written.
impl Drop for StateThreads {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        self.context.watermarks.wake();
        self.context.wake();
        for thread in self.threads.drain(..) {
            // If the thread panicked, the panic hook has already reported it.
            let _ = thread.join();
        }
    }
}

struct ThreadContext {
    context: Arc<StateContext>,
    generation: Arc<Generation>,
    stop: Arc<AtomicBool>,
}

impl ThreadContext {
    fn should_stop(&self) -> bool {
        self.stop.load(Ordering::SeqCst) || self.context.failure.has_failed()
    }
}

fn write_windows(thread: &ThreadContext) {
    let context = &thread.context;
    while let Some(window) = context.next_window(|| thread.should_stop()) {
        // Wait for the log first. Otherwise a power failure could leave the state ahead of its own
        // log (design 10.2).
        if !context
            .watermarks
            .wait_synced(window.applied.index, || thread.should_stop())
        {
            return;
        }
        let started_at = Instant::now();
        let result = thread
            .generation
            .write(&window)
            .and_then(|()| thread.generation.check_health());
        if let Err(error) = result {
            context
                .failure
                .stop_on_error("cannot write the state", &error);
            return;
        }
        context
            .metrics
            .window_seconds
            .observe(started_at.elapsed().as_secs_f64());
        context.on_bodies_copied(thread.generation.copied_bytes.swap(0, Ordering::Relaxed));
        context.on_window_written(&window);
    }
}

fn flush_on_request(thread: &ThreadContext) {
    while thread
        .context
        .wait_for_flush_request(|| thread.should_stop())
    {
        // `flush` has already stopped the store, which wakes all waiters.
        if thread.context.flush(&thread.generation).is_err() {
            return;
        }
    }
}

fn copy_bodies(thread: &ThreadContext) {
    let (context, generation) = (&thread.context, &thread.generation);
    while context.wait_for_deferred_copies(generation, || thread.should_stop()) {
        let started_at = Instant::now();
        match generation.copies.copy_some(&generation.db) {
            Ok(bytes) => context.on_bodies_copied(bytes as u64),
            Err(error) => {
                context
                    .failure
                    .stop_on_error("cannot copy bodies into history", &error);
                return;
            }
        }
        // Leave at least half of the disk's time to clients.
        std::thread::sleep(if context.has_backlog() {
            COPIER_PAUSE_MAX
        } else {
            started_at.elapsed().min(COPIER_PAUSE_MAX)
        });
    }
}
