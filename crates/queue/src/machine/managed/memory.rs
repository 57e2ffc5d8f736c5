//! The memory that replicated state may use (docs/adr/0018). The sizes are constants of feature level 3, because every
//! replica must refuse the same command.

use trellis_types::limits::JOB_MEMORY_BYTES;

use super::{super::Machine, ManagedQueue};
use crate::managed::{Attributes, DedupRecord, Document, Policy, Resolution};

/// Reserved for each message of a queue, because a failure cannot be refused: its attributes, error text and entry in
/// the dead-letter index.
pub(super) const FAILURE_BYTES: u64 = 512;
/// One step of a queue's statistics.
const TIME_BUCKET_BYTES: u64 = 128;
const QUEUE_BYTES: u64 = 2_048;
/// The task and the session that wait for a webhook's messages.
const CONSUMER_BYTES: u64 = 16 * 1_024;
/// The segments of a queue that keeps history.
const HISTORY_BYTES: u64 = 16 * 1_024;

/// The worker of a pulled message.
pub(in super::super) const PULL_WORKER_BYTES: u64 = 320;

const DOCUMENT_BYTES: u64 = 512;
const MESSAGE_GROUP_BYTES: u64 = 448;
/// The index entries of a message with a key.
const KEYED_BYTES: u64 = 96;
/// The length of a trailer.
pub(super) const TRAILER_BYTES: u64 = 32;
const LABEL_BYTES: u64 = 80;
const SMALL_CHANGE_BYTES: u64 = 1_024;
/// Enough to give a queue a consumer with an ordinary URL.
const NEW_CONSUMER_BYTES: u64 = CONSUMER_BYTES + 2 * SMALL_CHANGE_BYTES;

/// What memory is needed for. Some uses may exceed the limit by a fraction, so that a full cluster can be observed and drained.
#[derive(Clone, Copy, Debug)]
pub(super) enum MemoryPurpose {
    Growth,
    Statistics,
    Delivery,
}

impl Machine {
    /// Whether this many more bytes fit. Always true below feature level 3, which counts pieces instead.
    pub(super) fn has_free_bytes(&self, extra_bytes: u64, purpose: MemoryPurpose) -> bool {
        let limit = self.meta.jobs_max.saturating_mul(JOB_MEMORY_BYTES);
        let headroom = match purpose {
            MemoryPurpose::Growth => 0,
            MemoryPurpose::Statistics => limit / 32,
            MemoryPurpose::Delivery => limit / 16,
        };
        !self.at_level_3()
            || extra_bytes == 0
            || self.memory_bytes().saturating_add(extra_bytes) <= limit.saturating_add(headroom)
    }

    /// As [`Self::has_bytes`], for a command that level 2 limits by a number of `pieces`.
    pub(super) fn has_memory(&self, items: u64, bytes: u64, purpose: MemoryPurpose) -> bool {
        let used = self
            .jobs
            .len()
            .saturating_add(self.counts.extra_job_equivalents);
        match self.at_level_3() {
            true => self.has_free_bytes(bytes, purpose),
            false => used.saturating_add(items) < self.meta.jobs_max,
        }
    }

    /// Whether a queue or document may change its size. Small changes record a schedule's run or a stopped webhook,
    /// and may use the headroom.
    pub(super) fn may_grow(&self, old_bytes: u64, new_bytes: u64) -> bool {
        match new_bytes.saturating_sub(old_bytes) {
            extra_bytes @ ..=SMALL_CHANGE_BYTES => {
                self.has_free_bytes(extra_bytes, MemoryPurpose::Delivery)
            }
            extra_bytes => self.has_free_bytes(extra_bytes, MemoryPurpose::Growth),
        }
    }

    /// Changing the consumer may be the only way to drain a queue, so small changes always work. A new consumer needs
    /// headroom or a much larger backlog: thousands of queues with one message each would exhaust the memory.
    pub(super) fn may_grow_to_drain(&self, old_bytes: u64, new_bytes: u64, backlog: u64) -> bool {
        let extra_bytes = new_bytes.saturating_sub(old_bytes);
        let has_headroom = extra_bytes <= NEW_CONSUMER_BYTES
            && self.has_free_bytes(extra_bytes, MemoryPurpose::Delivery);
        let is_small = new_bytes.saturating_mul(4) <= backlog.saturating_mul(message_bytes());
        backlog > 0 && (extra_bytes <= SMALL_CHANGE_BYTES || has_headroom || is_small)
    }

    /// Whether the memory limit leaves room for a job of a plain tube.
    pub(in super::super) fn has_memory_for_job(&self) -> bool {
        self.has_free_bytes(JOB_MEMORY_BYTES, MemoryPurpose::Growth)
    }

