//! The stored state of managed queues. The state machine keeps most of these types in memory as
//! they are, and a row pairs one of them with its key.

use std::sync::Arc;

use bytes::Bytes;
use trellis_types::{JobId, Seconds, SessionId, Timestamp, TubeName};

use super::{DedupMode, FailedJobCounters, PerKeyPolicy, Policy};
use crate::{TubeId, WorkerInfo};

/// The stored form of a queue's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueRow {
    pub tube: TubeId,
    pub config: QueueConfig,
}

/// The configuration that makes a tube a managed queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueConfig {
    /// Increases whenever a command changes the policy or the annotations. Commands can use it for
    /// compare-and-swap.
    pub version: u64,
    /// A random value that seeds the backoff jitter and is mixed into the keys of deduplication
    /// records.
    pub salt: u64,
    pub policy: Policy,
    /// Settings that higher layers store with the queue, such as its consumer and SQS attributes.
    /// They are JSON, which `apply` does not parse.
    pub annotations: Bytes,
    /// Whether the queue's messages are being deleted. The queue is removed after the last one.
    pub deleting: bool,
}

impl QueueConfig {
    /// Returns false if the annotations are empty or start with the SQS settings, which are
    /// serialized after any consumer.
    ///
    /// This is a cheap filter for the tasks that look for consumers. The outcome of `apply` does
    /// not depend on it.
    pub fn may_have_consumer(&self) -> bool {
        !self.annotations.is_empty() && !self.annotations.starts_with(br#"{"sqs":"#)
    }
}

/// The stored form of a queue's counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CountersRow {
    pub tube: TubeId,
    pub counters: Counters,
}

/// The part of a queue's state that changes as messages pass through it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The totals since the queue was created.
    pub totals: Totals,
    /// The last order number that the queue allocated. Order numbers sort the messages of equal
    /// priority.
    pub last_order: u64,
    /// The state of the rate limiter.
    pub token_bucket: TokenBucket,
    /// When the queue next checks for expired messages (below feature level 4) or continues its
    /// deletion. 0 if nothing is scheduled.
    pub retention_check_at: Timestamp,
    /// In a fair queue, the order number of the round-robin turn that messages without a key share.
    pub unkeyed_order: u64,
    /// The queue's message history is complete after this time. 0 if the queue has never kept
    /// history.
    pub history_complete_since: Timestamp,
    /// Like [`MetaRow::fault_sequence`](crate::MetaRow::fault_sequence), for faults that affect
    /// only this queue.
    pub fault_sequence: u64,
    /// `None` if no delivery has failed.
    pub last_failure: Option<Arc<FailureRecord>>,
    /// Jobs with an ID below this have not reserved memory in advance for recording a failure. Each
    /// reserves it when its [`Attributes`] are first stored. These jobs were in the tube when it
    /// became a managed queue, or while the queue had no retry limit and no retry delay.
    pub converted_before: u64,
    pub reindexing: Reindexing,
    /// The number of failure reports.
    pub reported: u64,
    /// The number of new messages whose body lacked a value that the policy names.
    pub unmatched: u64,
    /// The number of new messages since the last one that had a key.
    pub keyless_streak: u64,
    /// A job name for which a noticeable share of the recent jobs has failed. The leader derives it
    /// from history, because `apply` does not know job names.
    pub failing_name: Option<Arc<str>>,
    /// A moving average of the time that a delivery takes, in microseconds. 0 if none has ended.
    pub run_time_us: u64,
    /// When a message last arrived without a key because its body was not read in full. This
    /// happens if the body is too large, or the message is moved from another queue. 0 if it has
    /// never happened.
    pub key_unread_at: Timestamp,
    pub failed_jobs: FailedJobCounters,
}

/// The work that remains before a queue's settings apply to all its messages (ADR 0028). It has the
/// default value if there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reindexing {
    /// The number of steps so far, which determines the size of the next.
    pub steps: u32,
    /// An upper bound of the messages that the index by age has yet to scan. The retention period
    /// takes effect when this reaches 0.
    pub messages: u64,
    pub keys: Option<KeyChange>,
}

/// A change of the per-key policy that has reached some of a queue's message groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The message groups with a lower ID follow `new`, and the others `old`.
    pub next: MessageGroupId,
    pub old: PerKeyPolicy,
    /// If the queue's policy has changed again, this change is undone before the next starts.
    pub new: PerKeyPolicy,
    /// The approximate number of keys left.
    pub remaining: u64,
}

