//! Encodes message history as the keys and values of an ordered map (ADR 0019).
//!
//! ```text
//! key                                        value
//! segment  0               !job  !position   the record, with the body if it is kept
//! segment  1  term hash    !job  !position   empty
//! ```
//!
//! The second form is an index entry. When a message leaves its queue, its exit record gets one
//! index entry for the message's key and one for each label. The exit record of a failed job is
//! also indexed under [`IndexTerm::FAILED`]. If the failure is reported after the exit, that entry
//! is written together with the report. Its resolution is indexed under [`IndexTerm::RESOLVED`].
//!
//! Numbers are big-endian. Those marked `!` are inverted, so that a forward scan of a segment
//! returns the highest message IDs first.

mod failed_jobs;
mod saved;

use std::ops::Range;

use bytes::Bytes;
use prost::Message as _;
use trellis_queue::{
    TubeId,
    managed::{
        Attempt, AttemptOutcome, ExitReason, FailureSummary, HistoryRecord, HistorySegment,
        HistorySegmentRow, MessageExit, RecordLocation, RetainedSummary, SegmentKind,
        SegmentRecord,
    },
};
use trellis_types::{JobId, Priority, Seconds, Timestamp};

use super::{
    RowError,
    managed::{decode_labels, encode_labels},
    tube_name, worker,
};
use crate::pb::{self, history_record::Reason};

pub use failed_jobs::{Visitor, move_failed_jobs, remove_resolved_jobs};
pub use saved::{FailedJob, SavedHistory, save_history};

/// Identifies a history record within its segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordId {
    /// The message ID.
    pub job: JobId,
    /// The record's position in its segment, counted from 0.
    pub position: u64,
}

impl RecordId {
    /// Sorts before all records.
    pub const FIRST: Self = Self::first_of(JobId(u64::MAX));

    /// Sorts before all records of a message.
    pub const fn first_of(job: JobId) -> Self {
        Self {
            job,
            position: u64::MAX,
        }
    }

    /// Extracts the ID from the key of a record or index entry. Returns `None` if the key is too
    /// short.
    pub fn from_key(key: &[u8]) -> Option<Self> {
        let (rest, position) = key.split_last_chunk()?;
        Some(Self {
            job: JobId(!u64::from_be_bytes(*rest.last_chunk()?)),
            position: !u64::from_be_bytes(*position),
        })
    }
}

/// The hash of a message key or label, under which the index lists a record. Hashes can collide, so
/// a reader must check the record itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexTerm(u32);

impl IndexTerm {
    /// The search term under which the history index lists the deletion records of failed jobs.
    pub const FAILED: Self = Self(1);
    /// The search term of the records that resolve failed jobs. It only saves reads, because
    /// release 0.9.0 does not write it.
    pub const RESOLVED: Self = Self(2);

    /// Returns the term for a message key.
    pub fn key(key: &str) -> Self {
        Self(crc32c::crc32c(key.as_bytes()))
    }

    /// Returns the term for a label.
    pub fn label(name: &str, value: &str) -> Self {
        let prefix = crc32c::crc32c_append(crc32c::crc32c(name.as_bytes()), &[0]);
        Self(crc32c::crc32c_append(prefix, value.as_bytes()))
    }
}

/// Returns the storage key of a record or, if `term` is given, of its index entry for that term.
pub fn key(segment: u64, term: Option<IndexTerm>, id: RecordId) -> Vec<u8> {
    let mut key = Vec::with_capacity(29);
    key.extend(segment.to_be_bytes());
    key.push(term.is_some().into());
    key.extend(term.into_iter().flat_map(|term| term.0.to_be_bytes()));
    key.extend((!id.job.0).to_be_bytes());
    key.extend((!id.position).to_be_bytes());
    key
}

/// Returns the range that contains all records and index entries of a segment.
pub fn segment_key_range(segment: u64) -> Range<Vec<u8>> {
    segment.to_be_bytes().to_vec()..(segment + 1).to_be_bytes().to_vec()
}

/// Calls `put` with the key and value of a record and of each of its index entries. `body` must be
/// empty unless the record keeps the body or its prefix.
pub fn encode(stored: &SegmentRecord, body: Bytes, mut put: impl FnMut(Vec<u8>, Vec<u8>)) {
    let record = &stored.record;
    let id = RecordId {
        job: record.job,
        position: stored.position,
    };
    put(key(stored.segment, None, id), encode_value(record, body));
    if record.is_failed_job() {
        put(key(stored.segment, Some(IndexTerm::FAILED), id), Vec::new());
    }
    if record.resolution().is_some() {
        put(
            key(stored.segment, Some(IndexTerm::RESOLVED), id),
            Vec::new(),
        );
    }
    if let Some(RecordLocation { segment, position }) = record
        .attempt
        .as_ref()
        .and_then(|attempt| attempt.failed_exit)
    {
        put(
            key(
                segment,
                Some(IndexTerm::FAILED),
                RecordId { position, ..id },
            ),
            Vec::new(),
        );
    }
    if let Some(exit) = &record.exit {
        let labels = exit.labels.iter();
        let labels = labels.map(|(name, value)| IndexTerm::label(name, value));
        for term in labels.chain(exit.key.as_deref().map(IndexTerm::key)) {
            put(key(stored.segment, Some(term), id), Vec::new());
        }
    }
}

