//! The accounted memory of each kind of state (ADR 0018).
//!
//! Each item is charged a fixed size plus the length of its strings. All replicas must agree on
//! these sizes, so they are constants of feature level 3. Below that level, an item has a *weight*
//! instead: the number of jobs that it counts as.
//!
//! The items are destructured without `..`, so that a new field does not compile until it is either
//! charged or listed as covered by a fixed size.

use trellis_types::{Seconds, limits::JOB_MEMORY_BYTES};

use super::queue::ManagedQueue;
use crate::managed::{Attributes, DedupRecord, Document, Policy, QueueConfig, Resolution};

/// Reserved for every message of a queue when it arrives, because a failure cannot be refused. It
/// covers the attributes, the error text and the entry in the dead-letter index.
pub(crate) const FAILURE_BYTES: u64 = 512;
/// The size of one closed bucket of a queue's statistics.
const TIME_BUCKET_BYTES: u64 = 128;
const QUEUE_BYTES: u64 = 2_048;
/// The size of the task and the session that wait for a webhook's messages.
pub(crate) const CONSUMER_BYTES: u64 = 16 * 1_024;
/// Reserved for the segments of a queue that keeps history. It is reserved twice if failed jobs
/// have their own period, which has as many segments again.
const HISTORY_BYTES: u64 = 16 * 1_024;
/// The size of the worker details that are stored for a pulled message.
pub(crate) const PULL_WORKER_BYTES: u64 = 320;
const DOCUMENT_BYTES: u64 = 512;
const MESSAGE_GROUP_BYTES: u64 = 448;
/// The size of the index entries of a message with a key.
pub(crate) const KEYED_BYTES: u64 = 96;
/// The size of the entry that stores a trailer's length. The trailer itself is stored with the
/// body.
pub(crate) const TRAILER_BYTES: u64 = 32;
const POINTER_BYTES: u64 = 256;
const LABEL_BYTES: u64 = 80;

/// Returns the size of a message that has no key, labels, deduplication ID or trailer.
pub(crate) fn message_bytes() -> u64 {
    JOB_MEMORY_BYTES.saturating_add(FAILURE_BYTES)
}

/// Whether the messages of a queue reserve [`FAILURE_BYTES`] only when they first need them.
///
/// Without a retry limit or a retry delay, an unrecorded failure affects no delivery. An SQS queue
/// (one with annotations) always reserves the memory at once, because it needs it to accept the
/// receipt handles of deliveries that have timed out.
pub(crate) fn defers_failure_memory(
    max_retries: Option<u32>,
    retry_delay: Seconds,
    has_annotations: bool,
) -> bool {
    max_retries.is_none() && retry_delay == Seconds(0) && !has_annotations
}

/// Returns the size of a message's labels and key index entries, which never change while it is in
/// a queue.
pub(crate) fn attribute_bytes(attributes: &Attributes) -> u64 {
    let Attributes {
        labels,
        message_group,
        // The size of these fields is included in the constant `FAILURE_BYTES`.
        failures: _,
        error: _,
        reported_attempt: _,
        will_retry: _,
        dedup: _,
        arrival: _,
        dead_letter: _,
        first_delivered: _,
        sqs_redeliveries: _,
        chain: _,
    } = attributes;
    labels
        .iter()
        .map(|(name, value)| fixed_plus_length(LABEL_BYTES, name.len().saturating_add(value.len())))
        .fold(
            message_group.map_or(0, |_| KEYED_BYTES),
            u64::saturating_add,
        )
}

/// The key counts twice, because both the message group and the queue's index store it.
pub(crate) fn message_group_bytes(key: &str) -> u64 {
    fixed_plus_length(MESSAGE_GROUP_BYTES, key.len().saturating_mul(2))
}

pub(crate) fn dedup_record_bytes(record: &DedupRecord) -> u64 {
    record_weight(record).saturating_mul(JOB_MEMORY_BYTES)
}