impl Reindexing {
    /// Returns the approximate number of messages and keys left, which is 0 only if none is.
    pub fn remaining(&self) -> u64 {
        let keys = self.keys.map_or(0, |change| change.remaining.max(1));
        self.messages.saturating_add(keys)
    }
}

/// A queue's latest delivery that failed or was rejected. It outlasts the message, so that a status
/// can quote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailureRecord {
    pub job: JobId,
    pub at: Timestamp,
    /// May be empty.
    pub error: String,
    /// Whether the worker or receiver rejected the message, which shows that it works.
    pub is_rejection: bool,
    /// [`Totals::done`] at that time.
    pub done: u64,
    /// The number of consecutive failures, up to this one, with no acknowledgement between them. It
    /// is reset to 0 when the queue's consumer changes or a failed job is resolved.
    pub streak: u64,
}

/// The state of a queue's rate limiter. Each delivery takes one token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenBucket {
    /// When the bucket will be full again, in microseconds of cluster time.
    pub full_at_us: u64,
    /// When the timer fires that lets deliveries resume, or 0 if the bucket is not empty. This is
    /// stored instead of computed from the time, so that all replicas resume at the same log entry.
    pub empty_until: Timestamp,
}

/// Cumulative counts of what has happened to a queue's messages.
///
/// Between log entries, `sent + moved_in` equals `done + dropped + expired + deleted +
/// moved_out` plus the number of messages in the queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// New messages that were accepted.
    pub sent: u64,
    /// Messages that came from another tube, or were in the tube when it became a queue.
    pub moved_in: u64,
    /// Deliveries, including repeated deliveries of the same message.
    pub delivered: u64,
    /// Messages that a worker acknowledged.
    pub done: u64,
    /// Failed deliveries.
    pub failed: u64,
    /// Messages that exhausted their retries or were rejected.
    pub died: u64,
    /// Dead messages that the policy discarded. They are also counted in `died`.
    pub dropped: u64,
    /// Messages that exceeded the retention period.
    pub expired: u64,
    /// Messages that were deleted without an acknowledgement.
    pub deleted: u64,
    /// Messages that moved to another tube, including a dead-letter queue.
    pub moved_out: u64,
    /// Messages that were ignored because of their deduplication ID.
    pub duplicates: u64,
    /// Metered operations. A send, delivery or settlement counts one per 64 KiB of body, rounded
    /// up. Extending a lease is free.
    pub operations: u64,
    /// Failed jobs: the messages in `done` that were deleted because their framework gave up.
    pub given_up: u64,
    /// The messages in `done` that failed, and that their framework retried by sending a copy.
    pub retried_as_copy: u64,
    /// The deliveries in `failed` that [only postponed](super::AttemptOutcome::Postponed) the job.
    pub postponed: u64,
}

impl Totals {
    /// Returns the number of messages that have entered the queue, by a send or a move.
    pub fn arrivals(&self) -> u64 {
        self.sent.saturating_add(self.moved_in)
    }

    /// Returns the number of messages that were acknowledged without an error.
    pub fn succeeded(&self) -> u64 {
        self.done.saturating_sub(self.deleted_with_error())
    }

    /// Returns the number of attempts that failed, including the last one of each failed job.
    pub fn failed_attempts(&self) -> u64 {
        (self.failed.saturating_sub(self.postponed)).saturating_add(self.deleted_with_error())
    }

    fn deleted_with_error(&self) -> u64 {
        self.given_up.saturating_add(self.retried_as_copy)
    }

    /// Adds the two sets of counters field by field.
    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// Returns how much each counter has grown since `earlier`.
    pub fn since(&self, earlier: &Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }

    fn combine(&self, other: &Self, operation: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            sent: operation(self.sent, other.sent),
            moved_in: operation(self.moved_in, other.moved_in),
            delivered: operation(self.delivered, other.delivered),
            done: operation(self.done, other.done),
            failed: operation(self.failed, other.failed),
            died: operation(self.died, other.died),
            dropped: operation(self.dropped, other.dropped),
            expired: operation(self.expired, other.expired),
            deleted: operation(self.deleted, other.deleted),
            moved_out: operation(self.moved_out, other.moved_out),
            duplicates: operation(self.duplicates, other.duplicates),
            operations: operation(self.operations, other.operations),
            given_up: operation(self.given_up, other.given_up),
            retried_as_copy: operation(self.retried_as_copy, other.retried_as_copy),
            postponed: operation(self.postponed, other.postponed),
        }
    }
}