fn encode_value(record: &HistoryRecord, body: Bytes) -> Vec<u8> {
    let exit = record.exit.as_ref().map(encode_exit);
    let value = pb::HistoryRecord {
        at: record.at.0,
        attempt: record.attempt.as_ref().map(encode_attempt),
        body: kept_part(exit.as_ref(), body),
        exit,
    };
    value.encode_to_vec()
}

/// Cuts `body` if the record keeps only its prefix.
fn kept_part(exit: Option<&pb::history_record::MessageExit>, mut body: Bytes) -> Bytes {
    if let Some(exit) = exit.filter(|exit| exit.prefix_bytes > 0) {
        body.truncate(exit.prefix_bytes as usize);
    }
    body
}

/// Adds the body to a record's value that was encoded without it.
pub fn with_body(value: &[u8], body: Bytes) -> Vec<u8> {
    // A damaged value is reported when it is read.
    let record = pb::HistoryRecord::decode(value).unwrap_or_default();
    let body = kept_part(record.exit.as_ref(), body);
    // Protobuf merges concatenated messages.
    let only_body = pb::HistoryRecord {
        body,
        ..Default::default()
    };
    [value, &only_body.encode_to_vec()].concat()
}

/// Decodes the value of a record of message `job`. Also returns what was kept of the body.
pub fn decode(job: JobId, value: &[u8]) -> Result<(HistoryRecord, Bytes), RowError> {
    let invalid = || RowError(format!("a history record of message {job} is damaged"));
    let value = pb::HistoryRecord::decode(value).map_err(|_| invalid())?;
    let attempt = value
        .attempt
        .map(|encoded| decode_attempt(encoded).ok_or_else(invalid));
    let exit = value
        .exit
        .map(|encoded| decode_exit(encoded).ok_or_else(invalid));
    let record = HistoryRecord {
        job,
        at: Timestamp(value.at),
        attempt: attempt.transpose()?,
        exit: exit.transpose()?,
    };
    Ok((record, value.body))
}

fn encode_attempt(attempt: &Attempt) -> pb::history_record::Attempt {
    pb::history_record::Attempt {
        number: attempt.number,
        started: attempt.started.0,
        worker: attempt.worker.as_deref().map(worker::encode),
        outcome: attempt.outcome as u32,
        error: attempt.error.clone(),
        http_status: attempt.http_status.map(u32::from),
        full_error: attempt.full_error.clone(),
        will_retry: attempt.will_retry,
        failed_exit: attempt.failed_exit.map(Into::into),
    }
}

fn decode_attempt(attempt: pb::history_record::Attempt) -> Option<Attempt> {
    let outcomes = [
        AttemptOutcome::Done,
        AttemptOutcome::Failed,
        AttemptOutcome::Rejected,
        AttemptOutcome::Released,
        AttemptOutcome::Buried,
        AttemptOutcome::TimedOut,
        AttemptOutcome::Disconnected,
        AttemptOutcome::Interrupted,
        AttemptOutcome::Undelivered,
        AttemptOutcome::Cancelled,
        AttemptOutcome::Reported,
        AttemptOutcome::Died,
        AttemptOutcome::Retried,
        AttemptOutcome::Postponed,
        AttemptOutcome::Resent,
        AttemptOutcome::Dismissed,
        AttemptOutcome::Superseded,
    ];
    Some(Attempt {
        number: attempt.number,
        started: Timestamp(attempt.started),
        worker: attempt.worker.and_then(worker::decode),
        outcome: outcomes
            .into_iter()
            .find(|value| *value as u32 == attempt.outcome)?,
        error: attempt.error,
        http_status: attempt.http_status.and_then(|value| value.try_into().ok()),
        full_error: attempt.full_error,
        will_retry: attempt.will_retry,
        failed_exit: attempt.failed_exit.map(Into::into),
    })
}

