//! The records and segments of message history (ADR 0019). History shows what happened to finished
//! messages and to their attempts.

use std::sync::Arc;

use trellis_types::{JobId, Priority, Seconds, Timestamp, TubeName};

use crate::{TubeId, WorkerInfo};

/// The accounted size of an index entry, without its strings.
const INDEX_BYTES: usize = 32;

/// Records that a delivery has ended, that a message has left a queue, or both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryRecord {
    pub job: JobId,
    /// The cluster time of the event.
    pub at: Timestamp,
    /// The delivery that ended.
    pub attempt: Option<Attempt>,
    /// The message's state when it left the queue.
    pub exit: Option<MessageExit>,
}

impl HistoryRecord {
    /// Returns the last attempt of a job that its worker has deleted, if an error was reported for
    /// that attempt. An error that was reported after the deletion is in a separate record, which
    /// the caller must first merge into this one.
    pub fn deleted_with_error(&self) -> Option<&Attempt> {
        let (attempt, exit) = self.attempt.as_ref().zip(self.exit.as_ref())?;
        // `Deleted` counts too: if a worker deletes a job after its TTR has expired, the exit is
        // recorded like a deletion by an operator.
        let is_deleted = matches!(exit.reason, ExitReason::Done | ExitReason::Deleted)
            && matches!(
                attempt.outcome,
                AttemptOutcome::Done | AttemptOutcome::Reported
            );
        (is_deleted && !attempt.error.is_empty()).then_some(attempt)
    }

    /// Returns whether this record shows a job that was deleted with an error, and that its
    /// framework will not retry.
    pub fn is_failed_job(&self) -> bool {
        self.deleted_with_error()
            .is_some_and(|attempt| !attempt.will_retry)
    }

    /// Returns how a failed job was resolved, or `None` if this record is not about a resolution.
    pub fn resolution(&self) -> Option<FailureResolution> {
        let outcome = self.attempt.as_ref()?.outcome;
        (FailureResolution::ALL.into_iter()).find(|resolution| resolution.event() == outcome)
    }
}

/// A delivery that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The attempt number, which counts the message's deliveries from 1.
    pub number: u32,
    /// When the delivery began, or 0 if that is unknown.
    pub started: Timestamp,
    /// The worker that had the message, if it is known.
    pub worker: Option<Arc<WorkerInfo>>,
    pub outcome: AttemptOutcome,
    /// The reported error, or an empty string.
    pub error: String,
    /// The status with which a webhook receiver responded.
    pub http_status: Option<u16>,
    /// The whole error with its trace, or an empty string if `error` has all of it.
    pub full_error: String,
    /// Whether the worker has reported that its framework tries the job again.
    pub will_retry: bool,
    /// The location of the history record of the job's deletion. Set only if this is an error
    /// report that arrived after the deletion, and changed the job from succeeded to failed.
    pub failed_exit: Option<RecordLocation>,
}

impl Attempt {
    /// Creates an attempt or event without a worker or an error.
    pub fn new(number: u32, started: Timestamp, outcome: AttemptOutcome) -> Self {
        Self {
            number,
            started,
            worker: None,
            outcome,
            error: String::new(),
            http_status: None,
            full_error: String::new(),
            will_retry: false,
            failed_exit: None,
        }
    }
}

/// Where a history record is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordLocation {
    /// The segment's number.
    pub segment: u64,
    /// The record's index within the segment.
    pub position: u64,
}

/// The location of the history record of a job's deletion, and the time at which a node read that
/// record. Commands carry this because the state machine cannot read history itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckedExit {
    pub location: RecordLocation,
    /// The cluster time at which the node read the job's records.
    pub checked_at: Timestamp,
    /// The record's [`MessageExit::stored_bytes`].
    pub bytes: u64,
}

/// Why a failed job needs no more attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureResolution {
    /// Trellis has retried the job by sending a copy of it.
    Resent,
    /// An operator has decided against a retry.
    Dismissed,
    /// A later job does the same work.
    Superseded,
}

impl FailureResolution {
    pub const ALL: [Self; 3] = [Self::Resent, Self::Dismissed, Self::Superseded];

    /// Returns the event that records this resolution.
    pub fn event(self) -> AttemptOutcome {
        match self {
            Self::Resent => AttemptOutcome::Resent,
            Self::Dismissed => AttemptOutcome::Dismissed,
            Self::Superseded => AttemptOutcome::Superseded,
        }
    }
}

