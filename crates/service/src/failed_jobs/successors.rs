//! Finds the *successors* of failed jobs. A successor does the failed job's work again, so the job
//! needs no retry. It is either a copy that Trellis has sent, or a later job with the same
//! *framework ID*: the ID that a framework such as Laravel writes into the body.

use std::{collections::BTreeMap, io, ops::Range, sync::Arc, time::Duration};

use tokio::time::Instant;
use trellis_api::{Problem, fields::parse_id, history::RESENT_FROM, job};
use trellis_node::{RecordId, StoredRecord};
use trellis_queue::managed::{ExitReason, FailureResolution, MessageExit};
use trellis_types::{JobId, Timestamp, TubeName, limits};

use super::scan::{FinishedJob, QueueHistory, read_queue_history};
use crate::{
    history::{
        identity,
        job_index::{JobIndex, Link, QueueCounters},
    },
    local::{LocalQueues, StateView},
    messages::{
        scan::{BODIES_PER_READ, READ_BYTES_MAX, examine_bodies},
        search::EXAMINED_MAX,
    },
};

/// The time limit for searching the jobs that are still in the queue.
const LIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// The most history that one search reads.
const HISTORY_BYTES_MAX: u64 = 2 * limits::HISTORY_BYTES_DEFAULT;

const TOO_MANY: &str = "there are too many later jobs to check whether they have run since";
const INCOMPLETE: &str = "the history since then is incomplete, so they may have run since";
const DELETED: &str =
    "a later job with the same framework ID was delivered and then deleted, so it may have run";
const NO_ID: &str = "they have no framework ID, so a retry by their framework cannot be recognized";

/// The result of searching for a failed job's successor: a later job that does the same work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    NoSuccessor,
    Resolved(FailureResolution),
    /// The search could not determine whether the job has run again. The text gives the reason.
    Unchecked(&'static str),
}

/// A search for later jobs that repeat the work of a set of failed jobs. Apart from its bounded
/// index, its memory use depends on the size of that set, and not on the jobs that it examines.
#[derive(Default)]
pub(super) struct Successors {
    /// For each failed job, whether a copy of it has been found.
    has_copy: BTreeMap<JobId, bool>,
    /// The latest copy of a job that has been deleted, dropped or has expired.
    discarded_copies: BTreeMap<JobId, JobId>,
    /// Maps the ID that a framework such as Laravel gave each failed job to the latest job that is
    /// known to have the same ID.
    latest: BTreeMap<String, JobId>,
    /// For each framework-assigned ID, the latest job that was delivered and then deleted without
    /// an acknowledgement. Such a job may or may not have run.
    latest_deleted: BTreeMap<String, JobId>,
    /// Twice the size of the largest failed job. A larger job is not taken for a rerun.
    rerun_bytes_max: u32,
    /// The latest job that might be a rerun of a failed job, but cannot be checked because its body
    /// was not kept.
    latest_unreadable: Option<JobId>,
    checked_since: Timestamp,
    is_cut: bool,
    /// The ascending ranges of the job IDs to examine.
    ranges: Arc<Vec<Range<u64>>>,
    /// Receives the examined jobs.
    index: JobIndex,
}

impl Successors {
    fn of(jobs: &[FinishedJob]) -> Self {
        let mut search = Self::default();
        for job in jobs {
            search.has_copy.insert(job.id, false);
            let bytes = job.body_bytes.unwrap_or(0).saturating_mul(2);
            search.rerun_bytes_max = search.rerun_bytes_max.max(bytes);
            if let Some(id) = &job.framework_id {
                let latest = search.latest.entry(id.clone()).or_insert(job.id);
                *latest = job.id.max(*latest);
            }
        }
        search
    }

    /// Searches the queue and its history. The queue's [`JobIndex`] lets the search skip the jobs
    /// that an earlier one has examined.
    pub(super) async fn search(
        local: &LocalQueues,
        queue: &TubeName,
        jobs: &[FinishedJob],
    ) -> Result<Self, Problem> {
        let mut search = Self::of(jobs);
        if jobs.is_empty() {
            return Ok(search);
        }
        let mut cache = local.scan_cache().lock(queue).await;
        let name = queue.clone();
        let read_counters = move |replica: &StateView<'_>| {
            let managed = replica.machine.queue(&name, replica.now)?.managed?;
            let counters = QueueCounters {
                version: managed.version,
                moved_in: managed.totals.moved_in,
            };
            Some((counters, replica.machine.next_job_id(), replica.now))
        };
        let found = local.read_linearizable(read_counters).await?;
        let (counters, next_job, at) = found.ok_or_else(|| Problem::no_queue(queue.as_str()))?;
        let index = std::mem::take(&mut cache.job_index);
        search.use_index(index, counters, local.scan_cache().index_bytes_max());

