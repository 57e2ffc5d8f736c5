//! Failure reports (ADR 0040): accepting them, and joining them to the history records that they
//! follow.

use std::{cmp::Ordering, collections::BTreeSet, io, ops::Range};

use trellis_api::{
    Code, Problem, Request,
    fields::{LeaseId, check_range, message_id, parse_id},
    routes,
};
use trellis_node::{MessageHistory, RecordId, StoredRecord};
use trellis_queue::managed::{
    Attempt, AttemptOutcome, CheckedExit, Disposition, FailureReport, FailureResolution,
    HistoryRecord, HistorySegment, RecordLocation, SettleCommand, SettleOutcome, Settlement,
};
use trellis_types::{JobId, Timestamp, TubeName};

use super::render::coverage;
use crate::{
    context::Context,
    local::StateView,
    messages::error_text::{full_error, shorten_error, shorten_message},
    queues::refused_reports,
    report_refusals,
};

/// Stands for an empty error, such as Python's `str(TimeoutError())`.
const NO_MESSAGE: &str = "(no message)";

/// The attempt that a report names. The two kinds differ if a reservation has never reached its
/// worker (design 7.9): after one of those, attempt 2 is the first that `stats-job` counts.
#[derive(Clone, Copy)]
enum NamedAttempt {
    /// The `reserves` of `stats-job`.
    Reserves(u32),
    Number(u32),
}

impl NamedAttempt {
    fn of(request: &Request<routes::ReportFailure>) -> Result<Option<Self>, Problem> {
        if let Some(handle) = &request.query.receipt_handle {
            let number = LeaseId::from_receipt_handle(handle).map(|lease| lease.attempt);
            let invalid = || Problem::malformed("receipt_handle", "invalid receipt handle");
            return Ok(Some(Self::Number(number.ok_or_else(invalid)?)));
        }
        let reserves = request.query.attempt.or(request.body.attempt);
        let checked = reserves.map(|reserves| check_range("attempt", reserves, 1..=u32::MAX));
        Ok(checked.transpose()?.map(Self::Reserves))
    }

    /// Returns its number among all attempts of a job.
    fn number_in(self, attempts: AttemptCount) -> u32 {
        match self {
            Self::Reserves(reserves) if reserves <= attempts.total => reserves
                .saturating_add(attempts.undelivered)
                .min(attempts.total),
            Self::Reserves(number) | Self::Number(number) => number,
        }
    }

    /// Compares it with the latest attempt of a job that has had `total` attempts, of which this
    /// many were `undelivered`.
    fn compare(self, total: u32, undelivered: u32) -> Ordering {
        self.number_in(AttemptCount { total, undelivered })
            .cmp(&total)
    }
}

/// How many attempts a job has had, and how many of them reached no worker.
#[derive(Clone, Copy, Default)]
struct AttemptCount {
    total: u32,
    undelivered: u32,
}

impl AttemptCount {
    /// Returns `None` unless the managed `queue` has the job or its dead letter.
    fn of_live_job(replica: &StateView<'_>, queue: &TubeName, job: JobId) -> Option<Self> {
        replica.machine.queue(queue, replica.now)?.managed?;
        let view = replica.machine.message(job)?;
        let source = view.dead_letter.map(|dead_letter| dead_letter.queue);
        if view.queue != *queue && source.as_ref() != Some(queue) {
            return None;
        }
        let reserves = replica.machine.job(job, replica.now)?.reserves;
        Some(Self {
            total: view.attempt,
            undelivered: view.attempt.saturating_sub(reserves),
        })
    }
}

pub(crate) async fn report(
    cx: &Context<'_>,
    request: Request<routes::ReportFailure>,
) -> Result<(), Problem> {
    let queue = request.path.0.clone();
    let result = submit_report(cx, request).await;
    match result.as_ref().map_err(Problem::code) {
        Ok(()) => {}
        Err(Code::QueueNotFound) => {
            refused_reports::record(cx.local, &queue).await;
        }
        Err(code) => report_refusals::count(code),
    }
    result
}

