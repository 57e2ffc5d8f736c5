//! Decides when failed jobs need attention.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use trellis_node::RecordId;
use trellis_queue::managed::{ExitReason, Resolution};

use super::scan::QueueHistory;
use crate::{
    history::{identity, report::report_in},
    messages::scan::READ_BYTES_MAX,
};

/// The thresholds of [`is_noticeable`]. `FAILED_MIN` or more failed jobs are noticeable if they are
/// at least `PERCENT_MIN` percent of the finished jobs. Fewer failed jobs must be at least half.
/// For example, 3 of 60 and 2 of 4 are noticeable, but 3 of 61 and 2 of 5 are not.
const FAILED_MIN: u64 = 3;
const PERCENT_MIN: u64 = 5;

/// The maximum number of history records that are sampled to estimate each job name's successes.
const SAMPLE_RECORDS_MAX: u64 = 50_000;

/// Whether `failed` jobs are a noticeable share of the `finished` ones, which include them.
pub(crate) fn is_noticeable(failed: u64, finished: u64) -> bool {
    match failed {
        0 => false,
        1..FAILED_MIN => failed * 2 >= finished,
        _ => failed * 100 >= finished * PERCENT_MIN,
    }
}

/// Returns the job name with the most unresolved failed jobs in the last hour. Only names whose
/// share of failures passes [`is_noticeable`] are considered. `successes` is the number of jobs of
/// any name that have succeeded in that hour.
pub(super) fn failing_name(
    history: &QueueHistory<'_>,
    successes: u64,
) -> io::Result<Option<String>> {
    #[derive(Default)]
    struct Counts {
        failed: u64,
        sampled: u64,
    }

    let since = history.now.before_ms(Resolution::Hour.ms());
    let mut names = BTreeMap::<String, Counts>::new();
    history.visit_counted(since, &mut |job| {
        if let Some(name) = job.name.filter(|_| job.at >= since) {
            names.entry(name).or_default().failed += 1;
        }
    })?;
    let (mut records, mut bytes, mut sampled, mut wants_more) = (0, 0, 0, !names.is_empty());
    // The jobs that have a failure report. The scan goes back in time, so it sees a report that
    // followed a job's deletion before it sees the deletion.
    let mut reported = BTreeSet::new();
    for (number, segment) in history.segments.iter().rev() {
        if !wants_more || segment.last_at < since {
            break;
        }
        history
            .reader
            .scan(*number, None, RecordId::FIRST, &mut |stored| {
                let record = &stored.record;
                reported.extend(report_in(record).map(|_| record.job));
                let has_succeeded = record
                    .exit
                    .as_ref()
                    .is_some_and(|exit| exit.reason == ExitReason::Done)
                    && record.deleted_with_error().is_none()
                    && !reported.contains(&record.job);
                if has_succeeded && record.at >= since {
                    sampled += 1;
                    if let Some(counts) =
                        identity::name(&stored).and_then(|name| names.get_mut(&name))
                    {
                        counts.sampled += 1;
                    }
                }
                (records, bytes) = (records + 1, bytes + stored.kept_bytes());
                wants_more = records < SAMPLE_RECORDS_MAX && bytes < READ_BYTES_MAX;
                wants_more
            })?;
    }
    let failing = names.into_iter().filter(|(_, counts)| {
        // Failed jobs are counted, but successes are extrapolated from the sample. A name with 10
        // of 100 sampled successes is assumed to have 500 of the queue's 5,000.
        let succeeded = counts.sampled * successes.max(sampled) / sampled.max(1);
        is_noticeable(counts.failed, counts.failed + succeeded)
    });
    Ok(failing
        .max_by_key(|(_, counts)| counts.failed)
        .map(|(name, _)| name))
}
