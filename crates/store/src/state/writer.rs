use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

use trellis_types::seeded::{Bug, planted};

use super::context::StateContext;
use super::generation::Generation;

/// How far those who write behind apply stand back behind those who answer clients; apply waits for
/// them only when two windows are full.
const WRITER_NICE: i32 = 5;

/// The two threads of one generation: one writes closed windows, the other makes them durable.
/// Two, so that a flush of half a second does not hold up the windows.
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
        ] {
            let thread_context = ThreadContext {
                context: context.clone(),
                generation: generation.clone(),
                stop: started.stop.clone(),
            };
            let thread = std::thread::Builder::new()
                .name(name.into())
                .spawn(move || {
                    // Where it may not be lowered the work is done all the same.
                    let _ = rustix::process::nice(WRITER_NICE);
                    run(&thread_context);
                })?;
            started.threads.push(thread);
        }
        Ok(started)
    }
}

/// What is being written is finished; what waits is not begun.
impl Drop for StateThreads {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        self.context.watermarks.wake();
        self.context.wake();
        for thread in self.threads.drain(..) {
            // A panic there was reported by the panic itself.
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
        // Design 10.2: a state ahead of its own log could not be caught up with after a power cut.
        let wait_for_log = || {
            let watermarks = &context.watermarks;
            watermarks.wait_synced(window.applied.index, || thread.should_stop())
        };
        if !planted(Bug::StateAheadOfLog) && !wait_for_log() {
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
        context.on_window_written(&window);
    }
}

fn flush_on_request(thread: &ThreadContext) {
    while thread
        .context
        .wait_for_flush_request(|| thread.should_stop())
    {
        // The failure is known to everybody who waits.
        if thread.context.flush(&thread.generation).is_err() {
            return;
        }
    }
}
