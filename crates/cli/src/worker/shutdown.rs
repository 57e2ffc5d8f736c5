//! Signal handling of the worker.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use crate::{exit::Failure, interrupt::on_stop_signals};

/// How much later than its command the worker may handle a signal that both were sent.
const SIGNAL_DELAY_MAX: Duration = Duration::from_millis(500);

/// The stage of a shutdown.
#[derive(Debug, Default)]
pub(super) struct Shutdown {
    /// Set by the first signal, or by a thread that fails. No new commands are started.
    draining: AtomicBool,
    /// Set by the second SIGINT or SIGTERM. Running commands are killed.
    aborting: AtomicBool,
}

impl Shutdown {
    pub(super) fn listen(self: &Arc<Self>) -> Result<(), Failure> {
        let draining = self.clone();
        let aborting = self.clone();
        on_stop_signals(
            move || draining.drain(),
            move || aborting.aborting.store(true, Ordering::Relaxed),
        )
    }

    pub(super) fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    /// Returns whether the shutdown has begun, or begins within a moment. systemd signals all
    /// processes of a service, one after the other.
    pub(super) fn begins_soon(&self) -> bool {
        if !self.is_draining() {
            thread::sleep(SIGNAL_DELAY_MAX);
        }
        self.is_draining()
    }

    pub(super) fn is_aborting(&self) -> bool {
        self.aborting.load(Ordering::Relaxed)
    }
}
