//! Counts the replies that still need a body from RocksDB (design 10.6).

use std::collections::HashMap;

use parking_lot::Mutex;
use trellis_types::JobId;

/// A body up to this size is pinned in memory if it is there, which is cheaper than postponing its
/// deletion from RocksDB.
pub(super) const MEMORY_PIN_BYTES_MAX: usize = 4 * 1024;

/// The number of `DiskPin`s for each job. A body is not deleted from RocksDB while it has any.
#[derive(Default)]
pub(super) struct PinCounts(Mutex<HashMap<JobId, u32>>);

impl PinCounts {
    pub(super) fn add(&self, job: JobId) {
        *self.0.lock().entry(job).or_default() += 1;
    }

    pub(super) fn remove(&self, job: JobId) {
        let mut counts = self.0.lock();
        if let Some(count) = counts.get_mut(&job) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&job);
            }
        }
    }

    pub(super) fn is_pinned(&self, job: JobId) -> bool {
        self.0.lock().contains_key(&job)
    }
}
