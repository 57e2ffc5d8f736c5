//! The memory limit below level 3, which counts items instead of bytes.

use crate::machine::Machine;

impl Machine {
    /// Returns whether the job limit has room for state that counts as `items` jobs.
    pub(crate) fn has_room_for_items(&self, items: u64) -> bool {
        let used = self
            .jobs
            .len()
            .saturating_add(self.counts.extra_job_equivalents);
        used.saturating_add(items) < self.meta.jobs_max
    }
}
