//! What of managed queues lies in rows. Each is the whole of its thing, so the machine keeps the same
//! types in memory.

use std::sync::Arc;

use bytes::Bytes;
use trellis_types::{JobId, Seconds, SessionId, Timestamp, TubeName};

use super::{DedupMode, Policy};
use crate::{TubeId, WorkerInfo};

/// A queue's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueRow {
    /// Its tube.
    pub tube: TubeId,
    /// The rest.
    pub config: QueueConfig,
}

/// What makes a tube a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueConfig {
    /// Another one after each change.
    pub version: u64,
    /// What is drawn in this queue is drawn with it.
    pub salt: u64,
    /// Its settings.
    pub policy: Policy,
    /// What the doors note about it.
    pub annotations: Bytes,
    /// Its messages are being deleted; the queue goes with the last one.
    pub deleting: bool,
}

impl QueueConfig {
    /// Whether its notes say more than SQS settings, which come after the consumer. `apply` does not depend on it.
    pub fn may_have_consumer(&self) -> bool {
        !self.annotations.is_empty() && !self.annotations.starts_with(br#"{"sqs":"#)
    }
}

/// What a queue counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CountersRow {
    /// Its tube.
    pub tube: TubeId,
    /// The rest.
    pub counters: Counters,
}

/// What changes with every message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Since the queue was made.
    pub totals: Totals,
    /// The last order number that was given out.
    pub last_order: u64,
    /// How quickly messages started lately.
    pub token_bucket: TokenBucket,
    /// When messages are next looked at for their age; 0 if there is none that could be too old.
    pub retention_check_at: Timestamp,
    /// The order number of the turn that messages without a key share in a fair queue.
    pub unkeyed_order: u64,
    /// Message history is complete after this time. 0 if the queue has never kept any.
    pub history_complete_since: Timestamp,
    /// As [`MetaRow::fault_sequence`](crate::MetaRow::fault_sequence), for faults of this queue alone. 0 below level 4.
    pub fault_sequence: u64,
}

/// A bucket of tokens, of which each start takes one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenBucket {
    /// When it will be full again, in microseconds of cluster time.
    pub full_at_us: u64,
    /// It is empty until then; 0 if it is not. Stored, for whether it is may not depend on who asks
    /// when.
    pub empty_until: Timestamp,
}

/// What happened to the messages of a queue. At any time `sent + moved_in` are the messages that are
/// there, and `done + dropped + expired + deleted + moved_out`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Taken in as new ones.
    pub sent: u64,
    /// Came from another queue, or were there before the policy.
    pub moved_in: u64,
    /// Delivered; more than once if they came back.
    pub delivered: u64,
    /// Ended by a worker.
    pub done: u64,
    /// Failures.
    pub failed: u64,
    /// Messages that failed too often.
    pub died: u64,
    /// Of these, those that were given up.
    pub dropped: u64,
    /// Became too old.
    pub expired: u64,
    /// Deleted by somebody who did not hold them.
    pub deleted: u64,
    /// Went to another queue.
    pub moved_out: u64,
    /// Not taken in because they were there already.
    pub duplicates: u64,
    /// What is metered: each message sent, delivered or settled, once for every 64 KiB begun.
    pub operations: u64,
}

impl Totals {
    /// Messages that have entered the queue in any way.
    pub fn arrivals(&self) -> u64 {
        self.sent.saturating_add(self.moved_in)
    }

    /// All figures, in an order that never changes.
    pub fn values(&self) -> [u64; 12] {
        [
            self.sent,
            self.moved_in,
            self.delivered,
            self.done,
            self.failed,
            self.died,
            self.dropped,
            self.expired,
            self.deleted,
            self.moved_out,
            self.duplicates,
            self.operations,
        ]
    }

    /// The same from those figures.
    pub fn from_values(values: [u64; 12]) -> Self {
        let [
            sent,
            moved_in,
            delivered,
            done,
            failed,
            died,
            dropped,
            expired,
            deleted,
            moved_out,
            duplicates,
            operations,
        ] = values;
        Self {
            sent,
            moved_in,
            delivered,
            done,
            failed,
            died,
            dropped,
            expired,
            deleted,
            moved_out,
            duplicates,
            operations,
        }
    }

    /// The sum of both.
    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        let mut values = self.values();
        for (value, addend) in values.iter_mut().zip(other.values()) {
            *value = value.saturating_add(addend);
        }
        Self::from_values(values)
    }

    /// What was added since `earlier`.
    pub fn since(&self, earlier: &Self) -> Self {
        let mut values = self.values();
        for (value, before) in values.iter_mut().zip(earlier.values()) {
            *value = value.saturating_sub(before);
        }
        Self::from_values(values)
    }
}

/// What a queue remembers of its past in steps of one length.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeSeriesRow {
    /// Its tube.
    pub tube: TubeId,
    /// How long a step is.
    pub resolution: Resolution,
    /// The rest.
    pub series: TimeSeries,
}

/// How long a step of the past is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Resolution {
    /// Sixty of them are remembered.
    Minute,
    /// A week.
    Hour,
    /// Five weeks.
    Day,
}

