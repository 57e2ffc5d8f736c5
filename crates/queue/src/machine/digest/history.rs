//! Hashes message history for the state digest. The state machine keeps only a summary of each
//! history segment, so the records are covered by a running hash in that summary.

use crate::{
    machine::hash::RowHasher,
    managed::{
        Attempt, ExitReason, FailureSummary, HistoryRecord, HistorySegment, HistorySegmentRow,
        MessageExit, RetainedSummary, SegmentKind,
    },
};

pub(super) fn segment(row: &HistorySegmentRow) -> u64 {
    let HistorySegmentRow {
        tube,
        number,
        segment,
    } = *row;
    let HistorySegment {
        first_at,
        last_at,
        lowest_job,
        highest_job,
        records,
        bytes,
        hash: records_hash,
        failed_jobs,
        kind,
    } = segment;
    let mut hash = RowHasher::new(14);
    hash.write_u64(tube.0);
    hash.write_u64(number);
    hash.write_u64(first_at.0);
    hash.write_u64(last_at.0);
    hash.write_u64(lowest_job);
    hash.write_u64(highest_job);
    hash.write_u64(records);
    hash.write_u64(bytes);
    hash.write_u64(records_hash);
    hash.write_tagged_option(1, failed_jobs);
    match kind {
        SegmentKind::Legacy => {}
        SegmentKind::Recent(FailureSummary {
            exits,
            exit_bytes,
            report_bytes_max,
            reported_at,
        }) => {
            hash.write_tagged_option(2, Some(exits));
            hash.write_u64(exit_bytes);
            hash.write_u64(report_bytes_max);
            hash.write_u64(reported_at.0);
        }
        SegmentKind::Retained(None) => hash.write_u64(3),
        SegmentKind::Retained(Some(RetainedSummary {
            exit_bytes,
            report_bytes_max,
            resolved_at,
        })) => {
            hash.write_tagged_option(4, Some(exit_bytes));
            hash.write_u64(report_bytes_max);
            hash.write_tagged_option(5, resolved_at.map(|at| at.0));
        }
    }
    hash.finish()
}

/// Returns the value that a history record adds to the hash of its segment.
pub(crate) fn record_fingerprint(record: &HistoryRecord) -> u64 {
    let HistoryRecord {
        job,
        at,
        attempt,
        exit,
    } = record;
    let mut hash = RowHasher::new(16);
    hash.write_u64(job.0);
    hash.write_u64(at.0);
    if let Some(attempt) = attempt {
        hash_attempt(attempt, &mut hash);
    }
    if let Some(exit) = exit {
        hash_exit(exit, &mut hash);
    }
    hash.finish()
}

fn hash_attempt(attempt: &Attempt, hash: &mut RowHasher) {
    let Attempt {
        number,
        started,
        worker,
        outcome,
        error,
        http_status,
        full_error,
        will_retry,
        failed_exit,
    } = attempt;
    hash.write_pair(*number, *outcome as u32);
    hash.write_u64(started.0);
    hash.write_worker(worker.as_deref());
    hash.write_str(error);
    hash.write_tagged_option(1, http_status.map(u64::from));
    if !full_error.is_empty() {
        hash.write_str(full_error);
    }
    hash.write_tagged(2, (*will_retry).into());
    hash.write_tagged_option(3, failed_exit.map(|exit| exit.segment));
    hash.write_tagged_option(4, failed_exit.map(|exit| exit.position));
}

fn hash_exit(exit: &MessageExit, hash: &mut RowHasher) {
    let MessageExit {
        ref reason,
        created,
        priority,
        ttr,
        attempts,
        failures,
        ref error,
        ref key,
        ref labels,
        body_bytes,
        trailer_bytes,
        keeps_body,
        prefix_bytes,
    } = *exit;
    match reason {
        ExitReason::Done => hash.write_u64(1),
        ExitReason::Dropped => hash.write_u64(2),
        ExitReason::Expired => hash.write_u64(3),
        ExitReason::Deleted => hash.write_u64(4),
        ExitReason::Moved(target) => hash.write_str(target.as_str()),
        ExitReason::Replaced(successor) => hash.write_tagged(5, successor.0),
    }
    hash.write_u64(created.0);
    hash.write_pair(priority.0, attempts);
    hash.write_pair(failures, body_bytes);
    hash.write_u64(keeps_body.into());
    hash.write_tagged(1, trailer_bytes.into());
    hash.write_tagged(2, ttr.0.into());
    hash.write_tagged(3, prefix_bytes.into());
    hash.write_str(error);
    hash.write_str(key.as_deref().unwrap_or_default());
    hash.write_labels(labels);
}
