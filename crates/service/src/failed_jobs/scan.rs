//! Finds the unresolved failed jobs in a queue's history.

use std::{
    fmt, io,
    ops::{Range, RangeInclusive},
    str::FromStr,
};

use trellis_api::{Problem, failed_jobs::PAGE_JOBS_MAX, job, search::Filter};
use trellis_node::{IndexTerm, MessageHistory, RecordId, StoredRecord};
use trellis_queue::managed::{CheckedExit, HistorySegment, SegmentKind};
use trellis_types::{JobId, Timestamp, TubeName};

use super::ascending::AscendingIds;
use crate::{
    calendar::Calendar,
    history::{
        cache::{FailedJobList, FailureCounts, ListedFailure},
        identity,
        render::message_view,
        report::{Amender, amended_exit, checked_exit},
    },
    local::{LocalQueues, StateView},
    messages::scan::{READ_BYTES_MAX, SEEK_COST_BYTES},
};

/// A cached list of at least this many failed jobs is expensive to rebuild. If the only change is
/// that more jobs have failed, the list is reused until it is [`LONG_LIST_AGE_MS`] old.
const LONG_LIST_JOBS: usize = 1_000;
const LONG_LIST_AGE_MS: u64 = 30_000;

/// A failed job without its body.
pub(crate) struct FailedJob {
    pub(crate) id: JobId,
    pub(crate) at: Timestamp,
    pub(crate) name: Option<String>,
    pub(crate) error: String,
    pub(super) key: Option<String>,
    pub(super) framework_id: Option<String>,
    /// Whether its framework would fail a copy without running it.
    pub(super) is_past_deadline: bool,
    pub(super) created: Timestamp,
    pub(super) attempts: u32,
    pub(super) exit: CheckedExit,
    /// The size of the body, or `None` if history has not kept the body.
    pub(super) body_bytes: Option<u32>,
}

/// Conditions on failed jobs.
#[derive(Default)]
pub(super) struct Conditions {
    pub(super) filter: Filter,
    /// The period in which a job must have failed, in milliseconds since 1970.
    pub(super) period: Option<Range<u64>>,
    /// The most jobs in a page. Default: [`PAGE_JOBS_MAX`].
    pub(super) limit: Option<usize>,
}

/// The position from which a scan continues. A scan proceeds by segment and then by job ID.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor {
    pub(super) segment: u64,
    after: u64,
    /// The segment and position at which history ended when the scan began. The scan ignores later
    /// records, so that a bulk retry does not retry its own copies if they fail too.
    end: (u64, u64),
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
            name,
        ))
    };
    let found = local.read_history(read_state, move |state, reader| {
        let Some((segments, counts, coverage, calendar, queue)) = state else {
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
        })
        .map(Some)
    });
    found
        .await?
        .ok_or_else(|| Problem::no_queue(queue.as_str()))
}

