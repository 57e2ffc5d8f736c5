//! Replies to the commands of managed queues.

use trellis_types::JobId;

/// The reply to a managed-queue command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ManagedReply {
    /// The queue was created or updated.
    QueueSet {
        /// The queue's version, which is new unless the command changed nothing.
        version: u64,
    },
    /// The queue has been deleted, or will be as soon as its messages are.
    QueueDropped,
    /// The outcome for each message, in request order.
    Sent(Vec<SendOutcome>),
    /// The delivered messages. The list is empty if none was available.
    Pulled(Vec<PulledMessage>),
    /// The outcome for each settlement, in request order.
    Settled(Vec<SettleOutcome>),
    /// The number of messages that a bulk command changed.
    BulkApplied(u32),
    /// The document was written or removed.
    DocumentReplaced {
        /// The new version, or 0 if the document was removed.
        version: u64,
        /// The outcome for the message that was sent with the write, if there was one.
        sent: Option<SendOutcome>,
    },
    /// The command had no effect.
    Refused(QueueError),
}

/// Why a command, or one message of a send, was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum QueueError {
    /// The queue does not exist.
    NoQueue,
    /// The expected version did not match. Contains the current version, or 0 if the queue or
    /// document does not exist.
    Conflict(u64),
    /// The dead-letter queue does not exist or is being deleted.
    NoDeadLetterQueue,
    /// The chain of dead-letter queues would lead back to this queue.
    DeadLetterLoop,
    /// The queue has messages, and the command either does not purge them or was prepared before
    /// some of them arrived. Or it has failed jobs that the command spares.
    NotEmpty,
    /// Another queue uses this one as its dead-letter queue.
    InUse,
    /// The queue is being deleted.
    Deleting,
    /// The limit on the number of queues, tubes or documents has been reached.
    TooMany,
    /// The queue's limit on messages or bytes would be exceeded.
    QueueFull,
    /// The message's key has as many messages as the queue allows.
    KeyFull,
    /// A message with a key would move to a plain tube, which cannot store keys.
    KeyWouldBeLost,
    /// The queue is closed to new messages.
    Closed,
    /// The queue's daily quota of operations would be exceeded.
    OperationsLimit,
    /// The memory limit for replicated state would be exceeded. A message without a key, labels or
    /// deduplication ID usually gets `StorageLow` instead.
    MemoryFull,
    /// The cluster has reached its limit on jobs, body bytes or memory, or is low on disk space.
    StorageLow,
    /// The idempotency key was already used for a different request.
    KeyReused,
    /// Another Raft group owns the tube, so the request must go to a node of that group.
    WrongGroup,
    /// The failed job of a copy has been resolved, or has left history, since it was read.
    Resolved,
    /// The failed job of a copy was read too long ago to tell whether it has been resolved.
    StaleCheck,
}

/// The outcome of sending one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOutcome {
    /// The message was accepted with this ID, by this request or by an earlier one with the same
    /// idempotency key.
    New(JobId),
    /// The message was ignored, because the message with this ID had the same deduplication ID.
    Duplicate(JobId),
    /// The message was accepted as `job`, and the pending message `old` was removed.
    Replaced {
        job: JobId,
        old: JobId,
    },
    Refused(QueueError),
}

impl SendOutcome {
    /// Returns the ID under which the queue has the message or its original.
    pub fn job(self) -> Result<JobId, QueueError> {
        match self {
            Self::New(job) | Self::Duplicate(job) | Self::Replaced { job, .. } => Ok(job),
            Self::Refused(error) => Err(error),
        }
    }
}

/// A message that a pull has delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PulledMessage {
    pub job: JobId,
    /// The attempt number of this delivery. Together with the message ID, it forms the lease ID.
    pub attempt: u32,
    /// The length of the stored body, including the trailer.
    pub body_bytes: u32,
    /// Whether an earlier pull with the same idempotency key began this delivery.
    pub replayed: bool,
}

/// The outcome of one settlement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettleOutcome {
    /// The settlement took effect.
    Applied,
    /// The acknowledgement arrived after the delivery had ended. The message was removed anyway, so
    /// that it is not processed again. This is also the outcome of a late visibility change over
    /// SQS.
    Late,
    /// The delivery had already ended, and nothing changed. Contains the message's latest attempt
    /// number.
    Stale(u32),
    /// The queue has no such message, or never granted that attempt.
    Unknown,
}
