//! The queue that passes reads from the session table to the read task.

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::session::PendingRead;

/// How many reads may query the other members at a time. Each query takes more than 10 KiB, so
/// thousands of clients that send `stats-tube` would otherwise exhaust a small node's memory.
const MEMBER_QUERIES_MAX: usize = 256;

/// The reads that wait for the next read index request.
pub(crate) struct ReadQueue {
    pub(crate) pending: Mutex<Vec<PendingRead>>,
    pub(crate) wakeup: Notify,
    /// A read holds a permit while it queries the other members.
    pub(crate) member_queries: Semaphore,
}

impl Default for ReadQueue {
    fn default() -> Self {
        Self {
            pending: Mutex::default(),
            wakeup: Notify::new(),
            member_queries: Semaphore::new(MEMBER_QUERIES_MAX),
        }
    }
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
