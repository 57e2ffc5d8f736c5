//! Accounts for *failure memory*: the memory needed to record that a message has failed (ADR 0018).
//!
//! A message normally reserves this memory on arrival, because a failure that could not be stored
//! would not count against the retry limit. Some jobs *defer* the reservation until they first get
//! attributes: those that were in a tube when it became a queue, and those in a queue with no retry
//! limit and no retry delay.

use trellis_types::JobId;

use super::memory::MemoryPurpose;
use crate::{
    Feature, Key, TubeId,
    machine::{
        Machine,
        state::{
            reduce,
            sizes::{self, FAILURE_BYTES},
        },
    },
};

impl Machine {
    /// Reserves the memory for recording a failure of a new job, unless the job's queue allows
    /// reserving it later, on first use.
    pub(crate) fn reserve_failure_memory(&mut self, job: JobId, tube: TubeId) {
        let may_defer = self.has(Feature::DeferredFailureMemory);
        let Some(managed) = self.managed(tube) else {
            return;
        };
        let policy = &managed.config.policy;
        let has_annotations = !managed.config.annotations.is_empty();
        if may_defer
            && sizes::defers_failure_memory(policy.max_retries, policy.retry_delay, has_annotations)
        {
            self.defer_failure_memory_up_to(job, tube);
        } else if !self.attributes.contains_key(&job)
            && let Some(managed) = self.managed_mut(tube)
        {
            managed.unused_failure_reserves = managed.unused_failure_reserves.saturating_add(1);
        }
        self.account_memory(0, self.failure_bytes_of(job, tube));
    }

    /// Makes `job` and all earlier jobs of the queue reserve the memory for recording a failure
    /// only when they need it. Frees what those jobs have already reserved but not used.
    fn defer_failure_memory_up_to(&mut self, job: JobId, tube: TubeId) {
        self.mark_dirty(Key::Counters(tube));
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.converted_before = job.0.saturating_add(1);
            let unused = std::mem::take(&mut managed.unused_failure_reserves);
            self.account_memory(unused.saturating_mul(FAILURE_BYTES), 0);
        }
    }

    /// Frees the memory that a job leaving `tube` has reserved for recording a failure. Call this
    /// before the job's attributes change, because the amount depends on whether it has any.
    pub(crate) fn release_failure_memory(&mut self, job: JobId, tube: TubeId) {
        let bytes = self.failure_bytes_of(job, tube);
        self.account_memory(bytes, 0);
        let was_unused = bytes > 0 && !self.attributes.contains_key(&job);
        if was_unused && let Some(managed) = self.managed_mut(tube) {
            reduce(&mut managed.unused_failure_reserves, 1);
        }
    }

    /// Marks the memory for recording a failure of `job` as used, and reserves it now if the job
    /// has not done so yet. Call this just before the job is first added to `self.attributes`.
    pub(super) fn use_failure_memory(&mut self, job: JobId) {
        if let Some(tube) = self.queue_of(job) {
            self.release_failure_memory(job, tube);
            self.account_memory(0, FAILURE_BYTES);
        }
    }

    pub(super) fn recount_failure_reserves(&mut self) {
        for job in self.jobs.iter() {
            let tube = self.tubes.get_mut(job.tube);
            if let Some(managed) = tube.and_then(|tube| tube.managed.as_deref_mut())
                && job.id.0 >= managed.counters.converted_before
                && !self.attributes.contains_key(&job.id)
            {
                managed.unused_failure_reserves = managed.unused_failure_reserves.saturating_add(1);
            }
        }
    }

    /// Returns the memory that a job in this tube reserves for a failure, in addition to
    /// that of a plain job.
    pub(crate) fn failure_bytes_in(&self, tube: TubeId) -> u64 {
        self.managed(tube).map_or(0, |_| FAILURE_BYTES)
    }

    /// Like [`Self::failure_bytes_in`], for a job that exists.
    pub(crate) fn failure_bytes_of(&self, job: JobId, tube: TubeId) -> u64 {
        if self.defers_failure_memory(job, tube) {
            0
        } else {
            self.failure_bytes_in(tube)
        }
    }

    /// See [`Counters::converted_before`](crate::managed::Counters::converted_before).
    fn defers_failure_memory(&self, job: JobId, tube: TubeId) -> bool {
        self.managed(tube)
            .is_some_and(|managed| job.0 < managed.counters.converted_before)
            && !self.attributes.contains_key(&job)
    }

    /// Returns the number of bytes that `job` must still reserve before a failure can be recorded
    /// for it.
    fn deferred_failure_bytes(&self, job: JobId) -> u64 {
        let tube = self.jobs.get(job).map(|job| job.tube);
        if tube.is_some_and(|tube| self.defers_failure_memory(job, tube)) {
            FAILURE_BYTES
        } else {
            0
        }
    }

    /// Returns whether `job` has yet to reserve the memory for recording a failure, and too little
    /// is free. The reservation may slightly exceed the memory limit, so that failing jobs can
    /// still reach their retry limit and free their memory.
    pub(crate) fn lacks_failure_memory(&self, job: JobId) -> bool {
        !self.has_free_bytes(self.deferred_failure_bytes(job), MemoryPurpose::Statistics)
    }

    /// Returns whether there is memory to store a reported error for `job`. If the worker will
    /// delete the job without a retry, the report may exceed the memory limit by more than other
    /// reports may. If that report were dropped, the failed job would count as a success.
    pub(super) fn has_memory_for_report(&self, job: JobId, will_retry: bool) -> bool {
        let is_final = !will_retry && self.reservations.contains_key(&job);
        let purpose = if is_final && self.has(Feature::DeferredFailureMemory) {
            MemoryPurpose::Delivery
        } else {
            MemoryPurpose::Statistics
        };
        self.has_free_bytes(self.deferred_failure_bytes(job), purpose)
    }
}
