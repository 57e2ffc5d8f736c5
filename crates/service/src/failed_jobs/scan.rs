//! Finds the unresolved failed jobs, or other finished jobs, in a queue's history.

use std::{
    cell::Cell,
    collections::BTreeMap,
    io,
    ops::{Range, RangeInclusive},
};

use trellis_api::{
    Problem, exit::ExitOutcome, failed_jobs::PAGE_JOBS_MAX, history::RESENT_FROM, job,
    search::Filter,
};
use trellis_node::{IndexTerm, MessageHistory, RecordId, StoredRecord};
use trellis_queue::{
    Feature,
    managed::{CheckedExit, HistorySegment, SegmentKind},
};
use trellis_types::{JobId, Timestamp, TubeName};

use super::ascending::{AscendingIds, Step};
use crate::{
    calendar::Calendar,
    history::{
        cache::{FailedJobList, FailureCounts, ListedFailure},
        exits::{Exits, SCANNED_RECORD_BYTES},
        identity,
        render::{message_view, outcome},
        report::{Amender, amended_exit, checked_exit},
        search::index_term,
    },
    local::{LocalQueues, StateView},
    messages::scan::{READ_BYTES_MAX, SEEK_COST_BYTES},
};

/// A cached list of at least this many failed jobs is expensive to rebuild. If the only change is
/// that more jobs have failed, the list is reused until it is [`LONG_LIST_AGE_MS`] old.
const LONG_LIST_JOBS: usize = 1_000;
const LONG_LIST_AGE_MS: u64 = 30_000;

/// A finished job without its body.
pub(crate) struct FinishedJob {
    pub(crate) id: JobId,
    pub(crate) at: Timestamp,
    pub(super) key: Option<String>,
    /// Only a failed job has this.
    pub(super) framework_id: Option<String>,
    /// Whether it is itself the copy of a finished job.
    pub(super) is_copy: bool,
    /// Whether its framework would fail a copy without running it.
    pub(super) is_past_deadline: bool,
    pub(super) created: Timestamp,
    pub(super) attempts: u32,
    pub(super) exit: CheckedExit,
    /// The size of the body, or `None` if history has not kept the body.
    pub(super) body_bytes: Option<u32>,
}

/// Conditions on finished jobs.
#[derive(Default)]
pub(super) struct Conditions {
    /// How a job must have finished without failing. `None` selects the unresolved failed jobs.
    pub(super) outcome: Option<ExitOutcome>,
    pub(super) filter: Filter,
    /// The period in which a job must have finished, in milliseconds since 1970.
    pub(super) period: Option<Range<u64>>,
    /// The most jobs in a page. Default: [`PAGE_JOBS_MAX`].
    pub(super) limit: Option<usize>,
    /// The time at which the filter measures a job's age. Default: now.
    pub(super) aged_at: Option<Timestamp>,
}

/// The position from which a scan continues. A scan proceeds by job ID across all segments, so it
/// misses no job that moves to another one.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor {
    /// The first segment that has later jobs. This is a part of the format that a scan ignores.
    segment: u64,
    after: u64,
    /// The segment and position at which history ended when the scan began. The scan ignores later
    /// records, so that a bulk retry does not retry its own copies if they fail too.
    end: (u64, u64),
    /// When the scan began, or 0 if that is unknown. A later job can move to a segment before
    /// `end`.
    began_at: Timestamp,
}

/// A queue's history at one point in time. Its methods read from disk.
pub(crate) struct QueueHistory<'a> {
    queue: &'a TubeName,
    pub(super) calendar: Calendar,
    counts: FailureCounts,
    pub(crate) reader: &'a MessageHistory,
    pub(crate) segments: Vec<(u64, HistorySegment)>,
    /// The time since which history is complete, or `None` if the queue keeps no history.
    pub(crate) complete_since: Option<Timestamp>,
    /// See [`trellis_queue::managed::HistoryView::checked_since`].
    pub(super) checked_since: Option<Timestamp>,
    pub(crate) now: Timestamp,
    feature_level: u32,
}

