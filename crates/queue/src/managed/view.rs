//! The results of queries about queues, messages and keys.

use std::sync::Arc;

use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, SessionId, Timestamp, TubeName};

use super::{DeadLetterInfo, FailureRecord, Phase, Policy, QueueError, Rate, Totals};
use crate::WorkerInfo;

/// The settings and counts of a queue or plain tube at one point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueView {
    pub name: TubeName,
    /// `None` for a plain tube.
    pub managed: Option<ManagedView>,
    /// The number of ready messages, including those that a limit, their key or a pause blocks.
    pub ready: u64,
    pub delayed: u64,
    /// The number of delayed messages that have been delivered before.
    pub delayed_retries: u64,
    pub in_flight: u64,
    pub buried: u64,
    /// The total size of all bodies.
    pub bytes: u64,
    /// See [`Machine::oldest_ready`](crate::Machine::oldest_ready).
    pub oldest: Option<Timestamp>,
    /// The number of blocked reserves and pulls.
    pub waiting: u64,
    /// The remaining seconds of the pause, if the tube is paused.
    pub paused: Option<u64>,
}

/// The facts that explain whether a queue or plain tube is delivering.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueActivity {
    pub queue: QueueView,
    /// The limit that blocks all of the queue's ready messages, if any.
    pub blocker: Option<DeliveryBlocker>,
    /// The error with which even a one-byte message would be refused, if any. For a plain tube,
    /// only its own limit counts.
    pub send_error: Option<QueueError>,
    /// The key with the most messages, if that key is full and so refuses new messages.
    pub full_key: Option<String>,
    /// Whether buried messages count toward the limit of `full_key`.
    pub full_key_has_buried: bool,
    /// See [`Counters::key_unread_at`](super::Counters::key_unread_at).
    pub key_unread_at: Option<Timestamp>,
    /// When a delivery last started, or 0 if that is unknown.
    pub last_reserved: Timestamp,
    /// When a delivery last started, ended or was extended, or 0 if that is unknown.
    pub last_progress: Timestamp,
    /// The timeout of the next ready message. A worker whose own delivery has no timeout is
    /// expected to take at most this long.
    pub timeout: Seconds,
    /// The events of the last five to six minutes. If they include no acknowledgement, the period
    /// extends back to the minute of the last one, up to an hour. A quiet queue thus keeps its
    /// failures until it has shown that it works.
    pub recent: Totals,
    /// The whole minutes that `recent` covers, or 0 for a plain tube.
    pub recent_minutes: u64,
    /// The totals of the last hour. They are computed only if the queue has had a failed job.
    pub last_hour: Totals,
    /// The failed jobs of the last hour that are not known to be resolved.
    pub unresolved_last_hour: u64,
    /// The failed jobs that have left history without a resolution, and are not dismissed.
    pub expired_failed_jobs: u64,
    /// The number of minutes, up to now, during which workers have released jobs without an error
    /// but have finished none.
    pub postponing_minutes: u64,
    /// Whether the cluster counts failed jobs, which it does from feature level 6.
    pub counts_failed_jobs: bool,
    /// See [`DeadLetterCounts::ready`].
    pub ready_dead_letters: u64,
}

/// The limit that prevents a queue from delivering its ready messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryBlocker {
    /// The queue has reached this limit on messages in flight.
    Concurrency(u32),
    /// The queue's token bucket is empty.
    Rate(Rate),
    /// Every ready message waits for its key. This key is at this rate limit.
    KeyRate(String, Rate),
    /// Every ready message is blocked by another message of its key.
    Key {
        /// One of the blocked keys.
        key: String,
        /// The message that blocks the key. `None` if a bounded search did not find it, because too
        /// many delayed or buried messages precede it.
        blocked_by: Option<Box<MessageView>>,
    },
}

/// For one queue, counts the dead letters that have left their source queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeadLetterCounts {
    /// The dead letters of this queue that are now in other queues.
    pub elsewhere: u64,
    /// The dead letters of other queues that are ready in this one. A lower bound if the queue also
    /// has other messages that are not ready.
    pub ready: u64,
    /// The dead letters of other queues that are in this one, in any state.
    pub held: u64,
}

/// Why a [`BulkCommand`](super::BulkCommand) leaves a message unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BulkObstacle {
    /// The message is neither in the queue nor one of its dead letters.
    NotFound,
    InFlight,
    /// The message is a dead letter that a worker of its dead-letter queue holds.
    InFlightElsewhere,
    NotDeadLetter,
    /// The job is not reserved, or its worker is connected or has a lease.
    NotOrphaned,
    /// The named queue, to which the dead letter would return, is closed.
    SourceClosed(TubeName),
    /// The named queue, to which the dead letter would return, does not exist.
    SourceMissing(TubeName),
    /// The message is already in the target of the move.
    InTarget,
}

