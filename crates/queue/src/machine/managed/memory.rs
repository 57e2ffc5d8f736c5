//! The memory that replicated state may use (docs/adr/0018). The sizes are constants of feature level 3, because every
//! replica must refuse the same command.

use trellis_types::limits::JOB_MEMORY_BYTES;

use super::{super::Machine, Managed};
use crate::managed::{Attributes, Document, Memo, Policy, Span};

/// Reserved for each message of a queue, because a failure cannot be refused: its attributes, error text and entry in
/// the dead-letter index.
pub(super) const FAILURE_BYTES: u64 = 512;
/// One step of a queue's statistics.
const STEP_BYTES: u64 = 128;
const QUEUE_BYTES: u64 = 2_048;
/// The task and the session that wait for a webhook's messages.
const CONSUMER_BYTES: u64 = 16 * 1_024;
/// The segments of a queue that keeps history.
const ARCHIVE_BYTES: u64 = 16 * 1_024;

/// The worker of a pulled message.
pub(in super::super) const HOLDER_BYTES: u64 = 320;

const DOCUMENT_BYTES: u64 = 512;
const LANE_BYTES: u64 = 448;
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
pub(super) enum Purpose {
    Growth,
    Statistics,
    Delivery,
}

impl Machine {
    /// Whether this many more bytes fit. Always true below feature level 3, which counts pieces instead.
    pub(super) fn has_bytes(&self, more: u64, purpose: Purpose) -> bool {
        let limit = self.meta.jobs_max.saturating_mul(JOB_MEMORY_BYTES);
        let headroom = match purpose {
            Purpose::Growth => 0,
            Purpose::Statistics => limit / 32,
            Purpose::Delivery => limit / 16,
        };
        !self.at_level_3()
            || more == 0
            || self.memory_bytes().saturating_add(more) <= limit.saturating_add(headroom)
    }

    /// As [`Self::has_bytes`], for a command that level 2 limits by a number of `pieces`.
    pub(super) fn has_memory(&self, pieces: u64, bytes: u64, purpose: Purpose) -> bool {
        let used = self.jobs.len().saturating_add(self.counts.extras);
        match self.at_level_3() {
            true => self.has_bytes(bytes, purpose),
            false => used.saturating_add(pieces) < self.meta.jobs_max,
        }
    }

    /// Whether a queue or document may change its size. Small changes record a schedule's run or a stopped webhook,
    /// and may use the headroom.
    pub(super) fn may_grow(&self, before: u64, after: u64) -> bool {
        match after.saturating_sub(before) {
            more @ ..=SMALL_CHANGE_BYTES => self.has_bytes(more, Purpose::Delivery),
            more => self.has_bytes(more, Purpose::Growth),
        }
    }

    /// Changing the consumer may be the only way to drain a queue, so small changes always work. A new consumer needs
    /// headroom or a much larger backlog: thousands of queues with one message each would exhaust the memory.
    pub(super) fn may_grow_to_drain(&self, before: u64, after: u64, backlog: u64) -> bool {
        let more = after.saturating_sub(before);
        let has_headroom = more <= NEW_CONSUMER_BYTES && self.has_bytes(more, Purpose::Delivery);
        let is_small = after.saturating_mul(4) <= backlog.saturating_mul(message_bytes());
        backlog > 0 && (more <= SMALL_CHANGE_BYTES || has_headroom || is_small)
    }

    /// Whether the memory limit leaves room for a job of a plain tube.
    pub(in super::super) fn has_memory_for_job(&self) -> bool {
        self.has_bytes(JOB_MEMORY_BYTES, Purpose::Growth)
    }

    pub(in super::super) fn has_memory_for_holder(&self) -> bool {
        // Pulls with an idempotency key need the rest of the headroom.
        self.has_bytes(HOLDER_BYTES, Purpose::Statistics)
    }