/// Calls `read` with the queue's history, on a thread that may block. The list of history segments
/// comes from a linearizable read.
pub(crate) async fn read_queue_history<R: Send + 'static>(
    local: &LocalQueues,
    queue: &TubeName,
    read: impl FnOnce(&QueueHistory<'_>) -> io::Result<R> + Send + 'static,
) -> Result<R, Problem> {
    let name = queue.clone();
    let read_state = move |replica: &StateView<'_>| {
        let machine = replica.machine;
        machine.tube_id(&name)?;
        let coverage = machine.history(&name);
        let managed = machine
            .queue(&name, replica.now)
            .and_then(|queue| queue.managed);
        let counts = managed.map_or_else(FailureCounts::default, |managed| FailureCounts {
            version: managed.version,
            given_up: managed.totals.given_up,
            gone: managed
                .totals
                .given_up
                .wrapping_sub(machine.failed_jobs(&name, Timestamp(0))),
            reports: managed.reported,
        });
        Some((
            machine.history_segments(&name),
            counts,
            coverage,
            replica.calendar(),
            machine.feature_level(),
            name,
        ))
    };
    let found = local.read_history(read_state, move |state, reader| {
        let Some((segments, counts, coverage, calendar, feature_level, queue)) = state else {
            return Ok(None);
        };
        read(&QueueHistory {
            queue: &queue,
            calendar,
            counts,
            reader,
            segments,
            complete_since: coverage.map(|coverage| coverage.complete_since),
            checked_since: coverage.map(|coverage| coverage.checked_since),
            now: calendar.now,
            feature_level,
        })
        .map(Some)
    });
    found
        .await?
        .ok_or_else(|| Problem::no_queue(queue.as_str()))
}