        // History comes last, so that a job that finishes in between is not missed.
        search.add_live(local, queue, at).await?;
        let read = move |history: &QueueHistory<'_>| {
            search.add_finished(history, Timestamp(0))?;
            Ok(search)
        };
        let mut search = read_queue_history(local, queue, read).await?;
        cache.job_index = search.take_index(next_job);
        Ok(search)
    }

    /// Searches the jobs that have finished at or after `since`. `index` is empty, or comes from
    /// a search of this kind with the same or an earlier `since`. The search may then miss the
    /// jobs that have finished after that one.
    pub(super) fn search_finished(
        history: &QueueHistory<'_>,
        jobs: &[FinishedJob],
        since: Timestamp,
        index: &mut JobIndex,
        index_bytes_max: usize,
    ) -> io::Result<Self> {
        let mut search = Self::of(jobs);
        search.use_index(
            std::mem::take(index),
            QueueCounters::default(),
            index_bytes_max,
        );
        search.add_finished(history, since)?;
        let highest = history
            .segments
            .iter()
            .map(|(_, segment)| segment.highest_job);
        *index = search.take_index(JobId(highest.max().unwrap_or(0) + 1));
        Ok(search)
    }

    /// Limits the search to the matches in `index`, and to the jobs that it does not cover.
    fn use_index(&mut self, index: JobIndex, counters: QueueCounters, bytes_max: usize) {
        let Some(first) = self.first() else {
            self.index = index;
            return;
        };
        let index = index.for_search(counters, first, !self.latest.is_empty(), bytes_max);
        self.ranges = Arc::new(index.ranges(first, self.links()));
        self.index = index;
    }

    /// Returns the index after a search of the jobs before `end`.
    fn take_index(&mut self, end: JobId) -> JobIndex {
        if let Some(first) = self.first()
            && !self.is_cut
        {
            self.index.complete(first..end.0);
        }
        std::mem::take(&mut self.index)
    }

    pub(super) fn finding(&self, job: &FinishedJob) -> Finding {
        let deleted = job
            .framework_id
            .as_ref()
            .and_then(|id| self.latest_deleted.get(id));
        match job.framework_id.as_ref().and_then(|id| self.latest.get(id)) {
            _ if self.has_copy.get(&job.id) == Some(&true) => {
                Finding::Resolved(FailureResolution::Resent)
            }
            Some(latest) if *latest > job.id => Finding::Resolved(FailureResolution::Superseded),
            None => Finding::Unchecked(NO_ID),
            Some(_) if deleted > Some(&job.id) => Finding::Unchecked(DELETED),
            Some(_) if self.is_cut => Finding::Unchecked(TOO_MANY),
            Some(_) if self.checked_since > job.at || self.latest_unreadable > Some(job.id) => {
                Finding::Unchecked(INCOMPLETE)
            }
            Some(_) => Finding::NoSuccessor,
        }
    }

    /// As [`Self::finding`], for a message that has not failed. Any copy is its successor, because
    /// a discarded one can be sent again in its place.
    pub(super) fn finding_of_copy(&self, job: &FinishedJob) -> Finding {
        if self.has_copy.get(&job.id) == Some(&true) || self.discarded_copy(job).is_some() {
            Finding::Resolved(FailureResolution::Resent)
        } else if self.is_cut {
            Finding::Unchecked(TOO_MANY)
        } else {
            Finding::NoSuccessor
        }
    }

    pub(super) fn discarded_copy(&self, job: &FinishedJob) -> Option<JobId> {
        self.discarded_copies.get(&job.id).copied()
    }

    /// Examines the jobs that are still in the queue, after a linearizable read at the time `at`.
    async fn add_live(
        &mut self,
        local: &LocalQueues,
        queue: &TubeName,
        at: Timestamp,
    ) -> Result<(), Problem> {
        let deadline = Instant::now() + LIVE_TIMEOUT;
        let mut next = Some(JobId(0));
        while let Some(after) = next.filter(|_| Instant::now() < deadline) {
            let queue = queue.clone();
            let ranges = Arc::clone(&self.ranges);
            let read = move |replica: &StateView<'_>| {
                let rest = ranges.iter().filter(|ids| ids.end > after.0);
                let jobs = rest.flat_map(|ids| {
                    let after = after.max(JobId(ids.start - 1));
                    let jobs = replica.machine.jobs_after(after, &queue);
                    jobs.take_while(move |(id, _)| id.0 < ids.end)
                });
                let mut views = Vec::new();
                let mut bytes = 0;
                let last = jobs.enumerate().find_map(|(examined, (id, is_own))| {
                    if is_own && let Some(view) = replica.machine.message(id) {
                        bytes += view.body_bytes as usize;
                        views.push(view);
                    }
                    let is_full = views.len() >= BODIES_PER_READ || bytes >= READ_BYTES_MAX;
                    (is_full || examined >= EXAMINED_MAX).then_some(id)
                });
                (replica.with_bodies(views), last)
            };
            let messages;
            (messages, next) = local.read_page_after(at, read).await?;
            for (view, _) in &messages {
                self.add_labels(view.job, &view.labels);
            }
            if self.needs_framework_ids() {
                let ids = examine_bodies(local, messages, usize::MAX, |view, content| {
                    Some((view.job, job::framework_id_of(content?.body)?))
                });
                for (job, id) in ids.await? {
                    self.add_framework_id(job, &id);
                }
            }
        }
        self.is_cut |= next.is_some();
        Ok(())
    }

    /// Examines the jobs that have finished at or after `since`.
    fn add_finished(&mut self, history: &QueueHistory<'_>, since: Timestamp) -> io::Result<()> {
        self.checked_since = history.checked_since.unwrap_or(Timestamp(u64::MAX));
        self.latest_unreadable = self.index.latest_unreadable(self.rerun_bytes_max, since);
        let ranges = Arc::clone(&self.ranges);
        let mut bytes = 0;
        for (number, segment) in history.segments.iter().rev() {
            let start = ranges.partition_point(|ids| ids.end <= segment.lowest_job);
            let end = ranges.partition_point(|ids| ids.start <= segment.highest_job);
            if segment.last_at < since || start >= end {
                continue;
            }
            if bytes > HISTORY_BYTES_MAX {
                self.is_cut = true;
                break;
            }
            bytes += segment.bytes;
            for ids in &ranges[start..end] {
                let from = RecordId::first_of(JobId(ids.end - 1));
                history.reader.scan(*number, None, from, &mut |stored| {
                    let is_in_range = ids.contains(&stored.record.job.0);
                    if is_in_range && stored.record.at >= since {
                        self.add_record(&stored);
                    }
                    is_in_range
                })?;
            }
        }
        Ok(())
    }

    /// Returns the lowest ID that a successor can have.
    fn first(&self) -> Option<u64> {
        self.has_copy.keys().next().map(|oldest| oldest.0 + 1)
    }

    /// Returns the links to look for, each with the job that a match must be later than.
    fn links(&self) -> impl Iterator<Item = (Link<'_>, JobId)> {
        let copies = self.has_copy.keys().map(|job| (Link::CopyOf(*job), *job));
        let reruns = self.latest.iter();
        copies.chain(reruns.map(|(id, latest)| (Link::FrameworkId(id), *latest)))
    }

    fn needs_framework_ids(&self) -> bool {
        !self.latest.is_empty() || self.index.has_framework_ids()
    }

    fn add_record(&mut self, stored: &StoredRecord) {
        let record = &stored.record;
        let Some(exit) = &record.exit else { return };
        match exit.reason {
            ExitReason::Done | ExitReason::Moved(_) | ExitReason::Replaced(_) => {}
            ExitReason::Deleted | ExitReason::Dropped | ExitReason::Expired => {
                return self.add_discarded(stored, exit);
            }
        }
        self.add_labels(record.job, &exit.labels);
        if !self.needs_framework_ids() {
            return;
        }
        if let Some(id) = identity::framework_id(stored) {
            self.add_framework_id(record.job, &id);
        } else if !exit.keeps_body {
            self.index
                .add_unreadable(record.job, exit.body_bytes, record.at);
            if exit.body_bytes <= self.rerun_bytes_max {
                self.latest_unreadable = self.latest_unreadable.max(Some(record.job));
            }
        }
    }

    fn add_discarded(&mut self, stored: &StoredRecord, exit: &MessageExit) {
        let job = stored.record.job;
        if let Some(original) = original_of(&exit.labels) {
            self.index.add(job, Link::CopyOf(original));
            if self.has_copy.contains_key(&original) {
                let latest = self.discarded_copies.entry(original).or_insert(job);
                *latest = job.max(*latest);
            }
        }
        // The job may have run: if a worker deletes a job after its reservation has ended, the
        // record is the same as if an operator had deleted it.
        if exit.reason == ExitReason::Deleted
            && exit.attempts > 0
            && let Some(id) = identity::framework_id(stored)
        {
            self.index.add(job, Link::FrameworkId(&id));
            if self.latest.contains_key(&id) {
                let latest = self.latest_deleted.entry(id).or_insert(job);
                *latest = job.max(*latest);
            }
        }
    }

    fn add_labels(&mut self, job: JobId, labels: &[(String, String)]) {
        if let Some(original) = original_of(labels) {
            self.index.add(job, Link::CopyOf(original));
            self.has_copy
                .entry(original)
                .and_modify(|has_copy| *has_copy = true);
        }
    }

    fn add_framework_id(&mut self, job: JobId, id: &str) {
        self.index.add(job, Link::FrameworkId(id));
        if let Some(latest) = self.latest.get_mut(id) {
            *latest = job.max(*latest);
        }
    }
}

/// Returns the job of which a job with these labels is a copy.
pub(super) fn original_of(labels: &[(String, String)]) -> Option<JobId> {
    let (_, original) = labels.iter().find(|(name, _)| name == RESENT_FROM)?;
    parse_id(RESENT_FROM, original).ok()
}