/// How a delivery ended. The numbers are part of the stored format and of the digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AttemptOutcome {
    /// The worker acknowledged the message.
    Done = 1,
    /// The worker reported a failure.
    Failed = 2,
    /// The worker rejected the message.
    Rejected = 3,
    /// The worker returned the message without a failure, or closed its session normally.
    Released = 4,
    /// The worker buried the message.
    Buried = 5,
    /// The worker did not settle the message in time.
    TimedOut = 6,
    /// The worker's connection broke.
    Disconnected = 7,
    /// A cluster fault ended the delivery, so it did not count as a failure.
    Interrupted = 8,
    /// The message never reached the worker.
    Undelivered = 9,
    /// The message was deleted while it was in flight.
    Cancelled = 10,
    /// An *event*: a worker reported an error for this attempt.
    Reported = 11,
    /// An event: the message was buried, because its retries were exhausted or it was rejected.
    Died = 12,
    /// An event: a kick or a retry made the message ready.
    Retried = 13,
    /// A beanstalkd worker released the job without an error, in a queue without a retry limit.
    Postponed = 14,
    /// Trellis retried the failed job by sending a copy of it.
    Resent = 15,
    /// An operator decided not to retry the failed job.
    Dismissed = 16,
    /// The failed job needs no retry, because a later job does the same work.
    Superseded = 17,
}

impl AttemptOutcome {
    /// Returns whether the record is no delivery, but something that happened during or after the
    /// delivery with that number.
    pub fn is_event(self) -> bool {
        matches!(
            self,
            Self::Reported
                | Self::Died
                | Self::Retried
                | Self::Resent
                | Self::Dismissed
                | Self::Superseded
        )
    }
}

/// The state of a message when it left a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageExit {
    pub reason: ExitReason,
    /// When the message was sent.
    pub created: Timestamp,
    pub priority: Priority,
    /// The message's own time to run. 0 if it used the queue's processing timeout, or left below
    /// feature level 4.
    pub ttr: Seconds,
    /// The number of deliveries so far, including those in earlier queues.
    pub attempts: u32,
    /// The number of failures in this queue.
    pub failures: u32,
    /// The error of the last failure or rejection, or an empty string.
    pub error: String,
    pub key: Option<String>,
    pub labels: Vec<(String, String)>,
    /// The length of the stored body, including the trailer.
    pub body_bytes: u32,
    /// See [`Message::trailer_bytes`](super::Message::trailer_bytes).
    pub trailer_bytes: u32,
    /// Whether the store keeps a copy of the body with the record.
    pub keeps_body: bool,
    /// How many leading bytes the store keeps of a body that is too large. They only identify the
    /// job. 0 if `keeps_body` is set.
    pub prefix_bytes: u32,
}

impl MessageExit {
    /// Returns how many bytes of the body the store copies into the record.
    pub fn copied_bytes(&self) -> u32 {
        if self.keeps_body {
            self.body_bytes
        } else {
            self.prefix_bytes
        }
    }

    /// Estimates the bytes that the store writes for the body, the key and the labels. All replicas
    /// must compute the same value, so the formula is part of feature level 3.
    pub fn stored_bytes(&self) -> u64 {
        let Self {
            key,
            labels,
            // `copied_bytes` covers these fields.
            body_bytes: _,
            keeps_body: _,
            prefix_bytes: _,
            // The error is counted separately, because a later report can replace it.
            error: _,
            // The trailer (metadata appended to the body) is counted in the body's size.
            trailer_bytes: _,
            // These fields are included in the fixed size of a record.
            reason: _,
            created: _,
            priority: _,
            ttr: _,
            attempts: _,
            failures: _,
        } = self;
        let labels = labels
            .iter()
            .flat_map(|(name, value)| [INDEX_BYTES, name.len(), value.len()]);
        let key = key.iter().flat_map(|key| [INDEX_BYTES, key.len()]);
        let body = usize::try_from(self.copied_bytes()).ok();
        let bytes = labels.chain(key).chain(body).fold(0, usize::saturating_add);
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }
}

/// How a message left a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// A worker acknowledged it.
    Done,
    /// It exhausted its retries or was rejected, and the policy discarded it.
    Dropped,
    /// It exceeded the retention period.
    Expired,
    /// It was deleted without an acknowledgement.
    Deleted,
    /// It moved to the named queue or tube, by a bulk command or as a dead letter.
    Moved(TubeName),
    /// This later message with the same deduplication ID took its place.
    Replaced(JobId),
}

/// A history record with the location at which the store writes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentRecord {
    /// The segment's number.
    pub segment: u64,
    /// The record's index within the segment, starting at 0.
    pub position: u64,
    pub record: HistoryRecord,
}

/// A summary of consecutive history records of one queue, which are deleted together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistorySegment {
    /// The time of the first record. A restore adds the backup's age to this and to `last_at`.
    pub first_at: Timestamp,
    /// The time of the last record.
    pub last_at: Timestamp,
    /// The lowest message ID among the records.
    pub lowest_job: u64,
    /// The highest message ID among the records.
    pub highest_job: u64,
    /// The position of the next record. This is the number of records, except that a retained
    /// segment has unused positions.
    pub records: u64,
    /// The estimated size of the records, including the bodies that are kept.
    pub bytes: u64,
    /// The sum of the records' fingerprints, through which the state digest covers the records.
    pub hash: u64,
    /// The number of failed jobs whose deletion is recorded in this segment, and that have not been
    /// retried, dismissed or superseded. `None` if the segment was started below feature level 6,
    /// and so neither counts nor indexes failed jobs.
    pub failed_jobs: Option<u64>,
    pub kind: SegmentKind,
}

