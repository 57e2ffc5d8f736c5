//! Reads the unresolved failed jobs of history segments, for copies that outlast the segments.

use std::{io, ops::Range};

use bytes::Bytes;
use trellis_queue::managed::{
    AttemptOutcome, FailedJobMove, RecordLocation, ResolvedJobRemoval, SegmentRecord,
};
use trellis_types::JobId;

use super::{IndexTerm, RecordId, decode, encode, key};

/// Receives the keys and values of a scan in key order, and returns false to end the scan.
pub type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;

/// Copies the unresolved failed jobs of a segment that is about to be deleted (`moved.source`) to a
/// retained segment (`moved.target`). It reads them with `scan`, and calls `write` with the exit
/// and the latest report of each job, at their new locations (ADR 0040).
pub fn move_failed_jobs(
    moved: FailedJobMove,
    scan: impl Fn(Range<Vec<u8>>, &mut Visitor<'_>) -> io::Result<()>,
    mut write: impl FnMut(&SegmentRecord, Bytes) -> io::Result<()>,
) -> io::Result<()> {
    let relocate = |stored: SegmentRecord| SegmentRecord {
        segment: moved.target,
        position: moved.offset + stored.position,
        record: stored.record,
    };
    for id in failed_exits(moved.source, &scan)? {
        let mut found = FailedJobRecords::new(moved.source, id);
        found.read(moved.source, u64::MAX, &scan)?;
        let Some((exit, body, report)) = found.into_unresolved() else {
            continue;
        };
        let exit = relocate(exit);
        write(&exit, body)?;
        if let Some(report) = report {
            write(&pointing_to(&exit, relocate(report)), Bytes::new())?;
        }
    }
    Ok(())
}

/// Calls `delete` with the keys of the records and index entries of a segment's resolved jobs.
pub fn remove_resolved_jobs(
    removal: ResolvedJobRemoval,
    scan: impl Fn(Range<Vec<u8>>, &mut Visitor<'_>) -> io::Result<()>,
    mut delete: impl FnMut(Vec<u8>),
) -> io::Result<()> {
    for id in failed_exits(removal.segment, &scan)? {
        let mut is_resolved = false;
        let jobs = (JobId(id.job.0 - 1), id.job);
        // A resolution is the newest record of its job, so an unresolved job takes one read.
        scan_records(removal.segment, jobs, &scan, |stored, _| {
            is_resolved |= stored.position < removal.end && stored.record.resolution().is_some();
            if is_resolved {
                encode(&stored, Bytes::new(), |key, _| delete(key));
            }
            is_resolved
        })?;
    }
    Ok(())
}

/// Returns the exits that the index of a segment lists as failed, highest job ID first.
pub(super) fn failed_exits(
    segment: u64,
    scan: &impl Fn(Range<Vec<u8>>, &mut Visitor<'_>) -> io::Result<()>,
) -> io::Result<Vec<RecordId>> {
    let first_key = |job| {
        key(
            segment,
            Some(IndexTerm::FAILED),
            RecordId::first_of(JobId(job)),
        )
    };
    let mut exits = Vec::new();
    scan(
        first_key(u64::MAX)..first_key(0),
        &mut |key: &[u8], _: &[u8]| {
            exits.extend(RecordId::from_key(key));
            true
        },
    )?;
    Ok(exits)
}

/// Visits a segment's records of the messages above `after` and up to `last`, highest ID and newest
/// record first, until `visit` returns false.
pub(super) fn scan_records(
    segment: u64,
    (after, last): (JobId, JobId),
    scan: &impl Fn(Range<Vec<u8>>, &mut Visitor<'_>) -> io::Result<()>,
    mut visit: impl FnMut(SegmentRecord, Bytes) -> bool,
) -> io::Result<()> {
    let first_key = |job| key(segment, None, RecordId::first_of(job));
    let mut result = Ok(true);
    scan(
        first_key(last)..first_key(after),
        &mut |key: &[u8], value: &[u8]| {
            if let Some(RecordId { job, position }) = RecordId::from_key(key) {
                result = decode(job, value).map(|(record, body)| {
                    visit(
                        SegmentRecord {
                            segment,
                            position,
                            record,
                        },
                        body,
                    )
                });
            }
            matches!(result, Ok(true))
        },
    )?;
    result
        .map(drop)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Changes a report so that [`encode`](super::encode) indexes `exit` as a failed job.
pub(super) fn pointing_to(exit: &SegmentRecord, mut report: SegmentRecord) -> SegmentRecord {
    if let Some(attempt) = &mut report.record.attempt {
        attempt.failed_exit = Some(RecordLocation {
            segment: exit.segment,
            position: exit.position,
        });
    }
    report
}

/// What history contains about a job that an index lists as failed.
pub(super) struct FailedJobRecords {
    job: JobId,
    /// The segment and position of the exit.
    location: (u64, u64),
    exit: Option<(SegmentRecord, Bytes)>,
    /// The latest report.
    report: Option<SegmentRecord>,
    /// Whether a record shows that the job has failed. The index of failed jobs is keyed by a hash,
    /// so it can also lead to a job that has not.
    has_failed: bool,
    is_resolved: bool,
}

impl FailedJobRecords {
    pub(super) fn new(segment: u64, exit: RecordId) -> Self {
        Self {
            job: exit.job,
            location: (segment, exit.position),
            exit: None,
            report: None,
            has_failed: false,
            is_resolved: false,
        }
    }

    /// Adds the job's records in `segment` before the position `end`. The caller must pass the
    /// newest segment first.
    pub(super) fn read(
        &mut self,
        segment: u64,
        end: u64,
        scan: &impl Fn(Range<Vec<u8>>, &mut Visitor<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        if self.is_complete() {
            return Ok(());
        }
        let jobs = (JobId(self.job.0 - 1), self.job);
        scan_records(segment, jobs, scan, |stored, body| {
            if stored.position < end {
                self.add(stored, body);
            }
            !self.is_complete()
        })
    }

    /// The records are read back in time, and older attempts are not kept.
    fn is_complete(&self) -> bool {
        self.is_resolved || (self.exit.is_some() && self.report.is_some())
    }

    /// Adds the job's next older record.
    fn add(&mut self, stored: SegmentRecord, body: Bytes) {
        self.is_resolved |= stored.record.resolution().is_some();
        if (stored.segment, stored.position) == self.location {
            self.has_failed |= stored.record.is_failed_job();
            self.exit = Some((stored, body));
        } else if let Some(attempt) = &stored.record.attempt
            && attempt.outcome == AttemptOutcome::Reported
        {
            self.has_failed |= attempt.failed_exit.is_some();
            self.report.get_or_insert(stored);
        }
    }

    /// Returns the exit, its body and the latest report, if the job has failed and is unresolved.
    pub(super) fn into_unresolved(self) -> Option<(SegmentRecord, Bytes, Option<SegmentRecord>)> {
        if self.is_resolved || !self.has_failed {
            return None;
        }
        let (exit, body) = self.exit?;
        Some((exit, body, self.report))
    }
}