async fn submit_report(
    cx: &Context<'_>,
    request: Request<routes::ReportFailure>,
) -> Result<(), Problem> {
    let named = NamedAttempt::of(&request)?;
    let (queue, id) = request.path;
    let (job, mut body) = (parse_id("id", &id)?, request.body);
    if body.error.trim().is_empty() {
        NO_MESSAGE.clone_into(&mut body.error);
    }
    let error = match body.trace.as_str() {
        "" => shorten_error(body.error.clone()),
        _ => shorten_message(&body.error),
    };
    let report = FailureReport {
        error: error.clone(),
        will_retry: body.will_retry,
        ..FailureReport::default()
    };
    // Returns whether the report needs nothing more.
    let submit = async |attempt, report| {
        let item = Settlement {
            job,
            attempt,
            disposition: Disposition::Report(report),
            response: full_error(&body.error, &body.trace)
                .filter(|_| cx.local.keeps_full_errors(&queue)),
        };
        let command = SettleCommand {
            tube: queue.clone(),
            items: vec![item],
            receipt_handles: false,
        };
        let outcomes = cx.local.execute(command).await?;
        Ok::<_, Problem>(matches!(
            outcomes[..],
            [SettleOutcome::Applied | SettleOutcome::Late | SettleOutcome::Stale(_)]
        ))
    };
    let mut expected_attempt = None;
    if let Some(named) = named {
        let name = queue.clone();
        let count = move |replica: &StateView<'_>| AttemptCount::of_live_job(replica, &name, job);
        let attempts = cx.local.read_linearizable(count).await?;
        let number = named.number_in(attempts.unwrap_or_default());
        match attempts.map(|attempts| number.cmp(&attempts.total)) {
            // That attempt needs no report to count as failed, because the job was delivered again.
            Some(Ordering::Less) => return Ok(()),
            Some(Ordering::Greater) => {
                let detail = format!("{} has not had that attempt", message_id(job));
                return Err(Problem::new(Code::NotKept, detail));
            }
            // The next attempt can begin before the commit, so `apply` compares them again.
            Some(Ordering::Equal) | None => expected_attempt = Some(number),
        }
    }
    let for_live_job = FailureReport {
        expected_attempt,
        ..report.clone()
    };
    if submit(0, for_live_job).await? {
        return Ok(());
    }
    // `apply` cannot read the history, so this node looks for the finished message.
    let name = queue.clone();
    let read_state = move |replica: &StateView<'_>| {
        let coverage = coverage(&name, replica.machine.history(&name), replica.calendar());
        (
            replica.machine.history_segments(&name),
            coverage.summary,
            replica.now,
        )
    };
    let read = move |(segments, coverage, now): (Vec<_>, String, Timestamp),
                     reader: &MessageHistory| {
        let found = amended_exit(reader, &segments, job)?;
        let exit = found
            .as_ref()
            .and_then(|(stored, _)| stored.record.exit.as_ref());
        let order = match named.zip(exit) {
            Some((named, exit)) if named.compare(exit.attempts, 0).is_lt() => {
                named.compare(exit.attempts, count_undelivered(reader, &segments, job)?)
            }
            Some((named, exit)) => named.compare(exit.attempts, 0),
            None => Ordering::Equal,
        };
        Ok((found, order, coverage, now))
    };
    let (found, order, coverage, now) = cx.local.read_history(read_state, read).await?;
    if order.is_lt() {
        return Ok(());
    }
    if order.is_eq()
        && let Some((mut stored, _)) = found
        && let Some(attempt @ 1..) = stored.record.exit.as_ref().map(|exit| exit.attempts)
    {
        // If the job already has a failure report, the queue's counters reflect that report's
        // `will_retry`. A further report keeps the value, and replaces only the error text.
        let earlier = stored
            .record
            .deleted_with_error()
            .map(|first| first.will_retry);
        let event = Attempt {
            error: error.clone(),
            ..Attempt::new(attempt, now, AttemptOutcome::Reported)
        };
        amend(&mut stored.record, &event);
        let is_first = earlier.is_none() && stored.record.deleted_with_error().is_some();
        let for_finished_job = FailureReport {
            will_retry: earlier.unwrap_or(report.will_retry),
            exit: is_first.then(|| checked_exit(&stored, now, true)),
            ..report
        };
        if submit(attempt, for_finished_job).await? {
            return Ok(());
        }
    }
    let id = message_id(job);
    let detail = format!("no delivery of {id} from {queue} is known: {coverage}");
    Err(Problem::new(Code::NotKept, detail))
}

/// Counts the job's recorded attempts that reached no worker.
fn count_undelivered(
    reader: &MessageHistory,
    segments: &[(u64, HistorySegment)],
    job: JobId,
) -> io::Result<u32> {
    let mut numbers = BTreeSet::new();
    for (number, _) in segments.iter().filter(|(_, segment)| segment.covers(job)) {
        reader.scan_message(*number, job, &mut |stored| {
            if let Some(attempt) = stored.record.attempt
                && attempt.outcome == AttemptOutcome::Undelivered
            {
                numbers.insert(attempt.number);
            }
            true
        })?;
    }
    Ok(u32::try_from(numbers.len()).unwrap_or(u32::MAX))
}

/// Returns the report that a record contains.
pub(crate) fn report_in(record: &HistoryRecord) -> Option<&Attempt> {
    let attempt = record.attempt.as_ref();
    attempt.filter(|attempt| attempt.outcome == AttemptOutcome::Reported)
}

/// Copies the error of a later report into the record of the same attempt, or of the exit after it.
pub(super) fn amend(record: &mut HistoryRecord, report: &Attempt) {
    if let Some(exit) = &mut record.exit
        && exit.attempts == report.number
    {
        exit.error.clone_from(&report.error);
        record.attempt.get_or_insert_with(|| report.clone());
    }
    if let Some(attempt) = &mut record.attempt
        && attempt.number == report.number
    {
        attempt.error.clone_from(&report.error);
        attempt.full_error.clone_from(&report.full_error);
        attempt.will_retry = report.will_retry;
    }
}

