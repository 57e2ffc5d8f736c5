//! Message history (docs/adr/0019). In code it is the *archive*, because [`History`](super::History) names statistics.

use std::sync::Arc;

use trellis_types::{JobId, Priority, Seconds, Timestamp, TubeName};

use crate::{TubeId, WorkerInfo};

/// The end of a delivery, the end of a message's stay in a queue, or both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryRecord {
    /// The message.
    pub job: JobId,
    /// When it happened.
    pub at: Timestamp,
    /// The delivery that ended.
    pub attempt: Option<Attempt>,
    /// The message as it left the queue.
    pub exit: Option<MessageExit>,
}

/// A delivery that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// Counts the deliveries of the message from 1.
    pub number: u32,
    /// When it began.
    pub started: Timestamp,
    /// Who had the message, if that is known.
    pub worker: Option<Arc<WorkerInfo>>,
    /// How it ended.
    pub outcome: AttemptOutcome,
    /// The error, if one was reported.
    pub error: String,
    /// The status with which a webhook receiver responded.
    pub http_status: Option<u16>,
}

/// How a delivery ended. The numbers are part of the stored format and of the digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The worker acknowledged the message.
    Done = 1,
    /// The worker reported a failure.
    Failed = 2,
    /// The worker rejected the message.
    Rejected = 3,
    /// The worker returned the message without a failure.
    Released = 4,
    /// The worker buried the message.
    Buried = 5,
    /// The worker did not settle the message in time.
    TimedOut = 6,
    /// The worker's connection broke.
    Disconnected = 7,
    /// A fault of the cluster ended it.
    Interrupted = 8,
    /// The message never reached the worker.
    Undelivered = 9,
    /// An operator deleted the message.
    Cancelled = 10,
}

/// A message as it left a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageExit {
    /// How it left.
    pub reason: ExitReason,
    /// When it was sent.
    pub created: Timestamp,
    /// Its priority.
    pub priority: Priority,
    /// Its own time to run; 0 if it followed the queue's processing timeout, or left below level 4.
    pub ttr: Seconds,
    /// Its deliveries so far.
    pub attempts: u32,
    /// Its failures in this queue.
    pub failures: u32,
    /// The error of its last failure.
    pub error: String,
    /// Its key.
    pub key: Option<String>,
    /// Its labels.
    pub labels: Vec<(String, String)>,
    /// The length of its stored body, including the trailer.
    pub body_bytes: u32,
    /// See [`Message::trailer_bytes`](super::Message::trailer_bytes).
    pub trailer_bytes: u32,
    /// Whether the body is stored with the record.
    pub keeps_body: bool,
}

/// How a message left a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// A worker acknowledged it.
    Done,
    /// It failed for the last time and was discarded.
    Dropped,
    /// It exceeded the retention period.
    Expired,
    /// An operator deleted it.
    Deleted,
    /// It went to this queue or tube.
    Moved(TubeName),
}

/// A record and where it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentRecord {
    /// The number of its segment.
    pub segment: u64,
    /// Its position in that segment, from 0.
    pub position: u64,
    /// The record.
    pub record: HistoryRecord,
}

/// Describes a run of one queue's records, which are deleted together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistorySegment {
    /// The time of the first record.
    pub first_at: Timestamp,
    /// The time of the last record.
    pub last_at: Timestamp,
    /// The lowest message ID.
    pub lowest_job: u64,
    /// The highest message ID.
    pub highest_job: u64,
    /// The number of records.
    pub records: u64,
    /// Their size, with bodies.
    pub bytes: u64,
    /// The sum of their fingerprints, which makes them part of the digest.
    pub hash: u64,
}

impl HistorySegment {
    /// Whether it can have records of this message.
    pub fn covers(&self, job: JobId) -> bool {
        (self.lowest_job..=self.highest_job).contains(&job.0)
    }
}

/// The row of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistorySegmentRow {
    /// Its queue.
    pub tube: TubeId,
    /// Ascending over all queues, and never reused.
    pub number: u64,
    /// The rest.
    pub segment: HistorySegment,
}

/// What a queue has kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryView {
    /// Everything that happened after this time is recorded.
    pub complete_since: Timestamp,
    /// The size of the records.
    pub bytes: u64,
    /// Whether nothing is recorded now, for lack of disk space.
    pub is_suspended: bool,
}
