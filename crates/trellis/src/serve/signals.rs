use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::{Exit, Failure};

/// What a person or a supervisor tells the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignalAction {
    /// SIGTERM, SIGINT, SIGHUP (a closed terminal): stop. The first time in good order, the second time at once.
    Stop,
    /// SIGUSR1: take no puts any more (beanstalkd's drain mode).
    RefusePuts,
}

/// The signals that a node listens to.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hang_up: Signal,
    refuse_puts: Signal,
    /// SIGUSR2, SIGALRM: without a listener they would end the process at once.
    _ignored: [Signal; 2],
}

impl Signals {
    /// Listens from now on; none that comes later is lost.
    pub(crate) fn new() -> Result<Self, Failure> {
        let listen =
            |kind| signal(kind).map_err(|error| Failure::new(Exit::System, error.to_string()));
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hang_up: listen(SignalKind::hangup())?,
            refuse_puts: listen(SignalKind::user_defined1())?,
            _ignored: [
                listen(SignalKind::user_defined2())?,
                listen(SignalKind::alarm())?,
            ],
        })
    }

    /// The next one.
    pub(crate) async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.terminate.recv() => SignalAction::Stop,
            _ = self.interrupt.recv() => SignalAction::Stop,
            _ = self.hang_up.recv() => SignalAction::Stop,
            _ = self.refuse_puts.recv() => SignalAction::RefusePuts,
        }
    }
}
