//! Signal handling of the worker.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use tokio::signal::unix::{SignalKind, signal};

use crate::{
    exit::{Exit, Failure},
    interrupt::{listen_for_hang_up, receive},
};

/// The stage of a shutdown.
#[derive(Debug, Default)]
pub(super) struct Shutdown {
    /// Set by the first signal, or by a thread that fails. No new commands are started.
    draining: AtomicBool,
    /// Set by the second signal. Running commands are killed.
    aborting: AtomicBool,
}

impl Shutdown {
    pub(super) fn listen(self: &Arc<Self>) -> Result<(), Failure> {
        let failed = |error: std::io::Error| Failure::new(Exit::System, error.to_string());
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failed)?;
        let shutdown = self.clone();
        let (mut terminate, mut interrupt, mut hang_up) = {
            let _context = runtime.enter();
            let listen = |kind| signal(kind).map_err(failed);
            let hang_up = listen_for_hang_up().map_err(failed)?;
            let terminate = listen(SignalKind::terminate())?;
            (terminate, listen(SignalKind::interrupt())?, hang_up)
        };
        thread::spawn(move || {
            runtime.block_on(async {
                for flag in [&shutdown.draining, &shutdown.aborting] {
                    tokio::select! {
                        _ = terminate.recv() => {}
                        _ = interrupt.recv() => {}
                        () = receive(hang_up.as_mut()) => {}
                    }
                    flag.store(true, Ordering::Relaxed);
                }
            });
        });
        Ok(())
    }

    pub(super) fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    pub(super) fn is_aborting(&self) -> bool {
        self.aborting.load(Ordering::Relaxed)
    }
}
