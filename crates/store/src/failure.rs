//! Stops the store permanently at its first disk failure (P9).
//!
//! A failed write is never retried. After a failed `fsync` the kernel may have dropped the dirty
//! pages, and would report success the next time (fault 27). If the failure is damaged data, the
//! data directory is also quarantined, so that a restart does not use it again.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::scrub_file::ScrubFile;
use crate::{FailStop, Quarantine, StoreOptions};

/// Records the first failure of a store, after which the log and the state accept no more writes.
/// Clones share the same state.
#[derive(Clone)]
pub(crate) struct FailureLatch {
    fail_stop: FailStop,
    on_damage: FailStop,
    /// The directory in which a quarantine file is written. Without one, no file is written.
    data_dir: Option<PathBuf>,
    /// Records damage that has affected no operation yet, and so does not stop the store.
    pub(crate) scrub_file: Arc<ScrubFile>,
    reason: Arc<OnceLock<String>>,
    wakers: Arc<Mutex<Vec<Waker>>>,
}

/// Wakes threads and tasks that wait for a write, so that they notice the failure.
type Waker = Box<dyn Fn() + Send + Sync>;

impl FailureLatch {
    pub(crate) fn new(options: &StoreOptions, data_dir: Option<PathBuf>) -> Self {
        Self {
            fail_stop: options.fail_stop.clone(),
            on_damage: options.on_damage.clone(),
            scrub_file: Arc::new(ScrubFile::open(data_dir.as_deref())),
            data_dir,
            reason: Arc::default(),
            wakers: Arc::default(),
        }
    }

    /// Registers `wake` to be called at the first failure. To avoid a reference cycle, it must hold
    /// only weak references to the owners of this latch.
    pub(crate) fn on_stop(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.wakers.lock().push(Box::new(wake));
    }

    /// Stops the store, and returns an error for the caller to propagate. Only the first failure
    /// calls the hook.
    ///
    /// The wakers lock the state's window queue and the watermarks, so the caller must hold
    /// neither.
    pub(crate) fn stop(&self, reason: impl fmt::Display) -> io::Error {
        self.trigger(reason.to_string(), &self.fail_stop, || {})
    }

    /// Stops the store because of `error`. `InvalidData` counts as damage and also quarantines the
    /// directory.
    pub(crate) fn stop_on_error(&self, context: impl fmt::Display, error: &io::Error) -> io::Error {
        let reason = format!("{context}: {error}");
        match error.kind() {
            io::ErrorKind::StorageFull => self.stop(format_args!(
                "the disk is full; free some space and restart this node ({reason})"
            )),
            io::ErrorKind::InvalidData => self.stop_on_damage(reason),
            _ => self.stop(reason),
        }
    }

    /// Stops the store because its files are damaged, and quarantines the directory.
    pub(crate) fn stop_on_damage(&self, reason: impl fmt::Display) -> io::Error {
        self.quarantine(&Quarantine::damaged(reason.to_string()))
    }

    /// Stops the store, and writes `quarantine` to its directory if this is the first failure.
    pub(crate) fn quarantine(&self, quarantine: &Quarantine) -> io::Error {
        let error_after_stop = self.trigger(quarantine.advice(), &self.on_damage, || {
            let written = self
                .data_dir
                .as_deref()
                .map(|data_dir| quarantine.write(data_dir));
            if let Some(Err(error)) = written {
                // The next start is likely to detect the problem again, or to fail on the same
                // disk.
                tracing::error!(%error, "cannot record the quarantine");
            }
        });
        io::Error::new(io::ErrorKind::InvalidData, error_after_stop)
    }

    fn trigger(&self, reason: String, hook: &FailStop, before_hook: impl FnOnce()) -> io::Error {
        if self.reason.set(reason.clone()).is_ok() {
            before_hook();
            hook(&reason);
            for wake in self.wakers.lock().iter() {
                wake();
            }
        }
        io::Error::other(reason)
    }

    /// Returns the reason as an error if the store has stopped.
    pub(crate) fn check(&self) -> io::Result<()> {
        match self.reason.get() {
            None => Ok(()),
            Some(reason) => Err(io::Error::other(reason.clone())),
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.reason.get().is_some()
    }
}
