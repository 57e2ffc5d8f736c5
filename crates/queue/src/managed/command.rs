use std::sync::Arc;

use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, TubeName};

use super::{DeadLetterReason, DocumentKind, Policy};
use crate::WorkerInfo;

/// Makes a tube a queue, or gives a queue another policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetQueue {
    /// Which. A tube that does not exist is made.
    pub tube: TubeName,
    /// The version that it must have: 0 if it must be no queue yet, `None` if it does not matter.
    pub version: Option<u64>,
    /// All of it.
    pub policy: Policy,
    /// A random number; what is drawn in this queue is drawn with it. Kept from the first time.
    pub salt: u64,
    /// What the doors note about it. Opaque here.
    pub annotations: Bytes,
}

/// Makes a queue a plain tube again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropQueue {
    /// Which.
    pub tube: TubeName,
    /// The version that it must have; `None` if it does not matter.
    pub version: Option<u64>,
    /// Deletes its messages, too (level 3). Without it the queue must be empty.
    pub purge: Option<Purge>,
}

/// The condition under which a queue is deleted with its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Purge {
    /// The value that [`Totals::arrivals`](super::Totals::arrivals) must still have, so that no message is
    /// deleted that the operator has not seen. `None` deletes unconditionally.
    pub arrivals: Option<u64>,
}

/// Puts messages into a queue. Each is taken or refused by itself, except that from level 4 a refusal also applies
/// to the later messages of an ordered key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendCommand {
    /// Into which queue.
    pub tube: TubeName,
    /// By which a repeated request is known.
    pub idempotency_key: Option<IdempotencyKey>,
    /// In their order.
    pub messages: Vec<Message>,
}

/// A new message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Its content.
    pub body: Bytes,
    /// Its urgency.
    pub priority: Priority,
    /// Milliseconds that it stays delayed.
    pub delay_ms: u64,
    /// Its place among those of equal priority.
    pub position: QueuePosition,
    /// Whose turn it is part of.
    pub key: Option<String>,
    /// For people and filters; ascending, each name once.
    pub labels: Vec<(String, String)>,
    /// By which a second one of the same is known.
    pub dedup: Option<Dedup>,
    /// The state that it had in a backup (level 3).
    pub imported: Option<Box<ImportedState>>,
    /// The length of the metadata at the end of `body`. It is stored with the body, but is not delivered as part of it
    /// (level 3).
    pub trailer_bytes: u32,
    /// Delays it until the delayed messages of its key are due, so that it cannot overtake them (level 3).
    pub keeps_key_order: bool,
    /// Its own time to run; `None` follows the queue's processing timeout (level 4).
    pub ttr: Option<Seconds>,
}

impl Message {
    /// The feature level that it requires.
    pub fn level(&self) -> u32 {
        if self.ttr.is_some() {
            return crate::LEVEL_4;
        }
        let has_full_window = self
            .dedup
            .is_some_and(|dedup| dedup.mode == DedupMode::FullWindow);
        match self.imported.is_some()
            || self.trailer_bytes > 0
            || self.keeps_key_order
            || has_full_window
        {
            true => crate::LEVEL_3,
            false => 2,
        }
    }
}

/// The state of a message that is imported from a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportedState {
    /// Failures that count against its retries.
    pub failures: u32,
    /// The error of the last failure.
    pub error: String,
    /// Deliveries so far. A delayed message that has had one blocks its ordered key.
    pub attempts: u32,
    /// Whether it is buried.
    pub buried: bool,
    /// Its own time to run; `None` follows the queue's processing timeout.
    pub timeout: Option<Seconds>,
    /// Where it died, if it is a dead letter.
    pub dead_letter: Option<ImportedDeadLetter>,
}

/// The origin of an imported dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedDeadLetter {
    /// The source queue, which need not exist yet.
    pub queue: TubeName,
    /// Why it died.
    pub reason: DeadLetterReason,
    /// Milliseconds since then.
    pub age_ms: u64,
    /// Its failures at that time.
    pub failures: u32,
}

/// A place among messages of equal priority; the smallest is served first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum QueuePosition {
    /// By its id; a message that returns gets its old place.
    #[default]
    Default,
    /// Behind all that are there.
    Back,
    /// Before all that were placed so, newest first. Behind every other: only for a priority that has
    /// nothing else.
    Front,
}

/// By which a second message of the same is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dedup {
    /// Of what the sender called it.
    pub hash: [u64; 2],
    /// How long that is remembered.
    pub mode: DedupMode,
    /// The same in milliseconds, for [`DedupMode::Window`] and [`DedupMode::FullWindow`].
    pub window_ms: u64,
}