impl QueueHistory<'_> {
    /// Returns the starting cursor for a scan of all records that are now in history.
    pub(super) fn start(&self) -> Cursor {
        let end = self
            .segments
            .last()
            .map(|(number, last)| (*number, last.records));
        Cursor {
            end: end.unwrap_or_default(),
            ..Cursor::default()
        }
    }

    /// Like [`Self::start`], but skips the segments that began below feature level 6, which do not
    /// count their failed jobs.
    pub(super) fn start_of_counted(&self) -> Cursor {
        let first = self
            .segments
            .iter()
            .find(|(_, segment)| segment.failed_jobs.is_some());
        Cursor {
            segment: first.map_or(u64::MAX, |(number, _)| *number),
            ..self.start()
        }
    }

    /// If the cursor's segment has been evicted, returns a cursor in the retained segment that took
    /// its failed jobs. That is the closest earlier one.
    fn follow_move(&self, cursor: Cursor) -> Cursor {
        let mut segments = self.segments.iter();
        match segments.rfind(|(number, _)| *number <= cursor.segment) {
            Some(&(segment, summary)) if summary.is_retained() => Cursor { segment, ..cursor },
            _ => cursor,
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
    ) -> io::Result<(Vec<FailedJob>, Option<Cursor>)> {
        self.page_without(&[], conditions, cursor)
    }

    /// Like [`Self::page`], but omits the `skipped` segments unless they have changed.
    pub(super) fn page_without(
        &self,
        skipped: &[(u64, HistorySegment)],
        conditions: &Conditions,
        cursor: Cursor,
    ) -> io::Result<(Vec<FailedJob>, Option<Cursor>)> {
        let cursor = self.follow_move(cursor);
        let limit = conditions.limit.unwrap_or(PAGE_JOBS_MAX);
        let (mut jobs, mut bytes) = (Vec::new(), 0);
        for &(segment, summary) in self
            .segments
            .iter()
            .filter(|(number, _)| *number >= cursor.segment)
            .filter(|segment| !skipped.contains(segment))
        {
            let mut after = if segment == cursor.segment {
                cursor.after
            } else {
                0
            };
            let first = summary.lowest_job.max(after.saturating_add(1));
            let mut candidates = AscendingIds::new(first..=summary.highest_job);
            let scan = |ids: RangeInclusive<u64>, visit: &mut dyn FnMut(JobId) -> bool| {
                self.scan_candidates(segment, summary, ids, &mut |id| {
                    (segment, id.position) >= cursor.end || visit(id.job)
                })
            };
            while let Some(id) = candidates.next(scan)? {
                if jobs.len() >= limit || bytes >= READ_BYTES_MAX {
                    let next = Cursor {
                        segment,
                        after,
                        ..cursor
                    };
                    return Ok((jobs, Some(next)));
                }
                if let Some(stored) = self.unresolved_exit(id)? {
                    bytes += stored.kept_bytes();
                    jobs.extend(self.select(stored, conditions));
                }
                (after, bytes) = (id.0, bytes + SEEK_COST_BYTES);
            }
        }
        Ok((jobs, None))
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
        let is_complete =
            self.visit_counted(&mut |FailedJob {
                                         id,
                                         at,
                                         name,
                                         error,
                                         ..
                                     }| {
                jobs.push(ListedFailure {
                    id,
                    at,
                    name,
                    error,
                });
            })?;
        *list = FailedJobList {
            jobs,
            is_complete,
            made: Some((self.counts, self.now)),
        };
        Ok(is_complete)
    }

    /// Visits the unresolved failed jobs, newest first, in the history segments that have a count
    /// of failed jobs. Returns false if it stopped early at [`READ_BYTES_MAX`].
    pub(crate) fn visit_counted(&self, visit: &mut dyn FnMut(FailedJob)) -> io::Result<bool> {
        let mut bytes = 0;
        let mut amender = Amender::new(self.reader, &self.segments);
        let segments = self.segments.iter().rev();
        for &(number, _) in segments.filter(|(_, segment)| segment.unresolved() > 0) {
            let mut result = Ok(None);
            let failed = Some(IndexTerm::FAILED);
            self.reader
                .scan(number, failed, RecordId::FIRST, &mut |mut stored| {
                    bytes += SEEK_COST_BYTES + stored.kept_bytes();
                    result = amender.amend(&mut stored);
                    if let Ok(None) = result
                        && let Some(job) = self.select(stored, &Conditions::default())
                    {
                        visit(job);
                    }
                    result.is_ok() && bytes < READ_BYTES_MAX
                })?;
            result?;
            if bytes >= READ_BYTES_MAX {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the job with this ID if it has failed, is unresolved and matches.
    pub(super) fn find(&self, id: JobId, conditions: &Conditions) -> io::Result<Option<FailedJob>> {
        Ok(self
            .unresolved_exit(id)?
            .and_then(|stored| self.select(stored, conditions)))
    }

    /// Returns the history record that was written when the job left its queue. Returns `None` if
    /// there is none, or if the job was already retried, dismissed or superseded.
    fn unresolved_exit(&self, id: JobId) -> io::Result<Option<StoredRecord>> {
        let found = amended_exit(self.reader, &self.segments, id)?;
        Ok(found.and_then(|(stored, resolution)| resolution.is_none().then_some(stored)))
    }

    /// Visits the IDs of the records in a history segment that may describe the deletion of an
    /// unresolved failed job with one of these `ids`, highest first. The caller must check each
    /// one.
    fn scan_candidates(
        &self,
        number: u64,
        segment: HistorySegment,
        ids: RangeInclusive<u64>,
        visit: &mut dyn FnMut(RecordId) -> bool,
    ) -> io::Result<()> {
        let from = RecordId::first_of(JobId(*ids.end()));
        match segment.failed_jobs {
            Some(0) => Ok(()),
            Some(_) => self
                .reader
                .scan_index(number, IndexTerm::FAILED, from, &mut |id| {
                    ids.contains(&id.job.0) && visit(id)
                }),
            None => self.reader.scan(number, None, from, &mut |stored| {
                let (job, position) = (stored.record.job, stored.position);
                ids.contains(&job.0) && (!stored.is_final() || visit(RecordId { job, position }))
            }),
        }
    }

    fn select(
        &self,
        stored: StoredRecord,
        Conditions { filter, period, .. }: &Conditions,
    ) -> Option<FailedJob> {
        let record = &stored.record;
        let exit = record.exit.as_ref().filter(|_| record.is_failed_job())?;
        let is_in = |period: &Range<u64>| period.contains(&self.calendar.unix_ms(record.at));
        let matches = period.as_ref().is_none_or(is_in)
            && filter.matches(&message_view(self.queue, record, exit), self.now)
            && identity::matches(&stored, filter).unwrap_or_else(|| filter.matches_body(&[]));
        matches.then(|| FailedJob {
            id: record.job,
            at: record.at,
            name: identity::name(&stored),
            error: exit.error.clone(),
            key: exit.key.clone(),
            framework_id: identity::framework_id(&stored),
            is_past_deadline: job::is_past_deadline(&stored.body, self.calendar.unix_ms(self.now)),
            created: exit.created,
            attempts: exit.attempts,
            exit: checked_exit(&stored, self.now, self.counts_sizes(stored.segment)),
            body_bytes: exit.keeps_body.then_some(exit.body_bytes),
        })
    }
}

impl Cursor {
    /// Returns the cursor with which this scan began.
    pub(super) fn rewound(self) -> Self {
        Self {
            end: self.end,
            ..Self::default()
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}-{}-{}-{}",
            self.segment, self.after, self.end.0, self.end.1
        )
    }
}

impl FromStr for Cursor {
    type Err = Problem;

    fn from_str(text: &str) -> Result<Self, Problem> {
        let numbers: Option<Vec<u64>> = text
            .splitn(4, '-')
            .map(|number| number.parse().ok())
            .collect();
        match numbers.as_deref() {
            Some(&[segment, after, last, records]) => Ok(Self {
                segment,
                after,
                end: (last, records),
            }),
            _ => Err(Problem::malformed(
                "cursor",
                "expected the `next` or `start` value of an earlier response",
            )),
        }
    }
}