    /// Whether queues refuse even the smallest message for lack of memory.
    pub fn is_memory_full(&self) -> bool {
        self.counts.queues > 0 && !self.has_bytes(message_bytes(), Purpose::Growth)
    }

    /// The memory that jobs and managed state use or have reserved.
    pub fn memory_bytes(&self) -> u64 {
        let jobs = self.jobs.len().saturating_mul(JOB_MEMORY_BYTES);
        jobs.saturating_add(self.counts.managed_bytes)
    }

    /// Accounts for state that needed `before` bytes and now needs `after`.
    pub(in super::super) fn resize(&mut self, before: u64, after: u64) {
        let bytes = self.counts.managed_bytes.saturating_add(after);
        self.counts.managed_bytes = bytes.saturating_sub(before);
    }

    /// What a job in this tube reserves in addition to [`JOB_MEMORY_BYTES`].
    pub(in super::super) fn reservation_in(&self, tube: crate::TubeId) -> u64 {
        self.managed(tube).map_or(0, |_| FAILURE_BYTES)
    }

    /// Counts the memory of a loaded state.
    pub(in super::super) fn count_memory(&mut self) {
        let queues = self.tubes.values().filter_map(|tube| {
            let reserved = tube.jobs().saturating_mul(FAILURE_BYTES);
            Some(managed_bytes(tube.managed.as_deref()?).saturating_add(reserved))
        });
        let documents = self
            .documents
            .iter()
            .map(|(_, it)| stored_document_bytes(it));
        self.counts.managed_bytes = queues
            .chain(self.attributes.values().map(|it| attribute_bytes(it)))
            .chain(self.lanes.values().map(|lane| lane_bytes(&lane.key)))
            .chain(self.memos.iter().map(|(_, memo)| memo_bytes(memo)))
            .chain(documents)
            .chain(self.trailers.values().map(|_| TRAILER_BYTES))
            .chain(self.holders.values().map(|_| HOLDER_BYTES))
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
        .map(|(name, value)| sized(LABEL_BYTES, name.len().saturating_add(value.len())))
        .fold(
            attributes.lane.map_or(0, |_| KEYED_BYTES),
            u64::saturating_add,
        )
}

/// The key is stored twice.
pub(super) fn lane_bytes(key: &str) -> u64 {
    sized(LANE_BYTES, key.len().saturating_mul(2))
}

pub(super) fn memo_bytes(memo: &Memo) -> u64 {
    super::memo::weight_of(memo).saturating_mul(JOB_MEMORY_BYTES)
}

/// The scheduler keeps a parsed copy of each schedule.
pub(super) fn document_bytes(name: &str, value_bytes: usize) -> u64 {
    sized(
        DOCUMENT_BYTES,
        name.len().saturating_add(value_bytes).saturating_mul(2),
    )
}

pub(super) fn stored_document_bytes(document: &Document) -> u64 {
    document_bytes(&document.name, document.value.len())
}

/// The notes are opaque here, so any notes count as a webhook. Its parsed settings take twice their size.
pub(super) fn queue_bytes(policy: &Policy, notes: &[u8]) -> u64 {
    let archive = policy.history.map_or(0, |_| ARCHIVE_BYTES);
    archive.saturating_add(match notes.len() {
        0 => QUEUE_BYTES,
        length => sized(QUEUE_BYTES + CONSUMER_BYTES, length.saturating_mul(3)),
    })
}

/// A queue with its statistics, but without its messages.
pub(super) fn managed_bytes(managed: &Managed) -> u64 {
    Span::ALL
        .iter()
        .map(|span| step_bytes(managed.past.of(*span).past.len()))
        .fold(
            queue_bytes(&managed.queue.policy, &managed.queue.notes),
            u64::saturating_add,
        )
}

pub(super) fn step_bytes(steps: usize) -> u64 {
    sized(0, steps).saturating_mul(STEP_BYTES)
}

fn sized(fixed: u64, length: usize) -> u64 {
    fixed.saturating_add(u64::try_from(length).unwrap_or(u64::MAX))
}