    pub(in super::super) fn has_memory_for_pull_worker(&self) -> bool {
        // Pulls with an idempotency key need the rest of the headroom.
        self.has_free_bytes(PULL_WORKER_BYTES, MemoryPurpose::Statistics)
    }

    /// Whether queues refuse even the smallest message for lack of memory.
    pub fn is_memory_full(&self) -> bool {
        self.counts.queues > 0 && !self.has_free_bytes(message_bytes(), MemoryPurpose::Growth)
    }

    /// The memory that jobs and managed state use or have reserved.
    pub fn memory_bytes(&self) -> u64 {
        let jobs = self.jobs.len().saturating_mul(JOB_MEMORY_BYTES);
        jobs.saturating_add(self.counts.managed_bytes)
    }

    /// Accounts for state that needed `before` bytes and now needs `after`.
    pub(in super::super) fn account_memory(&mut self, old_bytes: u64, new_bytes: u64) {
        let bytes = self.counts.managed_bytes.saturating_add(new_bytes);
        self.counts.managed_bytes = bytes.saturating_sub(old_bytes);
    }

    /// What a job in this tube reserves in addition to [`JOB_MEMORY_BYTES`].
    pub(in super::super) fn failure_bytes_in(&self, tube: crate::TubeId) -> u64 {
        self.managed(tube).map_or(0, |_| FAILURE_BYTES)
    }

    /// Counts the memory of a loaded state.
    pub(in super::super) fn recount_memory(&mut self) {
        let queues = self.tubes.values().filter_map(|tube| {
            let reserved = tube.job_count().saturating_mul(FAILURE_BYTES);
            Some(managed_bytes(tube.managed.as_deref()?).saturating_add(reserved))
        });
        let documents = self
            .documents
            .iter()
            .map(|(_, item)| stored_document_bytes(item));
        self.counts.managed_bytes = queues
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
            .chain(self.pull_workers.values().map(|_| PULL_WORKER_BYTES))
            .fold(0, u64::saturating_add);
    }
}

/// A message without a key, labels or deduplication.
pub(super) fn message_bytes() -> u64 {
    JOB_MEMORY_BYTES.saturating_add(FAILURE_BYTES)
}

/// The attributes that never change while a message is in a queue. [`FAILURE_BYTES`] covers the others.
pub(super) fn attribute_bytes(attributes: &Attributes) -> u64 {
    let labels = attributes.labels.iter();
    labels
        .map(|(name, value)| fixed_plus_length(LABEL_BYTES, name.len().saturating_add(value.len())))
        .fold(
            attributes.message_group.map_or(0, |_| KEYED_BYTES),
            u64::saturating_add,
        )
}

/// The key is stored twice.
pub(super) fn message_group_bytes(key: &str) -> u64 {
    fixed_plus_length(MESSAGE_GROUP_BYTES, key.len().saturating_mul(2))
}

pub(super) fn dedup_record_bytes(record: &DedupRecord) -> u64 {
    super::dedup::record_weight(record).saturating_mul(JOB_MEMORY_BYTES)
}

/// The scheduler keeps a parsed copy of each schedule.
pub(super) fn document_bytes(name: &str, value_bytes: usize) -> u64 {
    fixed_plus_length(
        DOCUMENT_BYTES,
        name.len().saturating_add(value_bytes).saturating_mul(2),
    )
}

pub(super) fn stored_document_bytes(document: &Document) -> u64 {
    document_bytes(&document.name, document.value.len())
}

/// The notes are opaque here, so any notes count as a webhook. Its parsed settings take twice their size.
pub(super) fn queue_bytes(policy: &Policy, annotations: &[u8]) -> u64 {
    let history_bytes = policy.history.map_or(0, |_| HISTORY_BYTES);
    history_bytes.saturating_add(match annotations.len() {
        0 => QUEUE_BYTES,
        length => fixed_plus_length(QUEUE_BYTES + CONSUMER_BYTES, length.saturating_mul(3)),
    })
}

/// A queue with its statistics, but without its messages.
pub(super) fn managed_bytes(managed: &ManagedQueue) -> u64 {
    Resolution::ALL
        .iter()
        .map(|resolution| time_bucket_bytes(managed.stats.series(*resolution).closed.len()))
        .fold(
            queue_bytes(&managed.config.policy, &managed.config.annotations),
            u64::saturating_add,
        )
}

pub(super) fn time_bucket_bytes(buckets: usize) -> u64 {
    fixed_plus_length(0, buckets).saturating_mul(TIME_BUCKET_BYTES)
}

fn fixed_plus_length(fixed: u64, length: usize) -> u64 {
    fixed.saturating_add(u64::try_from(length).unwrap_or(u64::MAX))
}
