//! The channel on which openraft returns the result of a proposal.

use openraft::OptionalSend;
use tokio::sync::oneshot;

use super::TypeConfig;

/// Delivers the result of a proposal to its caller. If it is dropped without a result, the proposal's outcome is
/// unknown.
pub struct Responder<T>(oneshot::Sender<T>);

impl<T> Responder<T> {
    pub(crate) fn channel() -> (Self, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (Self(sender), receiver)
    }
}

impl<T: OptionalSend + 'static> openraft::raft::responder::Responder<TypeConfig, T>
    for Responder<T>
{
    fn on_complete(self, result: T) {
        // The caller may have stopped waiting.
        let _ = self.0.send(result);
    }
}