impl Resolution {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Minute, Self::Hour, Self::Day];

    /// Its length in milliseconds.
    pub const fn ms(self) -> u64 {
        match self {
            Self::Minute => 60_000,
            Self::Hour => 3_600_000,
            Self::Day => 86_400_000,
        }
    }

    /// The number of the step in which this moment lies.
    pub fn bucket_at(self, time: Timestamp) -> u64 {
        time.0.checked_div(self.ms()).unwrap_or_default()
    }

    /// How many steps are remembered.
    pub const fn buckets_kept(self) -> u64 {
        match self {
            Self::Minute => 60,
            Self::Hour => 168,
            Self::Day => 35,
        }
    }
}

/// The past in steps of one length. Changes only when something happens in a new step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeSeries {
    /// The step in which something happened last; its number since the beginning of cluster time.
    pub current_bucket: u64,
    /// The totals when it began.
    pub totals_at_start: Totals,
    /// Earlier steps in which something happened, ascending.
    pub closed: Vec<TimeBucket>,
}

/// One step of the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeBucket {
    /// Its number since the beginning of cluster time.
    pub number: u64,
    /// What happened in it.
    pub totals: Totals,
}

/// What is special about one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttributesRow {
    /// Which.
    pub job: JobId,
    /// The rest.
    pub attributes: Attributes,
}

/// What is special about one message. One that never failed and was sent without any of this has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// How often it has failed since it came here, or was retried.
    pub failures: u32,
    /// What a worker said of the last failure.
    pub error: String,
    /// The lane that it stands in.
    pub message_group: Option<MessageGroupId>,
    /// For people and filters.
    pub labels: Vec<(String, String)>,
    /// The memo that keeps a second one of the same away, and how long.
    pub dedup: Option<([u64; 2], DedupMode)>,
    /// When it came, if that was not when it was sent.
    pub arrival: Option<Arrival>,
    /// That it died, and where.
    pub dead_letter: Option<DeadLetterInfo>,
    /// When the first delivery that failed began; 0 if none has (level 3).
    pub first_delivered: Timestamp,
}

/// When a message came from another queue or first became due: the start of its retention period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// The moment.
    pub at: Timestamp,
    /// Its number among burials, holds and the like.
    pub sequence: u64,
}

/// The death of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterInfo {
    /// In which queue.
    pub queue: TubeName,
    /// The same: one that was made again is another. 0 after an import, when only the name is known.
    pub tube: TubeId,
    /// Why.
    pub reason: DeadLetterReason,
    /// When.
    pub at: Timestamp,
    /// After how many failures.
    pub failures: u32,
    /// The number of its last delivery in that queue; 0 if it died below feature level 3.
    pub attempt: u32,
}

/// Why a message died.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DeadLetterReason {
    /// It failed too often.
    RetriesExhausted,
    /// A worker said that it will never succeed.
    Rejected,
}

/// Names a lane for as long as it has messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MessageGroupId(pub u64);

/// The messages of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageGroupRow {
    /// Its own name.
    pub id: MessageGroupId,
    /// Its queue.
    pub tube: TubeId,
    /// Its key.
    pub key: String,
    /// Under which order number it shows its first message, where keys take turns; else 0.
    pub order: u64,
}

/// A remembered request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DedupRow {
    /// Of the request and its queue.
    pub hash: [u64; 2],
    /// The rest.
    pub record: DedupRecord,
}

/// What a request stood for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DedupRecord {
    /// Of the request's content.
    pub fingerprint: u64,
    /// When it is forgotten; the end of time if something else decides.
    pub expires_at: Timestamp,
    /// Its messages, each at its place in the request.
    pub messages: Vec<DedupItem>,
    /// Who waits for messages under this name.
    pub waiter: Option<SessionId>,
}

/// One message of a remembered request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DedupItem {
    /// Its place in the request.
    pub index: u32,
    /// Which it is.
    pub job: JobId,
    /// Which delivery of it; 0 for one that was sent.
    pub attempt: u32,
    /// Whether it was a duplicate.
    pub duplicate: bool,
}

/// Names a document as long as it exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct DocumentId(pub u64);

/// A small named value that nobody looks into here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocumentRow {
    /// Its own name.
    pub id: DocumentId,
    /// The rest.
    pub document: Document,
}

/// A small named value with a version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    /// What it is.
    pub kind: DocumentKind,
    /// What it is called; unique among those of its kind.
    pub name: String,
    /// Another one after each change.
    pub version: u64,
    /// Its content.
    pub value: Bytes,
}

/// What a document is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum DocumentKind {
    /// A token of the HTTP API.
    Token,
    /// A schedule.
    Schedule,
    /// What holds for the whole cluster.
    Setting,
    /// What somebody pulled who has no connection that would know of it.
    Pull,
    /// The move tasks of a queue (level 3).
    Task,
}

/// How a pull waits: what a [`WaitRow`](crate::WaitRow) has beside the names of tubes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullOptions {
    /// At most so many messages.
    pub messages_max: u32,
    /// Bodies of so many bytes together.
    pub bytes_max: u64,
    /// How long each may be kept.
    pub timeout: Option<Seconds>,
    /// Whether they are leased.
    pub lease: bool,
    /// See [`Pull::runs`](super::Pull::runs).
    pub consecutive: bool,
    /// The memo of the request.
    pub dedup_key: Option<[u64; 2]>,
    /// Of the request's content; 0 without a memo.
    pub fingerprint: u64,
    /// Who waits (level 3).
    pub worker: Option<Arc<WorkerInfo>>,
}
