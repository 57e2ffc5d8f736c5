//! The queue that passes reads from the session table to the read task.

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::session::PendingRead;

/// The reads that wait for the next read index request.
#[derive(Default)]
pub(crate) struct ReadQueue {
    pub(crate) pending: Mutex<Vec<PendingRead>>,
    pub(crate) wakeup: Notify,
}

impl ReadQueue {
    pub(crate) fn push(&self, reads: Vec<PendingRead>) {
        self.pending.lock().extend(reads);
        self.wakeup.notify_one();
    }

    pub(crate) fn take(&self) -> Vec<PendingRead> {
        std::mem::take(&mut *self.pending.lock())
    }
}