impl QueueHistory<'_> {
    /// Returns the starting cursor for a scan of all records that are now in history.
    pub(super) fn start(&self, conditions: &Conditions) -> Cursor {
        let end = self
            .segments
            .last()
            .map(|(number, last)| (*number, last.records));
        // Below this level, the next request may reach a node that cannot parse the time. With an
        // age, its refusal is better than a selection of jobs that were not counted.
        let has_time = Feature::LastingFailedJobs.is_enabled_at(self.feature_level)
            || conditions.filter.older_s.is_some();
        Cursor {
            end: end.unwrap_or_default(),
            began_at: if has_time { self.now } else { Timestamp(0) },
            ..Cursor::default()
        }
    }

    /// Returns whether the segment counts the size of its failed jobs.
    fn counts_sizes(&self, number: u64) -> bool {
        let mut segments = self.segments.iter();
        segments.any(|(other, segment)| *other == number && segment.kind != SegmentKind::Legacy)
    }

    /// Returns the oldest matching jobs from `cursor` on, and the cursor of the rest.
    pub(super) fn page(
        &self,
        conditions: &Conditions,
        cursor: Cursor,
    ) -> io::Result<(Vec<FinishedJob>, Option<Cursor>)> {
        self.page_without(&[], conditions, cursor)
    }

    /// Like [`Self::page`], but omits the `skipped` segments unless they have changed.
    pub(super) fn page_without(
        &self,
        skipped: &[(u64, HistorySegment)],
        conditions: &Conditions,
        cursor: Cursor,
    ) -> io::Result<(Vec<FinishedJob>, Option<Cursor>)> {
        let is_wanted = |entry: &&(u64, HistorySegment)| {
            let (_, segment) = entry;
            let has_candidates = match conditions.outcome {
                None => segment.failed_jobs != Some(0),
                Some(_) => !segment.is_retained(),
            };
            let since = conditions.period.as_ref().map_or(0, |period| period.start);
            has_candidates
                && self.calendar.unix_ms(segment.last_at) >= since
                && !skipped.contains(entry)
        };
        let segments: Vec<_> = self.segments.iter().filter(is_wanted).collect();
        let lowest = segments.iter().map(|(_, segment)| segment.lowest_job).min();
        let highest = segments
            .iter()
            .map(|(_, segment)| segment.highest_job)
            .max();
        let first = lowest.unwrap_or(0).max(cursor.after.saturating_add(1));
        let mut candidates = AscendingIds::new(first..=highest.unwrap_or(0));
        // The bytes that the request has read.
        let bytes = Cell::new(0);
        let scan = |ids: RangeInclusive<u64>, visit: &mut dyn FnMut(JobId) -> bool| {
            for &&(number, segment) in &segments {
                if segment.lowest_job <= *ids.end() && segment.highest_job >= *ids.start() {
                    self.scan_candidates(number, segment, conditions, &ids, &bytes, &mut |id| {
                        (number, id.position) >= cursor.end || visit(id.job)
                    })?;
                }
            }
            Ok(())
        };
        let limit = conditions.limit.unwrap_or(PAGE_JOBS_MAX);
        let mut jobs = Vec::new();
        let mut after = cursor.after;
        let mut exits = Exits::new(self.reader, &self.segments);
        let mut prefetched = JobId(0);
        loop {
            let step = candidates.step(scan)?;
            let is_full = jobs.len() >= limit || bytes.get() >= READ_BYTES_MAX;
            match step {
                Step::End => return Ok((jobs, None)),
                // A page ends only after some progress.
                Step::Found(_) if is_full && after > cursor.after => break,
                Step::Found(id) => {
                    if id > prefetched {
                        let ids = Vec::from_iter(
                            [id].into_iter().chain(candidates.upcoming()).take(limit),
                        );
                        prefetched = ids.last().copied().unwrap_or(id);
                        exits.prefetch(ids)?;
                    }
                    if let Some((stored, None)) = exits.take(id)? {
                        bytes.update(|bytes| bytes + stored.kept_bytes());
                        if cursor.began_at.0 == 0 || stored.record.at <= cursor.began_at {
                            jobs.extend(self.select(stored, conditions));
                        }
                    }
                    after = id.0;
                    bytes.update(|bytes| bytes + SEEK_COST_BYTES);
                }
                Step::NoneUpTo(last) => {
                    after = last;
                    if bytes.get() >= READ_BYTES_MAX {
                        break;
                    }
                }
            }
        }
        let ahead = segments
            .iter()
            .find(|(_, segment)| segment.highest_job > after);
        let next = Cursor {
            segment: ahead.map_or(0, |(number, _)| *number),
            after,
            ..cursor
        };
        Ok((jobs, Some(next)))
    }

    /// Refreshes the cached list of the queue's unresolved failed jobs. Returns whether the list is
    /// complete and up to date.
    pub(crate) fn update_list(&self, list: &mut FailedJobList) -> io::Result<bool> {
        if let Some((counts, at)) = list.made {
            let has_only_grown =
                (counts.version, counts.gone) == (self.counts.version, self.counts.gone);
            let is_costly = list.jobs.len() >= LONG_LIST_JOBS || !list.is_complete;
            if counts == self.counts {
                return Ok(list.is_complete);
            } else if has_only_grown && is_costly && self.now < at.after_ms(LONG_LIST_AGE_MS) {
                return Ok(false);
            }
        }
        let mut jobs = Vec::new();
        let is_complete = self.visit_counted(Timestamp(0), &mut |job| jobs.push(job))?;
        *list = FailedJobList {
            jobs,
            is_complete,
            made: Some((self.counts, self.now)),
        };
        Ok(is_complete)
    }

    /// Visits the unresolved failed jobs, newest first, in the history segments that count them and
    /// have a record at or after `since`. Returns false if those jobs exceed [`READ_BYTES_MAX`].
    pub(crate) fn visit_counted(
        &self,
        since: Timestamp,
        visit: &mut dyn FnMut(ListedFailure),
    ) -> io::Result<bool> {
        let mut bytes = 0;
        let mut amender = Amender::new(self.reader, &self.segments);
        let segments = self.segments.iter().rev();
        for &(number, segment) in segments.filter(|(_, segment)| segment.last_at >= since) {
            let mut left = segment.unresolved();
            if left == 0 {
                continue;
            }
            self.scan_unresolved(number, &mut |mut stored| {
                let cost = SEEK_COST_BYTES + stored.kept_bytes();
                if amender.amend(&mut stored)?.is_none()
                    && let Some(exit) = &stored.record.exit
                    && stored.record.is_failed_job()
                {
                    visit(ListedFailure {
                        id: stored.record.job,
                        at: stored.record.at,
                        name: identity::name(&stored),
                        error: exit.error.clone(),
                    });
                    bytes += cost;
                    left -= 1;
                }
                Ok(left > 0 && bytes < READ_BYTES_MAX)
            })?;
            if bytes >= READ_BYTES_MAX {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Visits the exits of a segment's failed jobs, highest ID first, until `visit` returns false.
    /// It does not read those that the index shows to be resolved, but the caller must check the
    /// others.
    fn scan_unresolved(
        &self,
        number: u64,
        visit: &mut dyn FnMut(StoredRecord) -> io::Result<bool>,
    ) -> io::Result<()> {
        let reader = self.reader;
        let mut resolutions = BTreeMap::new();
        reader.scan_index(number, IndexTerm::RESOLVED, RecordId::FIRST, &mut |id| {
            resolutions.entry(id.job).or_insert(id.position);
            true
        })?;
        let mut result = Ok(true);
        reader.scan_index(number, IndexTerm::FAILED, RecordId::FIRST, &mut |id| {
            // An entry at the exit itself is that of a label with the same hash.
            if resolutions.get(&id.job) <= Some(&id.position) {
                let mut exit = None;
                let read = reader.scan(number, None, id, &mut |stored| {
                    exit = Some(stored);
                    false
                });
                result = read.and_then(|()| exit.map_or(Ok(true), &mut *visit));
            }
            matches!(result, Ok(true))
        })?;
        result.map(drop)
    }

    /// Returns the job with this ID if it matches, and has not been resolved.
    pub(super) fn find(
        &self,
        id: JobId,
        conditions: &Conditions,
    ) -> io::Result<Option<FinishedJob>> {
        Ok(match amended_exit(self.reader, &self.segments, id)? {
            Some((stored, None)) => self.select(stored, conditions),
            _ => None,
        })
    }

    /// Visits the IDs of the records in a history segment that may describe the exit of a matching
    /// job with one of these `ids`, highest first. The caller must check each one. The records that
    /// this reads count toward `bytes`.
    fn scan_candidates(
        &self,
        number: u64,
        segment: HistorySegment,
        conditions: &Conditions,
        ids: &RangeInclusive<u64>,
        bytes: &Cell<usize>,
        visit: &mut dyn FnMut(RecordId) -> bool,
    ) -> io::Result<()> {
        let from = RecordId::first_of(JobId(*ids.end()));
        if conditions.outcome.is_none() && segment.failed_jobs.is_some() {
            let mut visit_id = |id: RecordId| ids.contains(&id.job.0) && visit(id);
            return self
                .reader
                .scan_index(number, IndexTerm::FAILED, from, &mut visit_id);
        }
        let term = index_term(&conditions.filter);
        self.reader.scan(number, term, from, &mut |stored| {
            let job = stored.record.job;
            bytes.update(|bytes| bytes + SCANNED_RECORD_BYTES + stored.kept_bytes());
            let found = stored
                .record
                .exit
                .as_ref()
                .map(|exit| outcome(&exit.reason));
            let is_candidate = stored.is_final()
                && conditions
                    .outcome
                    .is_none_or(|wanted| found == Some(wanted))
                && self.is_in_period(stored.record.at, conditions);
            let position = stored.position;
            ids.contains(&job.0) && (!is_candidate || visit(RecordId { job, position }))
        })
    }

    fn is_in_period(&self, at: Timestamp, conditions: &Conditions) -> bool {
        let period = conditions.period.as_ref();
        period.is_none_or(|period| period.contains(&self.calendar.unix_ms(at)))
    }

    fn select(&self, stored: StoredRecord, conditions: &Conditions) -> Option<FinishedJob> {
        let (record, filter) = (&stored.record, &conditions.filter);
        let exit = record.exit.as_ref()?;
        let has_outcome = match conditions.outcome {
            None => record.is_failed_job(),
            Some(wanted) => {
                outcome(&exit.reason) == wanted && record.deleted_with_error().is_none()
            }
        };
        // A resend reports the messages that lack a body, and so may match. A dismissal must not
        // guess.
        let matches_without_body = || conditions.outcome.is_some() || filter.matches_body(&[]);
        let aged_at = conditions.aged_at.unwrap_or(self.now);
        let matches = has_outcome
            && self.is_in_period(record.at, conditions)
            && filter.matches(&message_view(self.queue, record, exit), aged_at)
            && identity::matches(&stored, filter).unwrap_or_else(matches_without_body);
        matches.then(|| FinishedJob {
            id: record.job,
            at: record.at,
            key: exit.key.clone(),
            framework_id: match conditions.outcome {
                None => identity::framework_id(&stored),
                Some(_) => None,
            },
            is_copy: exit.labels.iter().any(|(name, _)| name == RESENT_FROM),
            is_past_deadline: job::is_past_deadline(&stored.body, self.calendar.unix_ms(self.now)),
            created: exit.created,
            attempts: exit.attempts,
            exit: checked_exit(&stored, self.now, self.counts_sizes(stored.segment)),
            body_bytes: exit.keeps_body.then_some(exit.body_bytes),
        })
    }
}

impl Cursor {
    /// Returns when the scan began, if that is known.
    pub(super) fn began_at(self) -> Option<Timestamp> {
        (self.began_at != Timestamp(0)).then_some(self.began_at)
    }

    /// Returns the cursor with which this scan began.
    pub(super) fn rewound(self) -> Self {
        Self {
            end: self.end,
            began_at: self.began_at,
            ..Self::default()
        }
    }

    /// Formats the cursor as numbers: its position, when it began, and then the `extra` ones.
    pub(super) fn format(self, extra: &[u64]) -> String {
        let mut numbers = vec![self.segment, self.after, self.end.0, self.end.1];
        if self.began_at.0 > 0 || !extra.is_empty() {
            numbers.push(self.began_at.0);
        }
        let numbers = numbers.iter().chain(extra).map(u64::to_string);
        Vec::from_iter(numbers).join("-")
    }

    /// The reverse of [`Self::format`].
    pub(super) fn parse(text: &str) -> Result<(Self, Vec<u64>), Problem> {
        let numbers: Result<Vec<u64>, _> = text.split('-').map(str::parse).collect();
        let numbers = numbers.unwrap_or_default();
        let Some((&[segment, after, last, records], rest)) = numbers.split_first_chunk() else {
            let detail = "expected the `next` or `start` value of an earlier response";
            return Err(Problem::malformed("cursor", detail));
        };
        let (began_at, extra) = rest.split_first().unwrap_or((&0, &[]));
        let cursor = Self {
            segment,
            after,
            end: (last, records),
            began_at: Timestamp(*began_at),
        };
        Ok((cursor, extra.to_vec()))
    }
}
