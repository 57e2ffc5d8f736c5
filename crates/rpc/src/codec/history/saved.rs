//! Selects and encodes the parts of message history that a backup has (ADR 0011).

use std::{io, ops::Range};

use bytes::Bytes;
use trellis_queue::{
    RestoredHistory, TubeId,
    managed::{HistorySegment, SegmentRecord},
};
use trellis_types::{JobId, Timestamp};

use super::{
    decode, encode_value,
    failed_jobs::{FailedJobRecords, Visitor, failed_exits, pointing_to, scan_records},
};
use crate::{codec::RowError, pb};

/// A job that its framework has given up on, and that nobody has retried or dismissed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedJob {
    /// The queue in which it failed.
    pub tube: TubeId,
    /// The record with which it left that queue.
    pub exit: SegmentRecord,
    /// Its latest failure report. If that follows the exit, only the report has the error.
    pub report: Option<SegmentRecord>,
    /// What history has kept of the stored body: all of it with its trailer, a prefix, or nothing.
    pub body: Bytes,
}

impl FailedJob {
    /// Whether `body` is the whole body, so that the job can run again.
    pub fn has_body(&self) -> bool {
        let exit = self.exit.record.exit.as_ref();
        exit.is_some_and(|exit| exit.keeps_body)
    }
}

/// A part of message history in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SavedHistory {
    /// An unresolved failed job.
    FailedJob(Box<FailedJob>),
    /// A record, with its body, that the leader has not yet searched for later runs of failed jobs.
    Unreviewed(Box<SegmentRecord>, Bytes),
}

/// Passes the history that a backup needs of the queue `tube` to `write`: its unresolved failed
/// jobs, oldest first, and then the records that may show that they have run again.
///
/// `segments` are the queue's, oldest first. `scan` may also find records that are ahead of them.
pub fn save_history<E: From<io::Error>>(
    tube: TubeId,
    segments: &[(u64, HistorySegment)],
    reviewed_until: Timestamp,
    scan: impl Fn(Range<Vec<u8>>, &mut Visitor<'_>) -> io::Result<()>,
    mut write: impl FnMut(SavedHistory) -> Result<(), E>,
) -> Result<(), E> {
    let mut failed = Vec::new();
    let mut since = reviewed_until;
    for (number, _) in segments
        .iter()
        .filter(|(_, segment)| segment.unresolved() > 0)
    {
        for id in failed_exits(*number, &scan)?.into_iter().rev() {
            let mut found = FailedJobRecords::new(*number, id);
            for (other, segment) in segments.iter().rev() {
                if segment.covers(id.job) {
                    found.read(*other, segment.records, &scan)?;
                }
            }
            let Some((exit, body, report)) = found.into_unresolved() else {
                continue;
            };
            // A rerun can finish before the original fails. If no review has seen the failure, the
            // next one searches back to the job's creation.
            let is_new = |stored: &SegmentRecord| stored.record.at >= reviewed_until;
            if (is_new(&exit) || report.as_ref().is_some_and(is_new))
                && let Some(message) = &exit.record.exit
            {
                since = since.min(message.created);
            }
            failed.push(id.job);
            let report = report.map(|report| pointing_to(&exit, report));
            write(SavedHistory::FailedJob(Box::new(FailedJob {
                tube,
                exit,
                report,
                body,
            })))?;
        }
    }
    failed.sort_unstable();
    let Some(&oldest) = failed.first() else {
        return Ok(());
    };
    for (number, segment) in segments
        .iter()
        .filter(|(_, segment)| segment.last_at >= since)
    {
        let mut result = Ok(());
        scan_records(*number, (oldest, JobId(u64::MAX)), &scan, |stored, body| {
            // Only an exit shows a later run. Without its resolution, the exit of a resolved job
            // would count as a failed job again.
            let is_relevant = stored.record.exit.is_some() || stored.record.resolution().is_some();
            if is_relevant
                && stored.position < segment.records
                && stored.record.at >= since
                && failed.binary_search(&stored.record.job).is_err()
            {
                result = write(SavedHistory::Unreviewed(Box::new(stored), body));
            }
            result.is_ok()
        })?;
        result?;
    }
    Ok(())
}

impl SavedHistory {
    /// Counts this part in `restored`, and returns the records to store, with their bodies.
    pub fn restore(self, restored: &mut RestoredHistory) -> Vec<(SegmentRecord, Bytes)> {
        let mut records = Vec::new();
        match self {
            Self::FailedJob(job) => {
                restored.count_failed_job(job.exit.segment);
                records.push((job.exit, job.body));
                records.extend(job.report.map(|report| (report, Bytes::new())));
            }
            Self::Unreviewed(stored, body) => records.push((*stored, body)),
        }
        for (stored, _) in &records {
            restored.count_record(stored);
        }
        records
    }

    /// Encodes this part as the content of a backup's block, to which others can be appended.
    pub fn encode(self) -> pb::BackupRecords {
        let mut block = pb::BackupRecords::default();
        match self {
            Self::FailedJob(job) => block.failed_jobs.push(pb::BackupFailedJob {
                tube: job.tube.0,
                exit: Some(encode_record(&job.exit, job.body)),
                report: job
                    .report
                    .map(|report| encode_record(&report, Bytes::new())),
            }),
            Self::Unreviewed(stored, body) => block.unreviewed.push(encode_record(&stored, body)),
        }
        block
    }

    /// Decodes the history in a backup's block.
    pub fn decode(block: &pb::BackupRecords) -> Result<Vec<Self>, RowError> {
        let mut parts = Vec::new();
        for job in &block.failed_jobs {
            let missing = || RowError("a failed job has no exit".to_owned());
            let (exit, body) = decode_record(job.exit.as_ref().ok_or_else(missing)?)?;
            let report = job.report.as_ref().map(decode_record).transpose()?;
            parts.push(Self::FailedJob(Box::new(FailedJob {
                tube: TubeId(job.tube),
                exit,
                report: report.map(|(report, _)| report),
                body,
            })));
        }
        for record in &block.unreviewed {
            let (stored, body) = decode_record(record)?;
            parts.push(Self::Unreviewed(Box::new(stored), body));
        }
        Ok(parts)
    }
}

fn encode_record(stored: &SegmentRecord, body: Bytes) -> pb::BackupHistoryRecord {
    pb::BackupHistoryRecord {
        segment: stored.segment,
        position: stored.position,
        job: stored.record.job.0,
        record: encode_value(&stored.record, body).into(),
    }
}

fn decode_record(saved: &pb::BackupHistoryRecord) -> Result<(SegmentRecord, Bytes), RowError> {
    let (record, body) = decode(JobId(saved.job), &saved.record)?;
    let stored = SegmentRecord {
        segment: saved.segment,
        position: saved.position,
        record,
    };
    Ok((stored, body))
}
