//! The commands of managed queues.

use std::sync::Arc;

use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, Timestamp, TubeName, limits};

use super::{
    BodyRule, CheckedExit, DeadLetterReason, Dedup, DocumentKind, FailureResolution, JsonDialect,
    Policy,
};
use crate::WorkerInfo;

/// Creates a queue, converts a tube to one, or replaces a queue's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetQueue {
    /// The tube is created if it does not exist.
    pub tube: TubeName,
    /// The expected current version, or 0 if the queue must not exist yet. `None` skips the check.
    pub version: Option<u64>,
    /// The complete new policy.
    pub policy: Policy,
    /// A random value for [`QueueConfig::salt`](super::QueueConfig::salt). An existing queue keeps
    /// its own.
    pub salt: u64,
    /// A new queue is refused if the group already has this many.
    pub queues_max: Option<u64>,
    /// See [`QueueConfig::annotations`](super::QueueConfig::annotations).
    pub annotations: Bytes,
}

/// Deletes a queue. Its tube remains as a plain tube if it is still in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropQueue {
    pub tube: TubeName,
    /// The expected current version. `None` skips the check.
    pub version: Option<u64>,
    /// If set, the queue's messages are deleted too. Otherwise the queue must be empty.
    pub purge: Option<Purge>,
    /// Whether unresolved failed jobs make the queue count as not empty. This is ignored below
    /// [`Feature::LastingFailedJobs`](crate::Feature::LastingFailedJobs).
    pub spares_failed_jobs: bool,
}

/// The condition under which a queue is deleted with its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Purge {
    /// The value that [`Totals::arrivals`](super::Totals::arrivals) must still have, so that no
    /// message is deleted that arrived after the operator confirmed. `None` deletes
    /// unconditionally.
    pub arrivals: Option<u64>,
}

/// Adds messages to a queue. Each is accepted or refused individually, except that a refusal also
/// applies to the later messages of the same ordered key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendCommand {
    pub tube: TubeName,
    /// Lets the state machine recognize a retry of this request.
    pub idempotency_key: Option<IdempotencyKey>,
    pub messages: Vec<Message>,
}

/// A message to be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub body: Bytes,
    /// Lower values are delivered first.
    pub priority: Priority,
    /// How long the message is delayed before it becomes ready.
    pub delay_ms: u64,
    /// The position among messages of equal priority.
    pub position: QueuePosition,
    /// Messages with the same key form a message group, to which the queue's per-key policy
    /// applies.
    pub key: Option<String>,
    /// Name-value pairs for finding the message. They are sorted by name, and each name occurs
    /// once.
    pub labels: Vec<(String, String)>,
    /// If set, the queue ignores this message when it repeats a remembered deduplication ID.
    pub dedup: Option<Dedup>,
    /// The state to restore, if the message is imported from a backup.
    pub imported: Option<Box<ImportedState>>,
    /// The length of the *trailer*: metadata at the end of `body` that is stored with it, but is
    /// not delivered as part of it.
    pub trailer_bytes: u32,
    /// Delays the message until the key's previous delayed message is due, so that it cannot
    /// overtake that one.
    pub keeps_key_order: bool,
    /// The message's own time to run. `None` uses the queue's processing timeout.
    pub ttr: Option<Seconds>,
    /// Whether an operator's tool is copying an older message. It gets no deduplication ID from its
    /// body, so that it neither replaces a newer message nor is ignored.
    pub is_copy: bool,
    /// The failed job that this copy retries. It is resolved if the copy is stored. This is ignored
    /// below [`Feature::ResolvingCopies`](crate::Feature::ResolvingCopies).
    pub resolves: Option<Box<RetriedJob>>,
}

/// A failed job that was unresolved when a node read it in order to send a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetriedJob {
    pub job: JobId,
    /// The number of its last attempt.
    pub attempt: u32,
    pub exit: CheckedExit,
    /// Whether the copy is refused if the job has been resolved since.
    pub must_be_unresolved: bool,
}