/// How long a message is remembered as there. Never after it was buried, dead, dropped, deleted or
/// moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DedupMode {
    /// For a time.
    Window,
    /// Until it is delivered first.
    UntilStarted,
    /// Until it is done.
    UntilDone,
    /// For a time, even if it dies or is moved, unless an operator deletes it (level 3).
    FullWindow,
}

/// By which a repeated request is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// Of who asks, and what he calls it.
    pub hash: [u64; 2],
    /// The hash of the key together with the caller's identity. It replaces `hash` from feature level 3.
    pub scoped_hash: Option<[u64; 2]>,
    /// Of what is asked: the same name must mean the same.
    pub fingerprint: u64,
}

/// Takes messages, or waits for some.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullCommand {
    /// From which queue.
    pub tube: TubeName,
    /// At most so many.
    pub messages_max: u32,
    /// Bodies of so many bytes together; one message always comes.
    pub bytes_max: u64,
    /// How long each may be kept; `None`: as long as the message says.
    pub timeout: Option<Seconds>,
    /// How long to wait for the first; `None` is without end.
    pub wait: Option<Seconds>,
    /// Whether the messages are leased: then only a settlement or time ends that, never the end of a
    /// connection or a node. Else the session holds them.
    pub lease: bool,
    /// By which a repeated request is known.
    pub idempotency_key: Option<IdempotencyKey>,
    /// Takes this message out of turn, if the queue's limits and its key allow it, and never waits (level 3).
    pub only_message: Option<JobId>,
    /// Takes consecutive messages of an ordered key together (level 3).
    pub consecutive: bool,
    /// Who pulls. Ignored below level 3.
    pub worker: Option<Arc<WorkerInfo>>,
}

/// Says what became of messages. Whoever names the newest attempt is heard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettleCommand {
    /// Of which queue. A message that died from there is reached, too.
    pub tube: TubeName,
    /// One after the other.
    pub items: Vec<Settlement>,
}

/// What became of one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settlement {
    /// Which.
    pub job: JobId,
    /// Which delivery of it.
    pub attempt: u32,
    /// How it ended.
    pub disposition: Disposition,
    /// For history, if the delivery was a webhook.
    pub response: Option<WebhookResponse>,
}

/// The result of a webhook request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebhookResponse {
    /// The HTTP status, if the receiver responded.
    pub status: Option<u16>,
    /// The error of a request that does not count as a failure of the message.
    pub error: String,
}

/// How a delivery ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// The work is done.
    Ack,
    /// It failed: the message is tried again later, or dies.
    Fail {
        /// Milliseconds that it stays away at least.
        delay_ms: u64,
        /// Why, in the worker's words.
        error: String,
    },
    /// It was not tried: that is no failure.
    Release {
        /// Milliseconds that it stays delayed.
        delay_ms: u64,
        /// Its place.
        position: QueuePosition,
        /// Its new urgency; `None` leaves it.
        priority: Option<Priority>,
    },
    /// It goes on: so many seconds from now.
    Extend(Seconds),
    /// It will never succeed.
    Reject {
        /// Why, in the worker's words.
        error: String,
    },
}

/// Does something to many messages, or plain jobs. Looks at each again: one that is held, or is not as
/// it was when it was chosen, is left alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BulkCommand {
    /// Of which tube. Messages that died from there are reached, too.
    pub tube: TubeName,
    /// Which.
    pub jobs: Vec<JobId>,
    /// In which phase they must be; `None` if it does not matter.
    pub phase: Option<Phase>,
    /// When they were chosen.
    pub cutoff: Cutoff,
    /// What to do.
    pub action: BulkOperation,
}

/// What is done to each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BulkOperation {
    /// It is gone; also a held one if `held`.
    Delete {
        /// Whether somebody's work may be cut off.
        include_in_flight: bool,
    },
    /// It is ready, as if it had never failed.
    Retry,
    /// A dead one returns to where it died.
    Redrive,
    /// It goes behind all that are in that tube.
    Move(TubeName),
}

/// The moment of a choice: what was sent, buried or moved later was not meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cutoff {
    /// Ids from this one on were not there.
    pub next_job: u64,
    /// Burials and arrivals from this number on had not happened.
    pub next_sequence: u64,
}

/// Where a message is in its life, as people choose by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// May be delivered.
    Ready,
    /// Will be ready later.
    Delayed,
    /// With a worker.
    InFlight,
    /// Laid aside, or in the dead-letter queue.
    Dead,
}

/// Replaces a document, if it is still the one that the writer knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplaceDocument {
    /// What it is.
    pub kind: DocumentKind,
    /// What it is called.
    pub name: String,
    /// The version that it must have; 0 if it must not exist.
    pub version: u64,
    /// Its new content; `None` removes it.
    pub value: Option<Bytes>,
    /// A message that is sent in the same step. If it is refused nothing changes.
    pub send: Option<SendCommand>,
}