fn encode_exit(exit: &MessageExit) -> pb::history_record::MessageExit {
    let (reason, moved_to) = match &exit.reason {
        ExitReason::Done => (Reason::Done, Bytes::new()),
        ExitReason::Dropped => (Reason::Dropped, Bytes::new()),
        ExitReason::Expired => (Reason::Expired, Bytes::new()),
        ExitReason::Deleted => (Reason::Deleted, Bytes::new()),
        ExitReason::Moved(target) => (Reason::Moved, tube_name::encode(target)),
        ExitReason::Replaced(_) => (Reason::Replaced, Bytes::new()),
    };
    pb::history_record::MessageExit {
        reason: reason.into(),
        moved_to,
        replaced_by: match exit.reason {
            ExitReason::Replaced(job) => job.0,
            _ => 0,
        },
        created: exit.created.0,
        priority: exit.priority.0,
        ttr: exit.ttr.0,
        attempts: exit.attempts,
        failures: exit.failures,
        error: exit.error.clone(),
        key: exit.key.clone(),
        labels: encode_labels(&exit.labels),
        body_bytes: exit.body_bytes,
        trailer_bytes: exit.trailer_bytes,
        keeps_body: exit.keeps_body,
        prefix_bytes: exit.prefix_bytes,
    }
}

fn decode_exit(exit: pb::history_record::MessageExit) -> Option<MessageExit> {
    Some(MessageExit {
        reason: match exit.reason.try_into().ok()? {
            Reason::Done => ExitReason::Done,
            Reason::Dropped => ExitReason::Dropped,
            Reason::Expired => ExitReason::Expired,
            Reason::Deleted => ExitReason::Deleted,
            Reason::Moved => ExitReason::Moved(tube_name::decode(&exit.moved_to)?),
            Reason::Replaced => ExitReason::Replaced(JobId(exit.replaced_by)),
        },
        created: Timestamp(exit.created),
        priority: Priority(exit.priority),
        ttr: Seconds(exit.ttr),
        attempts: exit.attempts,
        failures: exit.failures,
        error: exit.error,
        key: exit.key,
        labels: decode_labels(exit.labels),
        body_bytes: exit.body_bytes,
        trailer_bytes: exit.trailer_bytes,
        keeps_body: exit.keeps_body,
        prefix_bytes: exit.prefix_bytes,
    })
}

impl From<&HistorySegmentRow> for pb::HistorySegmentRow {
    fn from(row: &HistorySegmentRow) -> Self {
        let segment = row.segment;
        Self {
            tube: row.tube.0,
            number: row.number,
            first_at: segment.first_at.0,
            last_at: segment.last_at.0,
            lowest_job: segment.lowest_job,
            highest_job: segment.highest_job,
            records: segment.records,
            bytes: segment.bytes,
            hash: segment.hash,
            failed_jobs: segment.failed_jobs,
            recent: match segment.kind {
                SegmentKind::Recent(summary) => Some(pb::history_segment_row::FailureSummary {
                    exits: summary.exits,
                    exit_bytes: summary.exit_bytes,
                    report_bytes_max: summary.report_bytes_max,
                    reported_at: summary.reported_at.0,
                }),
                SegmentKind::Legacy | SegmentKind::Retained(_) => None,
            },
            retained: segment.is_retained(),
            retained_summary: match segment.kind {
                SegmentKind::Retained(summary) => {
                    summary.map(|summary| pb::history_segment_row::RetainedSummary {
                        exit_bytes: summary.exit_bytes,
                        report_bytes_max: summary.report_bytes_max,
                        resolved_at: summary.resolved_at.map(|at| at.0),
                    })
                }
                SegmentKind::Legacy | SegmentKind::Recent(_) => None,
            },
        }
    }
}

pub(super) fn decode_segment_row(row: &pb::HistorySegmentRow) -> HistorySegmentRow {
    HistorySegmentRow {
        tube: TubeId(row.tube),
        number: row.number,
        segment: HistorySegment {
            first_at: Timestamp(row.first_at),
            last_at: Timestamp(row.last_at),
            lowest_job: row.lowest_job,
            highest_job: row.highest_job,
            records: row.records,
            bytes: row.bytes,
            hash: row.hash,
            failed_jobs: row.failed_jobs,
            kind: match &row.recent {
                Some(summary) => SegmentKind::Recent(FailureSummary {
                    exits: summary.exits,
                    exit_bytes: summary.exit_bytes,
                    report_bytes_max: summary.report_bytes_max,
                    reported_at: Timestamp(summary.reported_at),
                }),
                None if row.retained => {
                    SegmentKind::Retained(row.retained_summary.map(|summary| RetainedSummary {
                        exit_bytes: summary.exit_bytes,
                        report_bytes_max: summary.report_bytes_max,
                        resolved_at: summary.resolved_at.map(Timestamp),
                    }))
                }
                None => SegmentKind::Legacy,
            },
        },
    }
}

impl From<RecordLocation> for pb::RecordLocation {
    fn from(RecordLocation { segment, position }: RecordLocation) -> Self {
        Self { segment, position }
    }
}

impl From<pb::RecordLocation> for RecordLocation {
    fn from(pb::RecordLocation { segment, position }: pb::RecordLocation) -> Self {
        Self { segment, position }
    }
}