impl Message {
    /// Returns a message with nothing but a body, a priority and a delay.
    pub fn new(body: Bytes, priority: Priority, delay_ms: u64) -> Self {
        Self {
            body,
            priority,
            delay_ms,
            position: QueuePosition::Default,
            key: None,
            labels: Vec::new(),
            dedup: None,
            imported: None,
            trailer_bytes: 0,
            keeps_key_order: false,
            ttr: None,
            is_copy: false,
            resolves: None,
        }
    }

    /// Takes the attributes that the sender has not set from the body. Returns false if the body
    /// lacks any of them.
    pub(crate) fn complete(&mut self, rule: &BodyRule, dialect: JsonDialect) -> bool {
        let found = rule.read(self.content(), dialect);
        self.key = self.key.take().or(found.key);
        let has_id = self.dedup.or(found.dedup).is_some();
        if !self.is_copy {
            self.dedup = self.dedup.or(found.dedup);
        }
        let labels = &mut self.labels;
        let size = |(name, value): &(String, String)| name.len().saturating_add(value.len());
        for label in found.labels {
            let bytes = labels
                .iter()
                .map(size)
                .fold(size(&label), usize::saturating_add);
            if let Err(index) = labels.binary_search_by(|(name, _)| name.cmp(&label.0))
                && labels.len() < limits::LABELS_MAX
                && bytes <= limits::LABELS_BYTES_MAX
            {
                labels.insert(index, label);
            }
        }
        (self.key.is_some() || rule.key.is_empty())
            && (has_id || rule.dedup.is_none())
            && (rule.labels.iter()).all(|(wanted, _)| labels.iter().any(|(name, _)| name == wanted))
    }

    /// Returns the body without its trailer.
    pub fn content(&self) -> &[u8] {
        let trailer_bytes = usize::try_from(self.trailer_bytes).unwrap_or(usize::MAX);
        let length = self.body.len().saturating_sub(trailer_bytes);
        self.body.get(..length).unwrap_or_default()
    }

    pub(crate) fn is_plain(&self) -> bool {
        self.key.is_none() && self.labels.is_empty() && self.dedup.is_none()
    }
}

/// The state of a message that is imported from a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportedState {
    /// The number of failures that count toward `max_retries`.
    pub failures: u32,
    /// The error of the last failure, or an empty string.
    pub error: String,
    /// The number of deliveries so far. A delayed message that has been delivered before blocks its
    /// ordered key.
    pub attempts: u32,
    pub buried: bool,
    /// The message's own time to run. `None` uses the queue's processing timeout.
    pub timeout: Option<Seconds>,
    /// Set if the message is a dead letter.
    pub dead_letter: Option<ImportedDeadLetter>,
}

/// The dead-letter details of an imported message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedDeadLetter {
    /// The source queue, which need not exist yet.
    pub queue: TubeName,
    pub reason: DeadLetterReason,
    /// The time since the message became a dead letter.
    pub age_ms: u64,
    /// The failure count when the message became a dead letter.
    pub failures: u32,
}

/// Where a sent or released message is placed among the messages of equal priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum QueuePosition {
    /// A new message is placed in order of arrival. A released message keeps its position.
    #[default]
    Default,
    /// Behind the other messages, except those placed with `Front`.
    Back,
    /// Ahead of earlier `Front` messages, but behind all others. It therefore acts as the front
    /// only in a priority that is used for nothing else.
    Front,
}

/// Identifies a request, so that a retry returns the original result instead of taking effect
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The hash of the key that the client chose. It is the same for all callers.
    pub hash: [u64; 2],
    /// The hash of the key together with the caller's identity. It replaces `hash`, unless a record
    /// already exists under `hash`.
    pub scoped_hash: Option<[u64; 2]>,
    /// A hash of the request's content. Reusing a key with a different fingerprint fails with
    /// `KeyReused`.
    pub fingerprint: u64,
}