/// The name and value count twice, because the scheduler keeps a parsed copy of each schedule.
pub(crate) fn document_bytes(name: &str, value_bytes: usize) -> u64 {
    fixed_plus_length(
        DOCUMENT_BYTES,
        name.len().saturating_add(value_bytes).saturating_mul(2),
    )
}

pub(crate) fn stored_document_bytes(document: &Document) -> u64 {
    let Document {
        name,
        value,
        kind: _,
        version: _,
    } = document;
    document_bytes(name, value.len())
}

/// Returns the size of a queue's configuration. Annotations are opaque here, so any annotations are
/// charged as a webhook. They count three times, because their parsed form takes twice their size.
pub(crate) fn queue_bytes(policy: &Policy, annotations: &[u8]) -> u64 {
    let Policy {
        history,
        failed_history,
        from_body,
        // The size of these fields is included in the constant `QUEUE_BYTES`.
        max_retries: _,
        retry_delay: _,
        retry_delay_max: _,
        dead_letter_queue: _,
        exhausted: _,
        processing_timeout: _,
        retention: _,
        messages_max: _,
        bytes_max: _,
        operations_per_day: _,
        concurrency: _,
        rate: _,
        per_key: _,
        closed: _,
        history_bytes: _,
    } = policy;
    let history_bytes = [history, failed_history]
        .into_iter()
        .flatten()
        .map(|_| HISTORY_BYTES)
        .fold(0, u64::saturating_add);
    // A pointer is stored as text and as tokens.
    let pointers = from_body.iter().flat_map(|rule| rule.pointers());
    let bytes = pointers
        .map(|pointer| fixed_plus_length(POINTER_BYTES, pointer.as_str().len().saturating_mul(2)))
        .fold(history_bytes, u64::saturating_add);
    bytes.saturating_add(match annotations.len() {
        0 => QUEUE_BYTES,
        length => fixed_plus_length(QUEUE_BYTES + CONSUMER_BYTES, length.saturating_mul(3)),
    })
}

/// Returns the size of a queue with its statistics, but without its messages.
pub(crate) fn managed_bytes(managed: &ManagedQueue) -> u64 {
    let QueueConfig {
        policy,
        annotations,
        version: _,
        salt: _,
        deleting: _,
    } = &managed.config;
    Resolution::ALL
        .iter()
        .map(|resolution| time_bucket_bytes(managed.stats.series(*resolution).closed.len()))
        .fold(queue_bytes(policy, annotations), u64::saturating_add)
}

pub(crate) fn time_bucket_bytes(buckets: usize) -> u64 {
    fixed_plus_length(0, buckets).saturating_mul(TIME_BUCKET_BYTES)
}

fn fixed_plus_length(fixed: u64, length: usize) -> u64 {
    fixed.saturating_add(u64::try_from(length).unwrap_or(u64::MAX))
}

/// Returns the number of jobs that a message's attributes count as below feature level 3. Only the
/// labels affect it, so it stays the same when the message fails.
pub(crate) fn attributes_weight(attributes: &Attributes) -> u64 {
    let label_bytes = attributes
        .labels
        .iter()
        .fold(0_usize, |sum, (name, value)| {
            sum.saturating_add(name.len()).saturating_add(value.len())
        });
    let label_bytes = u64::try_from(label_bytes).unwrap_or(u64::MAX);
    1_u64.saturating_add(label_bytes / 128)
}

/// Returns the number of jobs that a record counts as in the memory limit.
pub(crate) fn record_weight(record: &DedupRecord) -> u64 {
    let DedupRecord {
        messages,
        fingerprint: _,
        expires_at: _,
        waiter: _,
    } = record;
    weight_of_record(u64::try_from(messages.len()).unwrap_or(u64::MAX))
}

pub(crate) const fn weight_of_record(messages: u64) -> u64 {
    1_u64.saturating_add(messages / 8)
}