/// Determines what happens to a segment's failed jobs when it exceeds a limit (ADR 0040).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SegmentKind {
    /// The segment was started below feature level 7. Its failed jobs expire with it.
    #[default]
    Legacy,
    /// The segment has all records of its period. Its unresolved failed jobs will move to a
    /// retained segment.
    Recent(FailureSummary),
    /// The segment has only failed jobs. A queue's retained segments precede its other ones. It has
    /// no summary if it was last changed below feature level 9.
    Retained(Option<RetainedSummary>),
}

/// What `apply` must know to remove the resolved jobs of a retained segment without reading them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetainedSummary {
    /// See [`FailureSummary::exit_bytes`].
    pub exit_bytes: u64,
    /// See [`FailureSummary::report_bytes_max`].
    pub report_bytes_max: u64,
    /// The earliest resolution of a job that the segment still contains.
    pub resolved_at: Option<Timestamp>,
}

/// What `apply` must know to move the failed jobs of a segment without reading them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailureSummary {
    /// The number of records that have an exit, whether their job has failed or not.
    pub exits: u64,
    /// The sum of [`MessageExit::stored_bytes`] over the unresolved failed jobs.
    pub exit_bytes: u64,
    /// The size of the largest record with a failure report.
    pub report_bytes_max: u64,
    /// When a report last turned one of the segment's finished jobs into a failed job, or 0.
    pub reported_at: Timestamp,
}

impl From<FailureSummary> for RetainedSummary {
    fn from(summary: FailureSummary) -> Self {
        Self {
            exit_bytes: summary.exit_bytes,
            report_bytes_max: summary.report_bytes_max,
            resolved_at: None,
        }
    }
}

/// Tells the store to copy the unresolved failed jobs of a segment before it deletes that segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailedJobMove {
    /// The number of the recent segment that is deleted.
    pub source: u64,
    /// The number of the retained segment.
    pub target: u64,
    /// This is added to the position of each record.
    pub offset: u64,
}

/// Tells the store to delete the records of the resolved jobs in a retained segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolvedJobRemoval {
    pub segment: u64,
    /// Only resolutions before this position count, so that all replicas delete the same jobs.
    pub end: u64,
}

/// A queue's state for keeping failed jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailedJobCounters {
    /// The number of failed jobs that have ever left history without a resolution.
    pub expired: u64,
    /// The part of `expired` that an operator has dismissed.
    pub expired_dismissed: u64,
    /// The leader has searched the records before this time for later runs of the failed jobs.
    pub reviewed_until: Timestamp,
    /// A job that failed before this time may have had a later run that the leader could not
    /// recognize. `None` stands for the time since which history is complete.
    pub unchecked_until: Option<Timestamp>,
}

impl FailedJobCounters {
    /// Returns the number of expired failed jobs that have not been dismissed.
    pub fn undismissed(&self) -> u64 {
        self.expired.saturating_sub(self.expired_dismissed)
    }
}

/// Whether the leader must search a queue's history for later runs of its failed jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReviewNeed {
    /// The queue has no failed jobs, or no new records.
    None,
    /// There are new records.
    Due,
    /// New records are about to be deleted.
    Urgent,
}

impl HistorySegment {
    /// See [`SegmentKind::Retained`].
    pub fn is_retained(&self) -> bool {
        matches!(self.kind, SegmentKind::Retained(_))
    }

    /// Returns the number of unresolved failed jobs that the segment counts.
    pub fn unresolved(&self) -> u64 {
        self.failed_jobs.unwrap_or(0)
    }

    /// Returns whether this is a recent segment that gained a record or a failed job at or after
    /// `since`.
    pub fn has_changed_since(&self, since: Timestamp) -> bool {
        match self.kind {
            SegmentKind::Recent(summary) => self.last_at.max(summary.reported_at) >= since,
            SegmentKind::Legacy | SegmentKind::Retained(_) => false,
        }
    }

    /// Returns whether the segment's ID range includes the message, so that it may contain records
    /// of it.
    pub fn covers(&self, job: JobId) -> bool {
        (self.lowest_job..=self.highest_job).contains(&job.0)
    }
}

/// The stored form of a [`HistorySegment`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistorySegmentRow {
    /// The queue that the segment belongs to.
    pub tube: TubeId,
    /// Segment numbers increase across all queues, and are never reused.
    pub number: u64,
    pub segment: HistorySegment,
}

/// The size and completeness of a queue's message history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryView {
    /// All events after this time are recorded. Earlier ones may be missing.
    pub complete_since: Timestamp,
    /// If an unresolved job failed at or after this time, no later run of it is missing from
    /// history.
    pub checked_since: Timestamp,
    /// The estimated size of the records.
    pub bytes: u64,
    /// Whether recording is suspended for lack of disk space.
    pub is_suspended: bool,
}