/// The part of a [`QueueView`] that only a managed queue has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagedView {
    /// See [`QueueConfig::version`](super::QueueConfig::version).
    pub version: u64,
    pub policy: Policy,
    /// See [`QueueConfig::annotations`](super::QueueConfig::annotations).
    pub annotations: Bytes,
    /// The totals since the queue was created.
    pub totals: Totals,
    pub last_failure: Option<Arc<FailureRecord>>,
    /// Whether the message of `last_failure` still exists.
    pub has_failed_message: bool,
    /// The number of failure reports since the queue was created.
    pub reported: u64,
    /// See [`Counters::unmatched`](super::Counters::unmatched).
    pub unmatched: u64,
    /// See [`Counters::keyless_streak`](super::Counters::keyless_streak).
    pub keyless_streak: u64,
    /// See [`Counters::failing_name`](super::Counters::failing_name).
    pub failing_name: Option<Arc<str>>,
    /// The metered operations in the current day of cluster time.
    pub operations_today: u64,
    /// The number of queues that use this one as their dead-letter queue.
    pub dead_letter_sources: u32,
    /// Whether the queue is being deleted.
    pub deleting: bool,
    /// See [`Reindexing::remaining`](super::Reindexing::remaining).
    pub reindexing: u64,
}

/// The state of a message, or of a job in a plain tube, at one point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageView {
    pub job: JobId,
    /// The queue or tube that contains the message now.
    pub queue: TubeName,
    pub phase: Phase,
    /// When the message was sent.
    pub created: Timestamp,
    /// When a delayed message becomes ready, or the deadline of a message in flight. For a
    /// provisional lease, it is the earliest deadline that a confirmation can set.
    pub until: Option<Timestamp>,
    /// The session that has reserved the message. For a lease, this is the default session ID or
    /// [`SessionId::PROVISIONAL`], and for an orphaned reservation, [`SessionId::ORPHAN`].
    pub holder: Option<SessionId>,
    /// The worker that has the message, if it is known.
    pub worker: Option<Arc<WorkerInfo>>,
    /// When the current delivery began, if that is known.
    pub reserved_at: Option<Timestamp>,
    pub priority: Priority,
    /// The message's time to run or, if it has none, its queue's processing timeout.
    pub timeout: Seconds,
    /// The latest attempt number, or 0 if the message has never been delivered.
    pub attempt: u32,
    /// The number of failures that count toward `max_retries`.
    pub failures: u32,
    /// The error of the last failure or rejection, or an empty string.
    pub error: String,
    pub key: Option<String>,
    pub labels: Vec<(String, String)>,
    /// Set if the message is a dead letter.
    pub dead_letter: Option<DeadLetterInfo>,
    /// The length of the stored body, including the trailer.
    pub body_bytes: u32,
    /// See [`Message::trailer_bytes`](super::Message::trailer_bytes).
    pub trailer_bytes: u32,
    /// When the delivery that caused the first failure began, if that is known.
    pub first_delivered: Option<Timestamp>,
}

impl MessageView {
    /// Returns whether the message is in `queue`, or is one of its dead letters.
    pub fn belongs_to(&self, queue: &TubeName) -> bool {
        self.queue == *queue
            || self
                .dead_letter
                .as_ref()
                .is_some_and(|info| info.queue == *queue)
    }
}

/// A reserved job, or a message in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunningJob<'a> {
    pub job: JobId,
    pub queue: &'a TubeName,
    /// When the delivery began, or 0 if that is not recorded.
    pub since: Timestamp,
    /// Whether the delivery ends with a timeout. An Adf pull over a WebSocket has none.
    pub has_timeout: bool,
    /// If the reservation is orphaned, when it ends unless a worker takes it over.
    pub orphaned_until: Option<Timestamp>,
}

/// The counts of one message group: the messages that share a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyView {
    pub key: String,
    /// The number of ready messages.
    pub waiting: u64,
    pub in_flight: u64,
    /// The number of messages in any state.
    pub messages: u64,
    /// Whether the key refuses new messages.
    pub is_full: bool,
    /// Set if the key has ready messages, but none may be delivered now.
    pub blocker: Option<KeyBlocker>,
}

/// The per-key setting that holds back a key's ready messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyBlocker {
    Order,
    Concurrency,
    Rate,
}
