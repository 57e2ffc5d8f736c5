//! Runs blocking or long work without stalling the other tasks of the async runtime.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
};

use tokio::runtime::{Handle, RuntimeFlavor};

/// Set by [`run_blocking_inline`].
static RUN_INLINE: AtomicBool = AtomicBool::new(false);

/// Makes this module run all work on the calling thread, for the rest of the process's life.
///
/// The simulation uses this: its disk never blocks, and its order of events must not depend on
/// thread scheduling.
pub fn run_blocking_inline() {
    RUN_INLINE.store(true, Ordering::Relaxed);
}

/// Runs `work` on the current thread. On a multi-threaded runtime, the thread's other tasks first
/// move to another thread.
pub(crate) fn run_long_work<T>(work: impl FnOnce() -> T) -> T {
    let is_multi_thread = Handle::try_current()
        .is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread);
    if is_multi_thread && !RUN_INLINE.load(Ordering::Relaxed) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Runs `work` on tokio's pool of blocking threads, unless [`run_blocking_inline`] was called. A
/// panic on the pool is returned as an error.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if RUN_INLINE.load(Ordering::Relaxed) {
        return work();
    }
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        // Cancellation means that the runtime is shutting down, which also drops this task. An
        // error could be mistaken for a disk failure.
        Err(error) if error.is_cancelled() => std::future::pending().await,
        Err(error) => Err(io::Error::other(error)),
    }
}
