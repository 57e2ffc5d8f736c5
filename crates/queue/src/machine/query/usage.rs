//! Estimates the memory and disk space that the jobs of a tube take.

use trellis_types::limits::JOB_MEMORY_BYTES;

use crate::{
    TubeId, TubeUsage,
    machine::{
        Machine,
        state::sizes::{FAILURE_BYTES, message_bytes, message_group_bytes},
    },
};

impl Machine {
    /// Returns the IDs of the tubes from `start` on, in ascending order.
    pub fn tube_ids_from(&self, start: TubeId) -> impl Iterator<Item = TubeId> {
        self.tubes.starting_at(start).map(|(id, _)| id)
    }

    /// Returns the size of a tube's jobs in constant time, or `None` if the tube does not exist.
    pub fn tube_usage(&self, id: TubeId) -> Option<TubeUsage<'_>> {
        let tube = self.tubes.get(id)?;
        let jobs = tube.job_count();
        let mut memory_bytes = jobs.saturating_mul(JOB_MEMORY_BYTES);
        if let Some(queue) = &tube.managed {
            let failure_reserves = match queue.counters.converted_before {
                0 => jobs,
                _ => queue.unused_failure_reserves,
            };
            let keys = u64::try_from(queue.message_group_ids.len()).unwrap_or(u64::MAX);
            memory_bytes = memory_bytes
                .saturating_add(failure_reserves.saturating_mul(FAILURE_BYTES))
                .saturating_add(keys.saturating_mul(message_group_bytes("")));
        }
        Some(TubeUsage {
            name: &tube.name,
            jobs,
            memory_bytes,
            body_bytes: tube.bytes,
        })
    }

    /// Returns the most memory that a new job without a key or labels can take in any tube.
    pub fn new_job_memory_bytes(&self) -> u64 {
        match self.queue_count() {
            0 => JOB_MEMORY_BYTES,
            _ => message_bytes(),
        }
    }

    /// See [`Setting::JobBytesMax`](crate::Setting::JobBytesMax).
    pub fn job_bytes_max(&self) -> u64 {
        self.meta.job_bytes_max
    }
}