/// Delivers ready messages from a queue, or waits until there are some.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullCommand {
    pub tube: TubeName,
    /// The maximum number of messages to deliver. 0 is treated as 1.
    pub messages_max: u32,
    /// The maximum total size of the bodies. The first message is delivered whatever its size.
    pub bytes_max: u64,
    /// The visibility timeout. `None` uses each message's time to run or the queue's processing
    /// timeout.
    pub timeout: Option<Seconds>,
    /// How long to wait for the first message. `None` waits indefinitely.
    pub wait: Option<Seconds>,
    /// Whether the messages are leased instead of reserved by the session. A lease survives the
    /// loss of the connection or the node, and lasts until it is settled or times out.
    pub lease: bool,
    /// Leases that are granted later than this are provisional, as are all for which the pull has
    /// waited. They need a [`Disposition::Confirm`] before a client may receive them.
    pub provisional_after: Option<Timestamp>,
    /// Lets the state machine recognize a retry of this request.
    pub idempotency_key: Option<IdempotencyKey>,
    /// Delivers only this message, ahead of its turn, if the queue's limits and the message's key
    /// allow it. Such a pull never waits.
    pub only_message: Option<JobId>,
    /// Delivers consecutive messages of an ordered key together, instead of one at a time.
    pub consecutive: bool,
    /// The worker that pulls.
    pub worker: Option<Arc<WorkerInfo>>,
}

impl PullCommand {
    /// Returns a pull that waits indefinitely for one message and reserves it for the session. To
    /// build another kind of pull, override fields of the result.
    pub fn new(tube: TubeName, worker: Arc<WorkerInfo>) -> Self {
        Self {
            tube,
            messages_max: 1,
            bytes_max: limits::PULLED_BYTES_MAX,
            timeout: None,
            wait: None,
            lease: false,
            provisional_after: None,
            idempotency_key: None,
            only_message: None,
            consecutive: false,
            worker: Some(worker),
        }
    }
}

/// Reports the outcome of deliveries. Any session can settle a message, but normally only with its
/// latest attempt number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettleCommand {
    /// The queue that delivered the messages. Its dead letters in other queues can be acknowledged
    /// too.
    pub tube: TubeName,
    /// The settlements are applied in order.
    pub items: Vec<Settlement>,
    /// Whether the attempt numbers come from SQS receipt handles, which outlast their delivery.
    pub receipt_handles: bool,
}

impl SettleCommand {
    /// Returns whether the command confirms provisional leases.
    pub(crate) fn is_confirmation(&self) -> bool {
        let first = self.items.first();
        first.is_some_and(|item| item.disposition == Disposition::Confirm)
    }
}

/// The outcome that a worker reports for one delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settlement {
    pub job: JobId,
    /// The attempt number of the delivery.
    pub attempt: u32,
    pub disposition: Disposition,
    /// The worker's HTTP status and error text. They are recorded only in message history.
    pub response: Option<WorkerResponse>,
}

/// The details of a worker's or a webhook receiver's result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkerResponse {
    /// The HTTP status, if the receiver responded.
    pub status: Option<u16>,
    /// The error to record in history if the message is released, so that the request does not
    /// count as a failure.
    pub error: String,
    /// See [`Attempt::full_error`](super::Attempt::full_error).
    pub full_error: String,
}