/// What the later records of a job add to an earlier one.
#[derive(Default)]
pub(super) struct Amendments {
    report: Option<Attempt>,
    resolution: Option<FailureResolution>,
}

impl Amendments {
    /// Records must be added newest first.
    pub(super) fn add(&mut self, later: &HistoryRecord) {
        if self.report.is_none() {
            self.report = report_in(later).cloned();
        }
        self.resolution = self.resolution.or(later.resolution());
    }

    /// Returns how the job's failure was resolved, if it was.
    pub(super) fn apply_to(self, record: &mut HistoryRecord) -> Option<FailureResolution> {
        let resolution = self.resolution.or(record.resolution());
        self.report.inspect(|report| amend(record, report));
        resolution
    }
}

/// Amends the records of a scan that proceeds in descending order of job ID.
///
/// One old job widens a segment's range of IDs, so each record could take a lookup in every later
/// segment. But a lookup of job 900 that arrives at job 100 also answers those of 101 to 899.
pub(crate) struct Amender<'a> {
    reader: &'a MessageHistory,
    segments: &'a [(u64, HistorySegment)],
    /// For each of `segments`, a range of IDs of which it has no record.
    gaps: Vec<Range<u64>>,
}

impl<'a> Amender<'a> {
    pub(crate) fn new(reader: &'a MessageHistory, segments: &'a [(u64, HistorySegment)]) -> Self {
        Self {
            reader,
            segments,
            gaps: vec![0..0; segments.len()],
        }
    }

    /// Updates `stored` with the latest failure report for its job that was recorded after it.
    /// Returns how the job's failure was resolved (for example, by a retry), if it was.
    pub(crate) fn amend(
        &mut self,
        stored: &mut StoredRecord,
    ) -> io::Result<Option<FailureResolution>> {
        let (job, position) = (stored.record.job, stored.sort_key());
        let mut amendments = Amendments::default();
        for ((number, segment), gap) in self.segments.iter().zip(&mut self.gaps).rev() {
            if *number < stored.segment || !segment.covers(job) || gap.contains(&job.0) {
                continue;
            }
            // The ID of the record at which the scan stops, or 0 at the end of the segment.
            let mut reached = 0;
            self.reader
                .scan(*number, None, RecordId::first_of(job), &mut |later| {
                    let is_amendment = later.record.job == job && later.sort_key() > position;
                    if is_amendment {
                        amendments.add(&later.record);
                    } else {
                        reached = later.record.job.0;
                    }
                    is_amendment
                })?;
            *gap = reached + 1..job.0;
        }
        Ok(amendments.apply_to(&mut stored.record))
    }

    /// Finds the record of a message's latest exit from the queue.
    pub(super) fn last_exit(&self, job: JobId) -> io::Result<Option<StoredRecord>> {
        scan_to_last_exit(self.reader, self.segments, job, &mut |_| {})
    }
}

/// Returns the history record that was written when the job last left its queue, updated with any
/// later failure report. Also returns how the failure was resolved, if it was.
pub(crate) fn amended_exit(
    reader: &MessageHistory,
    segments: &[(u64, HistorySegment)],
    job: JobId,
) -> io::Result<Option<(StoredRecord, Option<FailureResolution>)>> {
    let mut amendments = Amendments::default();
    let found = scan_to_last_exit(reader, segments, job, &mut |later| amendments.add(later))?;
    Ok(found.map(|mut stored| {
        let resolution = amendments.apply_to(&mut stored.record);
        (stored, resolution)
    }))
}

/// `with_size` is false for a segment that does not count the size of its failed jobs.
pub(crate) fn checked_exit(
    stored: &StoredRecord,
    checked_at: Timestamp,
    with_size: bool,
) -> CheckedExit {
    let bytes = match &stored.record.exit {
        Some(exit) if with_size => exit.stored_bytes(),
        _ => 0,
    };
    let (segment, position) = stored.sort_key();
    CheckedExit {
        location: RecordLocation { segment, position },
        checked_at,
        bytes,
    }
}

/// Finds the record of a message's latest exit, and visits the records after it, newest first.
fn scan_to_last_exit(
    reader: &MessageHistory,
    segments: &[(u64, HistorySegment)],
    job: JobId,
    visit_later: &mut dyn FnMut(&HistoryRecord),
) -> io::Result<Option<StoredRecord>> {
    let mut found = None;
    for (number, _) in segments
        .iter()
        .rev()
        .filter(|(_, candidate)| candidate.covers(job))
    {
        reader.scan_message(*number, job, &mut |stored| {
            if stored.record.exit.is_some() {
                found = Some(stored);
            } else {
                visit_later(&stored.record);
            }
            found.is_none()
        })?;
        if found.is_some() {
            break;
        }
    }
    Ok(found)
}