/// The stored form of a queue's statistics at one resolution.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeSeriesRow {
    pub tube: TubeId,
    pub resolution: Resolution,
    pub series: TimeSeries,
}

/// The length of the buckets in a [`TimeSeries`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Resolution {
    /// Buckets are kept for one hour.
    Minute,
    /// Buckets are kept for one week.
    Hour,
    /// Buckets are kept for five weeks.
    Day,
}

impl Resolution {
    /// All resolutions, from the finest to the coarsest.
    pub const ALL: [Self; 3] = [Self::Minute, Self::Hour, Self::Day];

    /// Returns the length of a bucket in milliseconds.
    pub const fn ms(self) -> u64 {
        match self {
            Self::Minute => 60_000,
            Self::Hour => 3_600_000,
            Self::Day => 86_400_000,
        }
    }

    /// Returns the number of the bucket that contains `time`.
    pub fn bucket_at(self, time: Timestamp) -> u64 {
        time.0.checked_div(self.ms()).unwrap_or_default()
    }

    /// Returns how many buckets before the current one are kept.
    pub const fn buckets_kept(self) -> u64 {
        match self {
            Self::Minute => 60,
            Self::Hour => 168,
            Self::Day => 35,
        }
    }
}

/// A queue's statistics over time, in buckets of one [`Resolution`].
///
/// The current bucket's counts are the queue's totals minus `totals_at_start`. The series therefore
/// changes only at the first activity in a new bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeSeries {
    /// The number of the latest bucket with activity, counted from the start of cluster time.
    pub current_bucket: u64,
    /// The queue's totals when that bucket began.
    pub totals_at_start: Totals,
    /// The earlier buckets that had activity, oldest first.
    pub closed: Vec<TimeBucket>,
}

/// The counts of one past minute, hour or day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeBucket {
    /// The bucket's number, counted from the start of cluster time.
    pub number: u64,
    /// How much the queue's totals grew during the bucket.
    pub totals: Totals,
}

/// The stored form of a message's attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttributesRow {
    pub job: JobId,
    pub attributes: Attributes,
}

/// The state that a message has in addition to its job. It is created only when a field is needed,
/// so a message that has never failed or moved and has no key, labels or deduplication ID usually
/// has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The number of failures since the message entered its queue, or since a retry command or a
    /// kick reset the count.
    pub failures: u32,
    /// The error of the last failure or rejection, or an empty string.
    pub error: String,
    /// The attempt for which a worker has reported `error`, or 0.
    pub reported_attempt: u32,
    /// Whether the report for `reported_attempt` said that the framework will retry the job.
    pub will_retry: bool,
    /// Set if the message has a key.
    pub message_group: Option<MessageGroupId>,
    /// Name-value pairs for finding the message. They do not affect delivery.
    pub labels: Vec<(String, String)>,
    /// The key of the message's deduplication record, and the mode that determines when the record
    /// is removed.
    pub dedup: Option<([u64; 2], DedupMode)>,
    /// Set if the start of the retention period is stored, for example after a move. Otherwise it
    /// is computed from the job.
    pub arrival: Option<Arrival>,
    /// Set if the message is a dead letter.
    pub dead_letter: Option<DeadLetterInfo>,
    /// When the delivery that caused the first failure began. 0 if none has failed.
    pub first_delivered: Timestamp,
    /// Set once an SQS client has received the message again.
    pub sqs_redeliveries: Option<SqsRedeliveries>,
    /// The age and ordering state that this message passes on if a newer one replaces it. Set only
    /// if an undelivered message had the same deduplication ID when this one was sent.
    pub chain: Option<Box<Chain>>,
}

/// The state that a message passes on to its replacement in the deduplication mode `latest`. A
/// *chain* is a series of messages in which each replaced the one before (ADR 0030).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The ID of the original message in a series of replacements. When messages are ordered by
    /// age, each replacement uses this ID instead of its own.
    pub first: JobId,
    pub first_sent: Timestamp,
    /// An older message with the same deduplication ID that could not be replaced. The messages of
    /// this chain must not overtake it.
    pub follows: Option<JobId>,
}

/// The latest consecutive attempts that one queue delivered over SQS. A message's first attempt is
/// never recorded, so that it needs no attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SqsRedeliveries {
    pub tube: TubeId,
    pub first: u32,
    pub last: u32,
}

/// When a message entered its current queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// When the message first became due in the queue, which is the start of its retention period.
    pub at: Timestamp,
    /// The sequence number of the move or import, for comparison with a [`Cutoff`](super::Cutoff).
    /// 0 if only the time was stored, for a message that has not moved.
    pub sequence: u64,
}

