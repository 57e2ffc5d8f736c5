use trellis_types::JobId;

/// What a managed queue answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ManagedReply {
    /// The queue has this version.
    QueueSet {
        /// A new one, unless nothing had to change.
        version: u64,
    },
    /// The queue is deleted, or will be when its messages are (`DropQueue`).
    QueueDropped,
    /// For each message, in order.
    Sent(Vec<SendOutcome>),
    /// What is delivered; perhaps nothing.
    Pulled(Vec<PulledMessage>),
    /// For each settlement, in order.
    Settled(Vec<SettleOutcome>),
    /// So many messages were changed.
    BulkApplied(u32),
    /// The document has this version; 0 if it is gone.
    DocumentReplaced {
        /// A new one.
        version: u64,
        /// What became of the message that went with it.
        sent: Option<SendOutcome>,
    },
    /// Nothing was done.
    Refused(QueueError),
}

/// Why something was not done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum QueueError {
    /// There is no such queue.
    NoQueue,
    /// It has another version: this one, 0 if there is none.
    Conflict(u64),
    /// The dead-letter queue does not exist.
    NoDeadLetterQueue,
    /// The dead-letter queue leads back here.
    DeadLetterLoop,
    /// It has messages.
    NotEmpty,
    /// It is the dead-letter queue of others.
    InUse,
    /// It is being deleted.
    Deleting,
    /// There are as many queues, tubes or documents as may be.
    TooMany,
    /// The queue has as many messages or bytes as it may have.
    QueueFull,
    /// The queue takes nothing.
    Closed,
    /// The queue has had as many operations today as it may have.
    OperationsLimit,
    /// The cluster is short of memory for more than the message itself.
    MemoryFull,
    /// The cluster is short of room for messages.
    StorageLow,
    /// The same request name stood for another request.
    KeyReused,
    /// Another group owns this tube: a node of that one is to be asked.
    WrongGroup,
}

/// What became of a message that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOutcome {
    /// It is there.
    New(JobId),
    /// This one is there already.
    Duplicate(JobId),
    /// It is not.
    Refused(QueueError),
}

/// A message that is delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PulledMessage {
    /// Which.
    pub job: JobId,
    /// Which delivery of it: with the id, the name of the lease.
    pub attempt: u32,
    /// The body's length.
    pub body_bytes: u32,
    /// Whether an earlier answer to the same request had it.
    pub replayed: bool,
}

/// What became of a settlement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettleOutcome {
    /// It took effect.
    Applied,
    /// The work was done after the delivery had ended; it is not done again.
    Late,
    /// The delivery had ended. This is the newest attempt.
    Stale(u32),
    /// There is no such message in this queue (any more).
    Unknown,
}