/// What a settlement does with its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// Removes the message as completed.
    Ack,
    /// Counts a failure. The message is retried later, or is dead if it has exhausted its retries.
    Fail {
        /// The minimum delay before the retry. A longer backoff takes precedence.
        delay_ms: u64,
        /// The worker's description of the failure.
        error: String,
    },
    /// Returns the message to the queue without counting a failure.
    Release {
        /// How long the message is delayed before it becomes ready.
        delay_ms: u64,
        /// Ignored for a message of an ordered key, which keeps its position.
        position: QueuePosition,
        /// The new priority. `None` keeps the current one.
        priority: Option<Priority>,
    },
    /// Sets the delivery's deadline to this many seconds from now, at most 12 hours. 0 uses the
    /// lease's original length.
    Extend(Seconds),
    /// Skips the remaining retries, so that the message is dead-lettered, buried or dropped at
    /// once.
    Reject {
        /// The worker's reason for the rejection.
        error: String,
    },
    /// Gives a provisional lease its full timeout, and leaves any other delivery unchanged. All
    /// items of the command must be confirmations. If one of the deliveries has ended, none is
    /// confirmed.
    Confirm,
    /// Records an error, and changes nothing else. The attempt 0 means the latest one of a message
    /// that still exists. Any other is that of a message in the queue's history.
    Report(FailureReport),
    /// Records that a failed job in the queue's history has been dealt with.
    Resolve(FailureResolution, CheckedExit),
    /// Sets or clears the job name that the queue reports as failing often. This and the following
    /// variants apply to the queue instead of one job.
    FailingName(Option<String>),
    /// Records that the leader has resolved the queue's failed jobs whose later run finished before
    /// `until`. It could not decide that for some jobs that failed before `unchecked_until`.
    Reviewed {
        until: Timestamp,
        unchecked_until: Timestamp,
    },
    /// Dismisses the queue's expired failed jobs, up to this value of
    /// [`FailedJobCounters::expired`](super::FailedJobCounters::expired).
    DismissExpired(u64),
}

/// An error that a worker reports separately from the command that ends the delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailureReport {
    pub error: String,
    /// Whether the framework tries the job again, even if the worker deletes it.
    pub will_retry: bool,
    /// A reference to the history record of the job's deletion. Set if the job was deleted before
    /// this report arrived and is still counted as a success.
    pub exit: Option<CheckedExit>,
    /// The attempt that must still be the latest one of a message that exists. Otherwise the
    /// outcome is [`Stale`](super::SettleOutcome::Stale).
    pub expected_attempt: Option<u32>,
}

/// Applies one operation to many messages, or to jobs of a plain tube.
///
/// The state machine skips a message that no longer matches `phase` or `cutoff`. It also skips
/// messages in flight, unless a deletion includes them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BulkCommand {
    /// The queue or tube. The command also applies to its dead letters in other queues.
    pub tube: TubeName,
    pub jobs: Vec<JobId>,
    /// The phase in which a message must still be. `None` accepts any phase.
    pub phase: Option<Phase>,
    /// The point at which the messages were selected.
    pub cutoff: Cutoff,
    pub action: BulkOperation,
}

/// What a [`BulkCommand`] does to each message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BulkOperation {
    Delete {
        /// Whether messages that workers are processing are deleted too.
        include_in_flight: bool,
    },
    /// Makes the message ready and resets its failure count. A dead letter in another queue returns
    /// to the command's queue.
    Retry,
    /// Returns a dead letter to its source queue, unless that is closed or no longer exists.
    Redrive,
    /// Moves the message to the back of the named queue or tube.
    Move(TubeName),
    /// Makes a job whose reservation is orphaned ready. This does not count as a failure.
    Release,
}

/// The point in the log at which messages were selected. A bulk command skips messages that were
/// sent, buried or moved later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cutoff {
    /// The next job ID at that point. Messages with this ID or a higher one did not exist yet.
    pub next_job: u64,
    /// The next sequence number at that point. Burials and arrivals with this number or a higher
    /// one happened later.
    pub next_sequence: u64,
}

/// The state of a message, as used in listings and selections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// Due, and waiting for a worker.
    Ready,
    /// Waiting for a delay or a retry backoff to end.
    Delayed,
    /// Leased or reserved by a worker.
    InFlight,
    /// Buried or, from the point of view of its source queue, moved to a dead-letter queue.
    Dead,
}

/// Creates, replaces or removes a document, by compare-and-swap on its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplaceDocument {
    pub kind: DocumentKind,
    pub name: String,
    /// The expected current version, or 0 if the document must not exist.
    pub version: u64,
    /// The new content. `None` removes the document.
    pub value: Option<Bytes>,
    /// A message to send atomically with the write. If the message is refused, the document is not
    /// changed.
    pub send: Option<SendCommand>,
}
