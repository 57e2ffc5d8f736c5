//! Finds the *successors* of failed jobs. A successor does the failed job's work again, so the job
//! needs no retry. It is either a copy that Trellis has sent, or a later job with the same
//! *framework ID*: the ID that a framework such as Laravel writes into the body.

use std::{collections::BTreeMap, io, time::Duration};

use tokio::time::Instant;
use trellis_api::{Problem, fields::parse_id, history::RESENT_FROM, job};
use trellis_node::{RecordId, StoredRecord};
use trellis_queue::managed::{ExitReason, FailureResolution};
use trellis_types::{JobId, Timestamp, TubeName, limits};

use super::scan::{FailedJob, QueueHistory};
use crate::{
    history::identity,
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

/// A search for later jobs that repeat the work of a set of failed jobs. Its memory use depends on
/// the size of that set, and not on the number of jobs that it examines.
#[derive(Default)]
pub(super) struct Successors {
    /// For each failed job, whether a copy of it has been found.
    has_copy: BTreeMap<JobId, bool>,
    /// Maps the ID that a framework such as Laravel gave each failed job to the latest job that is
    /// known to have the same ID.
    latest: BTreeMap<String, JobId>,
    /// For each framework-assigned ID, the latest job that was delivered and then deleted without
    /// an acknowledgement. Such a job may or may not have run.
    latest_deleted: BTreeMap<String, JobId>,
    largest_body: u32,
    /// The latest job that might be a rerun of a failed job, but cannot be checked because its body
    /// was not kept. Jobs more than twice the size of the largest failed job are ignored.
    latest_unreadable: Option<JobId>,
    checked_since: Timestamp,
    is_cut: bool,
}

impl Successors {
    pub(super) fn of(jobs: &[FailedJob]) -> Self {
        let mut search = Self::default();
        for job in jobs {
            search.has_copy.insert(job.id, false);
            search.largest_body = search.largest_body.max(job.body_bytes.unwrap_or(0));
            if let Some(id) = &job.framework_id {
                let latest = search.latest.entry(id.clone()).or_insert(job.id);
                *latest = job.id.max(*latest);
            }
        }
        search
    }

    pub(super) fn finding(&self, job: &FailedJob) -> Finding {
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

    /// Examines the jobs that are still in the queue. Call this before [`Self::add_finished`], so
    /// that a job that finishes between the two calls is not missed.
    pub(super) async fn add_live(
        &mut self,
        local: &LocalQueues,
        queue: &TubeName,
    ) -> Result<(), Problem> {
        let deadline = Instant::now() + LIVE_TIMEOUT;
        let (at, mut next) = (local.catch_up().await?, self.oldest());
        while let Some(after) = next.filter(|_| Instant::now() < deadline) {
            let queue = queue.clone();
            let read = move |replica: &StateView<'_>| {
                let (mut views, mut jobs) = (
                    Vec::new(),
                    replica.machine.jobs_after(after, &queue).enumerate(),
                );
                let mut bytes = 0;
                let last = jobs.find_map(|(examined, (id, is_own))| {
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
                self.add_labels(&view.labels);
            }
            if !self.latest.is_empty() {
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
    pub(super) fn add_finished(
        &mut self,
        history: &QueueHistory<'_>,
        since: Timestamp,
    ) -> io::Result<()> {
        self.checked_since = history.checked_since.unwrap_or(Timestamp(u64::MAX));
        let Some(oldest) = self.oldest() else {
            return Ok(());
        };
        let mut bytes = 0;
        for (number, segment) in history.segments.iter().rev() {
            if segment.last_at < since || segment.highest_job <= oldest.0 {
                continue;
            }
            if bytes > HISTORY_BYTES_MAX {
                self.is_cut = true;
                break;
            }
            bytes += segment.bytes;
            history
                .reader
                .scan(*number, None, RecordId::FIRST, &mut |stored| {
                    if stored.record.at >= since {
                        self.add_record(&stored);
                    }
                    stored.record.job > oldest
                })?;
        }
        Ok(())
    }

    fn oldest(&self) -> Option<JobId> {
        self.has_copy.keys().next().copied()
    }

    fn add_record(&mut self, stored: &StoredRecord) {
        let record = &stored.record;
        let Some(exit) = &record.exit else { return };
        match exit.reason {
            ExitReason::Done | ExitReason::Moved(_) | ExitReason::Replaced(_) => {}
            // The job may have run: if a worker deletes a job after its reservation has ended, the
            // record is the same as if an operator had deleted it.
            ExitReason::Deleted if exit.attempts > 0 => {
                let id = identity::framework_id(stored).filter(|id| self.latest.contains_key(id));
                if let Some(id) = id {
                    let latest = self.latest_deleted.entry(id).or_insert(record.job);
                    *latest = record.job.max(*latest);
                }
                return;
            }
            ExitReason::Deleted | ExitReason::Dropped | ExitReason::Expired => return,
        }
        self.add_labels(&exit.labels);
        if self.latest.is_empty() {
            return;
        }
        if let Some(id) = identity::framework_id(stored) {
            self.add_framework_id(record.job, &id);
        } else if !exit.keeps_body && exit.body_bytes / 2 <= self.largest_body {
            self.latest_unreadable = self.latest_unreadable.max(Some(record.job));
        }
    }

    fn add_labels(&mut self, labels: &[(String, String)]) {
        if let Some(original) = original_of(labels) {
            self.has_copy
                .entry(original)
                .and_modify(|has_copy| *has_copy = true);
        }
    }

    fn add_framework_id(&mut self, job: JobId, id: &str) {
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
