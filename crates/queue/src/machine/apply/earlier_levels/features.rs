//! The features at or below the serving level. Only `queue` and `store` may name them.

/// Invokes the macro `$define` with these rows, followed by the `$newer` ones.
macro_rules! with_earlier_features {
    ($define:ident { $($newer:tt)* }) => { $define! {
        /// A reservation records its start, and does not count if no client received it.
        UndeliveredReservations = 2,

        /// The messages of an ordered key are delivered in order of arrival (ADR 0016).
        ArrivalOrder = 3,
        /// In a fair queue, the messages without a key share one turn.
        SharedTurn = 3,
        /// A bulk action moves messages in order of arrival, and only if the target has room for
        /// all.
        AtomicBulkActions = 3,
        /// A delayed message stays delayed when it is moved to another queue.
        DelayedMoves = 3,
        /// One command deletes a queue together with its messages.
        PurgeOnDelete = 3,
        /// A delivery that a cluster fault interrupts costs no attempt (ADR 0015).
        ExcusedFaults = 3,
        /// A timeout or a lost connection is stored as the message's error.
        AbandonErrors = 3,
        /// A dead letter keeps its source, which cannot end its deliveries in another queue.
        DeadLetterOwnership = 3,
        /// A queue can keep finished messages and attempts.
        MessageHistory = 3,
        /// Sessions and pulls record the protocol and address of their worker.
        WorkerIdentity = 3,
        /// A pull can name its message.
        PullById = 3,
        /// A pull can take several messages of one ordered key.
        ConsecutivePulls = 3,
        /// Memory is limited in bytes instead of items, and pulls go on when it is full.
        MemoryAccounting = 3,
        /// The idempotency key of a send or pull belongs to its caller.
        ScopedMessageKeys = 3,
        /// A message that fails keeps the time of its first delivery.
        FirstDeliveryTime = 3,
        /// Retention starts when a message is first due, and not when it is sent.
        RetentionAfterDelay = 3,
        /// A send can restore the failures and the state of a message from a backup.
        ImportedState = 3,
        /// A message follows the current processing timeout of its queue, and not a copy.
        CurrentTimeout = 3,
        /// The SQS protocol: access keys, trailers, move tasks and the rules of FIFO sends.
        Sqs = 3,

        /// Reservations outlast a session that the cluster ends, and can be claimed (ADR 0021).
        OrphanedReservations = 4,
        /// A tube's pause outlasts the sessions that the cluster ends.
        KeptPauses = 4,
        /// A proxy can resume a session on another node (ADR 0022).
        ResumableSessions = 4,
        /// Each message expires when its retention ends, and not at a periodic check.
        ExactRetention = 4,
        /// A fault can be recorded for one queue.
        QueueFaults = 4,
        /// If a send refuses a message of an ordered key, it refuses the key's later ones.
        OrderedRefusals = 4,
        /// A converted job reserves the memory for a failure only when it first fails.
        LazyConversion = 4,
        /// A recreated queue is the source of its predecessor's dead letters.
        RedriveByName = 4,
        /// A timer removes expired deduplication records.
        DedupSweep = 4,
        /// The idempotency key of a pull lasts as long as that of a send.
        PullKeyWindow = 4,
        /// Pulls and settlements over SQS follow its rules for receipt handles.
        ReceiptHandles = 4,
        /// A queue records its latest failure.
        LastFailure = 4,
        /// A sent message can have its own time to run, which the history keeps.
        MessageTtr = 4,
        /// A job records when it became ready.
        ReadyTime = 4,
        /// A tube records when its last pause ended.
        PauseEndTime = 4,
        /// Deleting a queue ends the pause of its tube.
        DeletionEndsPause = 4,
        /// A group records the clusters that it replaces, and skips their IDs.
        ReplacedClusters = 4,
        /// The cluster can limit the jobs of each tube that has no limit of its own.
        DefaultMessagesMax = 4,

        /// The incarnation that stands for the holder of orphaned reservations cannot be opened.
        ReservedIncarnation = 5,
        /// The waiters of a node that applies entries late get only the jobs that nobody else
        /// takes.
        LaggingNodes = 5,
        /// A lease that may not reach its client ends early unless it is confirmed (ADR 0025).
        ProvisionalLeases = 5,
        /// New settings reach a backlog in steps, as does the deletion of messages in flight (ADR
        /// 0028).
        SteppedChanges = 5,
        /// An operator's pause keeps its tube in existence.
        LastingPauses = 5,
        /// A worker can report an error apart from settling the message (ADR 0040).
        FailureReports = 5,
        /// History records the burial of an exhausted message, and each kick or retry.
        HistoryEvents = 5,
        /// A queue can take keys, labels and deduplication IDs from bodies, and counts the messages
        /// that lack them (ADR 0030).
        BodyRules = 5,
        /// A key can have a rate and a cap, and a fair queue prefers the key with the fewest
        /// messages in flight.
        KeyIsolation = 5,

        /// The replicated state records how far each node lags in applying the log. `apply` can
        /// then give a job that no other worker waits for to a worker on a lagging node, without
        /// waiting for a `SetLag` command from the leader.
        RecordedLag = 6,
        /// A queue counts the jobs that their framework gave up on, and the releases that had no
        /// error. Its history keeps long error texts, and whether each failed job was retried,
        /// dismissed or superseded (ADR 0040).
        FailedJobs = 6,
        /// In a queue with no retry limit and no retry delay, a job reserves the memory for
        /// recording a failure when it needs that memory, instead of on arrival.
        DeferredFailureMemory = 6,
        /// The store may write a job's history record without the body, and copy the body in later
        /// (ADR 0033). This does not affect the state machine.
        DeferredCopies = 6,
        /// In the deduplication mode `latest`, a message that replaces a waiting one inherits its
        /// age. The `max_wait` setting limits how long repeated replacements postpone delivery, but
        /// never shortens the delay of the original message (ADR 0030).
        TimelyReplacements = 6,
        /// If a delivery is known not to have reached a worker, the message's key gets back its
        /// round-robin turn in a fair queue, and the rate limits get back their tokens.
        KeptTurns = 6,
        /// For a worker that watches several tubes, jobs of equal priority are compared by age.
        /// Earlier levels compare their sort positions, which each queue numbers independently.
        AgeBetweenTubes = 6,
        /// A queue records the average time that its workers take for a message.
        RecordedRunTime = 6,
        /// JSON Pointers also find values in [nonstandard
        /// JSON](crate::managed::JsonDialect::Common) that common encoders write.
        CommonJson = 6,
        /// A message with a key cannot be moved to a plain tube, where it would lose the key. A
        /// queue also records when it last could not read a key from a body.
        GuardedKeys = 6,
        /// If a message has moved to a dead-letter queue and been delivered from there, an error
        /// that is reported to its original queue is not attributed to that delivery.
        ScopedReports = 6,

        /// History keeps unresolved failed jobs when it deletes the records around them, and a
        /// queue counts those that expire (ADR 0040).
        RetainedFailedJobs = 7,
        /// History keeps the start of a body that is too large to keep whole (ADR 0040).
        BodyPrefixes = 7,
        /// Tokens can have the permission `convert`, and a command that creates a queue can carry a
        /// limit on the number of queues (ADR 0042).
        AutomaticConversion = 7,

        $($newer)*
    } };
}

pub(crate) use with_earlier_features;
