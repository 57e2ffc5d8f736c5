//! Maps Unix signals to the actions of a node.

use tokio::signal::unix::{Signal, SignalKind, signal};
use trellis_cli::interrupt::{listen_for_hang_up, receive};

use crate::exit::{Exit, Failure};

/// The action that a signal requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignalAction {
    /// SIGTERM, SIGINT or SIGHUP. The first one starts a graceful shutdown, and the second stops
    /// the node immediately.
    Stop,
    /// SIGUSR1, which starts beanstalkd's drain mode: the node refuses new jobs of its own clients.
    RefusePuts,
}

/// The signal streams of a node's process.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// `None` under `nohup`.
    hang_up: Option<Signal>,
    stops_on_hang_up: bool,
    refuse_puts: Signal,
    /// SIGUSR2 and SIGALRM, which would terminate the process if they had no handler.
    _ignored: [Signal; 2],
}

impl Signals {
    /// Installs the signal handlers. A signal that arrives from now on is kept until [`Self::next`]
    /// is called.
    pub(crate) fn new() -> Result<Self, Failure> {
        let to_failure = |error: std::io::Error| Failure::new(Exit::System, error.to_string());
        let listen = |kind| signal(kind).map_err(to_failure);
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hang_up: listen_for_hang_up().map_err(to_failure)?,
            stops_on_hang_up: true,
            refuse_puts: listen(SignalKind::user_defined1())?,
            _ignored: [
                listen(SignalKind::user_defined2())?,
                listen(SignalKind::alarm())?,
            ],
        })
    }

    pub(crate) fn ignoring_hang_up(self) -> Self {
        Self {
            stops_on_hang_up: false,
            ..self
        }
    }

    /// Waits for the next signal that is not ignored.
    pub(crate) async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.terminate.recv() => SignalAction::Stop,
            _ = self.interrupt.recv() => SignalAction::Stop,
            () = receive(self.hang_up.as_mut()), if self.stops_on_hang_up => SignalAction::Stop,
            _ = self.refuse_puts.recv() => SignalAction::RefusePuts,
        }
    }
}

/// Waits for [`SignalAction::Stop`].
pub(crate) async fn wait_for_stop_signal(signals: &mut Signals) {
    while signals.next().await != SignalAction::Stop {}
}
