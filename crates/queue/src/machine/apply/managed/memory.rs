//! Memory accounting for replicated state (ADR 0018).
//!
//! Every replica must refuse the same commands, so memory is estimated from the state instead of
//! measured, with the sizes in `state::sizes`. The limit is the job limit times
//! [`JOB_MEMORY_BYTES`].
//!
//! The total is not stored in a row. It is updated with each change, and recounted on loading.

use trellis_types::limits::JOB_MEMORY_BYTES;

use crate::{
    Feature,
    machine::{
        Machine,
        state::{
            reduce,
            sizes::{
                CONSUMER_BYTES, PULL_WORKER_BYTES, TRAILER_BYTES, attribute_bytes,
                dedup_record_bytes, managed_bytes, message_bytes, message_group_bytes,
                stored_document_bytes,
            },
        },
    },
};

const SMALL_CHANGE_BYTES: u64 = 1_024;
/// Enough growth to give a queue a consumer with an ordinary URL.
const NEW_CONSUMER_BYTES: u64 = CONSUMER_BYTES + 2 * SMALL_CHANGE_BYTES;

/// Determines how far an allocation may exceed the memory limit. This headroom lets a full cluster
/// still be observed and drained.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MemoryPurpose {
    /// New jobs, messages, queues and most documents. These get no headroom.
    Growth,
    /// Statistics, worker details, and the failures of converted jobs. These may exceed the limit
    /// by 1/32.
    Statistics,
    /// State that workers need to drain queues, and small changes. These may exceed the limit by
    /// 1/16.
    Delivery,
}

impl Machine {
    /// Returns whether `extra_bytes` fit within the limit and the headroom for `purpose`.
    pub(super) fn has_free_bytes(&self, extra_bytes: u64, purpose: MemoryPurpose) -> bool {
        if !self.has(Feature::MemoryAccounting) {
            return true;
        }
        let limit = self.memory_bytes_max();
        let headroom = match purpose {
            MemoryPurpose::Growth => 0,
            MemoryPurpose::Statistics => limit / 32,
            MemoryPurpose::Delivery => limit / 16,
        };
        extra_bytes == 0
            || self.memory_bytes().saturating_add(extra_bytes) <= limit.saturating_add(headroom)
    }

    /// Like [`Self::has_free_bytes`]. Only the replay of an old log uses `items`.
    pub(super) fn has_memory(&self, items: u64, bytes: u64, purpose: MemoryPurpose) -> bool {
        if !self.has(Feature::MemoryAccounting) {
            return self.has_room_for_items(items);
        }
        self.has_free_bytes(bytes, purpose)
    }

    /// Returns whether a queue or document may change to the new size. Small changes may use the
    /// headroom, because they are needed to record a schedule's run or a stopped webhook.
    pub(super) fn may_grow(&self, old_bytes: u64, new_bytes: u64) -> bool {
        match new_bytes.saturating_sub(old_bytes) {
            extra_bytes @ ..=SMALL_CHANGE_BYTES => {
                self.has_free_bytes(extra_bytes, MemoryPurpose::Delivery)
            }
            extra_bytes => self.has_free_bytes(extra_bytes, MemoryPurpose::Growth),
        }
    }

    /// Returns whether a queue that has `backlog` messages may grow although memory is full.
    ///
    /// Changing the consumer may be the only way to drain such a queue, so a small change is always
    /// allowed. A new consumer needs headroom, or a backlog of four times the queue's new size.
    /// Otherwise, adding consumers to thousands of queues with one message each would exhaust the
    /// memory.
    pub(super) fn may_grow_to_drain(&self, old_bytes: u64, new_bytes: u64, backlog: u64) -> bool {
        let extra_bytes = new_bytes.saturating_sub(old_bytes);
        let has_headroom = extra_bytes <= NEW_CONSUMER_BYTES
            && self.has_free_bytes(extra_bytes, MemoryPurpose::Delivery);
        let is_small = new_bytes.saturating_mul(4) <= backlog.saturating_mul(message_bytes());
        backlog > 0 && (extra_bytes <= SMALL_CHANGE_BYTES || has_headroom || is_small)
    }

    /// Returns whether another job of a plain tube fits within the memory limit.
    pub(crate) fn has_memory_for_job(&self) -> bool {
        self.has_free_bytes(JOB_MEMORY_BYTES, MemoryPurpose::Growth)
    }

    pub(crate) fn has_memory_for_pull_worker(&self) -> bool {
        // Use only the smaller headroom, because pulls with an idempotency key need the rest.
        self.has_free_bytes(PULL_WORKER_BYTES, MemoryPurpose::Statistics)
    }

    /// Returns whether the cluster has queues, and lacks the memory for even the smallest message.
    pub fn is_memory_full(&self) -> bool {
        self.queue_count() > 0 && !self.has_free_bytes(message_bytes(), MemoryPurpose::Growth)
    }

    /// Returns the accounted memory of all jobs and all managed-queue state, including what is
    /// reserved for failures.
    pub fn memory_bytes(&self) -> u64 {
        let jobs = self.jobs.len().saturating_mul(JOB_MEMORY_BYTES);
        jobs.saturating_add(self.counts.managed_bytes)
    }

    /// Returns the value of [`Self::memory_bytes`] at which new jobs are refused.
    pub fn memory_bytes_max(&self) -> u64 {
        self.meta.jobs_max.saturating_mul(JOB_MEMORY_BYTES)
    }

    /// Updates the total for state whose size has changed from `old_bytes` to `new_bytes`.
    pub(crate) fn account_memory(&mut self, old_bytes: u64, new_bytes: u64) {
        self.counts.managed_bytes = self.counts.managed_bytes.saturating_add(new_bytes);
        reduce(&mut self.counts.managed_bytes, old_bytes);
    }

    /// Computes the memory total from scratch, after loading.
    pub(crate) fn recount_memory(&mut self) {
        self.recount_failure_reserves();
        let queues = self
            .tubes
            .values()
            .filter_map(|tube| tube.managed.as_deref().map(managed_bytes));
        let documents = self
            .documents
            .iter()
            .map(|(_, item)| stored_document_bytes(item));
        self.counts.managed_bytes = queues
            .chain(
                self.jobs
                    .iter()
                    .map(|job| self.failure_bytes_of(job.id, job.tube)),
            )
            .chain(self.attributes.values().map(|item| attribute_bytes(item)))
            .chain(
                self.message_groups
                    .values()
                    .map(|message_group| message_group_bytes(&message_group.key)),
            )
            .chain(
                self.dedup_records
                    .iter()
                    .map(|(_, record)| dedup_record_bytes(record)),
            )
            .chain(documents)
            .chain(self.trailers.values().map(|_| TRAILER_BYTES))
            .chain(self.reservation_workers.values().map(|_| PULL_WORKER_BYTES))
            .fold(0, u64::saturating_add);
    }
}