/// Where, when and why a message became a dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterInfo {
    /// The name of the source queue.
    pub queue: TubeName,
    /// The ID of the source queue's tube, which distinguishes it from a later tube of the same
    /// name. 0 for an imported message, whose source is known only by name.
    pub tube: TubeId,
    pub reason: DeadLetterReason,
    pub at: Timestamp,
    /// The message's failure count at that time.
    pub failures: u32,
    /// The attempt number of the last delivery in the source queue, or 0 if that was below feature
    /// level 3.
    pub attempt: u32,
}

/// Why a message became a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DeadLetterReason {
    RetriesExhausted,
    /// A worker rejected the message, which skips its remaining retries.
    Rejected,
}

/// Identifies a message group for as long as it has messages. A key that is used again later gets a
/// new ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MessageGroupId(pub u64);

/// The stored form of a message group: the messages of one queue that share a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageGroupRow {
    pub id: MessageGroupId,
    pub tube: TubeId,
    pub key: String,
    /// In a fair queue, the order number of the key's current round-robin turn. 0 if it has no turn
    /// or the queue is not fair.
    pub order: u64,
    /// When the key's token bucket lets its ready messages start again, or 0 if it does not hold
    /// them back. Like [`TokenBucket::empty_until`], it lasts until its timer has fired.
    pub limited_until: Timestamp,
}

/// The stored form of a deduplication record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DedupRow {
    /// The hash of the idempotency key or deduplication ID, mixed with the identity of the queue.
    pub hash: [u64; 2],
    pub record: DedupRecord,
}

/// Remembers the result of a send or pull with an idempotency key, or a message with a
/// deduplication ID. The token bucket of a key is also such a record, without messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DedupRecord {
    /// The hash of the request's content, which detects the reuse of a key for a different request.
    /// With [`DedupMode::Latest`], the time of the first send, and 0 with other modes. For a token
    /// bucket, [`TokenBucket::full_at_us`].
    pub fingerprint: u64,
    /// `u64::MAX` if an event removes the record instead, such as an acknowledgement or the end of
    /// a blocked pull.
    pub expires_at: Timestamp,
    /// The messages that were accepted or delivered.
    pub messages: Vec<DedupItem>,
    /// The session that is blocked in a pull with this idempotency key.
    pub waiter: Option<SessionId>,
}

/// One message in a [`DedupRecord`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DedupItem {
    /// The message's index in the send request or in the pull's reply.
    pub index: u32,
    pub job: JobId,
    /// The attempt number of a pulled message, or 0 for a sent one.
    pub attempt: u32,
    /// Whether the send reported the message as a duplicate. `job` is then the ID of the original.
    /// A replacement has two items: its own, and then such a one for the message that it replaced.
    pub duplicate: bool,
}

/// Identifies a document for as long as it exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct DocumentId(pub u64);

/// The stored form of a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocumentRow {
    pub id: DocumentId,
    pub document: Document,
}

/// A small, versioned value that higher layers store in the replicated state. The state machine
/// does not interpret it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    pub kind: DocumentKind,
    /// Unique among the documents of one kind.
    pub name: String,
    /// Increases with every write.
    pub version: u64,
    pub value: Bytes,
}

/// What a document describes. Each kind has its own namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum DocumentKind {
    /// A token of the HTTP API.
    Token,
    /// A schedule that sends messages.
    Schedule,
    /// A cluster setting, such as whether outgoing requests are paused.
    Setting,
    /// The delivery that an Adf client received from a pull over HTTP, which has no connection that
    /// could track it.
    Pull,
    /// The SQS message move tasks of a queue.
    Task,
}

/// The options of a pull. A blocked pull stores them in its row, so that it can be served later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullOptions {
    pub messages_max: u32,
    /// The maximum total size of the bodies. The first message is delivered whatever its size.
    pub bytes_max: u64,
    /// See [`PullCommand::timeout`](super::PullCommand::timeout).
    pub timeout: Option<Seconds>,
    /// See [`PullCommand::lease`](super::PullCommand::lease).
    pub lease: bool,
    /// See [`PullCommand::consecutive`](super::PullCommand::consecutive).
    pub consecutive: bool,
    /// The key of the pull's deduplication record, if it has one.
    pub dedup_key: Option<[u64; 2]>,
    /// The hash of the request's content, or 0 without a `dedup_key`.
    pub fingerprint: u64,
    /// The worker that pulls.
    pub worker: Option<Arc<WorkerInfo>>,
}
