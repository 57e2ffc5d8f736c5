//! Counts the jobs that their framework has given up on, until they are resolved (ADR 0040).
//!
//! Such a job exists only in history, which `apply` cannot read. A node therefore first reads the
//! job's history records (the *check*), and then submits a *change*: a late failure report or a
//! resolution. Two nodes may do that at once. To apply a change only once, `apply` stores a
//! deduplication record for it, and keeps the record until all earlier checks have expired.

use trellis_types::{JobId, Timestamp, limits::JOB_MEMORY_BYTES};

use super::memory::MemoryPurpose;
use crate::{
    Feature, Key, TubeId,
    machine::Machine,
    managed::{
        Attempt, AttemptOutcome, CheckedExit, DedupRecord, FailedJobCounters, FailureResolution,
        HistoryRecord, QueueError, RetriedJob, SegmentKind, SendOutcome, SettleOutcome, Settlement,
        hash,
    },
};

/// A command that reports or resolves a deleted job's failure is accepted only for this long after
/// the submitting node read the job's history. This exceeds the time that a request may take.
const CHECK_VALID_MS: u64 = 120_000;

/// A failed job that a command may resolve.
#[derive(Clone, Copy)]
struct UnresolvedJob {
    job: JobId,
    /// The number of the segment that now has its exit.
    segment: u64,
    exit_bytes: u64,
    /// The key of the deduplication record of its resolution.
    key: [u64; 2],
}

impl Machine {
    /// Records a beanstalkd `release`. In a queue without a retry limit, the worker's framework
    /// manages retries, so a release with no reported error is recorded as postponed, not failed.
    pub(crate) fn record_release(&mut self, tube: TubeId, id: JobId) {
        let is_postponed = self.has(Feature::FailedJobs)
            && self
                .managed(tube)
                .is_some_and(|managed| managed.config.policy.max_retries.is_none())
            && self.reported_error(id).is_none();
        if is_postponed {
            self.update_totals(tube, |totals| {
                totals.postponed = totals.postponed.saturating_add(1)
            });
            self.record_attempt(id, AttemptOutcome::Postponed);
        } else {
            self.record_attempt(id, AttemptOutcome::Failed);
        }
    }

    pub(super) fn count_deletion_with_error(&mut self, tube: TubeId, will_retry: bool) {
        if !self.has(Feature::FailedJobs) {
            return;
        }
        self.update_totals(tube, |totals| {
            let count = if will_retry {
                &mut totals.retried_as_copy
            } else {
                &mut totals.given_up
            };
            *count = count.saturating_add(1);
        });
    }

    /// Counts a failure report that arrives after its job was deleted. Only the first such report
    /// for a job counts.
    pub(super) fn count_late_report(
        &mut self,
        tube: TubeId,
        job: JobId,
        exit: CheckedExit,
        will_retry: bool,
    ) -> Result<(), SettleOutcome> {
        let key = self.check_first_change(tube, job, exit, "report")?;
        let number = exit.location.segment;
        let has_exit = self.history_segments.get(&number) == Some(&tube);
        if !has_exit && !self.has(Feature::RetainedFailedJobs) {
            return Err(SettleOutcome::Late);
        }
        // If memory is full, counting a report twice is better than losing it.
        if self.has_memory_for_change() {
            self.remember_change(key);
        }
        self.count_deletion_with_error(tube, will_retry);
        if !has_exit {
            // The job was evicted as a success after the node had read it.
            self.count_expired_failed_jobs(tube, (!will_retry).into());
            self.report_discarded_failed_jobs((!will_retry).into());
            // `Late` would tell the worker that its failed job is recorded.
            return Err(if self.has(Feature::LastingFailedJobs) {
                SettleOutcome::Unknown
            } else {
                SettleOutcome::Late
            });
        }
        let now = self.meta.now;
        if !will_retry && let Some(segment) = self.segment_mut(tube, number) {
            segment.failed_jobs = segment.failed_jobs.map(|count| count.saturating_add(1));
            if let SegmentKind::Recent(summary) = &mut segment.kind {
                summary.exit_bytes = summary.exit_bytes.saturating_add(exit.bytes);
                summary.reported_at = now;
            }
        }
        Ok(())
    }

    /// See [`Disposition::Resolve`](crate::managed::Disposition::Resolve).
    pub(super) fn resolve_failed_job(
        &mut self,
        tube: TubeId,
        item: &Settlement,
        resolution: FailureResolution,
        exit: CheckedExit,
    ) -> SettleOutcome {
        let unresolved = match self.find_unresolved(tube, item.job, exit) {
            Ok(unresolved) => unresolved,
            Err(outcome) => return outcome,
        };
        if !self.has_memory_for_change() {
            return SettleOutcome::Unknown;
        }
        self.record_resolution(tube, unresolved, item.attempt, resolution);
        SettleOutcome::Applied
    }

    /// Sends the copy of a failed job, and resolves that job if the copy is stored.
    pub(super) fn send_retry(
        &mut self,
        tube: TubeId,
        retried: RetriedJob,
        send: impl FnOnce(&mut Self) -> SendOutcome,
    ) -> SendOutcome {
        let unresolved = match self.find_unresolved(tube, retried.job, retried.exit) {
            Ok(unresolved) => unresolved,
            Err(SettleOutcome::Late) if retried.must_be_unresolved => {
                return SendOutcome::Refused(QueueError::Resolved);
            }
            Err(SettleOutcome::Late) => return send(self),
            Err(_) => return SendOutcome::Refused(QueueError::StaleCheck),
        };
        if !self.has_memory_for_change() {
            return SendOutcome::Refused(QueueError::MemoryFull);
        }
        let outcome = send(self);
        if outcome.job().is_ok() {
            self.record_resolution(tube, unresolved, retried.attempt, FailureResolution::Resent);
        }
        outcome
    }

    /// Fails with `Late` if the job has been resolved or has left history since its check.
    fn find_unresolved(
        &self,
        tube: TubeId,
        job: JobId,
        exit: CheckedExit,
    ) -> Result<UnresolvedJob, SettleOutcome> {
        let key = self.check_first_change(tube, job, exit, "resolution")?;
        let segment = self.segment_of_failed_job(tube, job, exit);
        Ok(UnresolvedJob {
            job,
            segment: segment.ok_or(SettleOutcome::Late)?,
            exit_bytes: exit.bytes,
            key,
        })
    }

    fn record_resolution(
        &mut self,
        tube: TubeId,
        unresolved: UnresolvedJob,
        attempt: u32,
        resolution: FailureResolution,
    ) {
        self.remember_change(unresolved.key);
        if let Some(segment) = self.segment_mut(tube, unresolved.segment) {
            segment.failed_jobs = segment.failed_jobs.map(|count| count.saturating_sub(1));
            if let SegmentKind::Recent(summary) = &mut segment.kind {
                summary.exit_bytes = summary.exit_bytes.saturating_sub(unresolved.exit_bytes);
            }
        }
        self.release_resolved_job(tube, unresolved.segment, unresolved.exit_bytes);
        self.reset_failure_streak(tube);
        let event = Attempt::new(attempt, self.meta.now, resolution.event());
        self.record_with_exit(tube, unresolved.segment, unresolved.job, event);
    }

    /// See [`Disposition::FailingName`](crate::managed::Disposition::FailingName).
    pub(super) fn set_failing_name(&mut self, tube: TubeId, name: Option<&str>) -> SettleOutcome {
        if !self.has(Feature::FailedJobs) {
            return SettleOutcome::Unknown;
        }
        self.mark_dirty(Key::Counters(tube));
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.failing_name = name.map(Into::into);
        }
        SettleOutcome::Applied
    }

    /// Checks that `change` ("report" or "resolution") has not been applied to the deleted `job`
    /// yet, and returns the deduplication key under which to record it. Fails with `Late` if it has
    /// been applied, and with `Unknown` if the submitting node read `exit` too long ago.
    fn check_first_change(
        &self,
        tube: TubeId,
        job: JobId,
        exit: CheckedExit,
        change: &str,
    ) -> Result<[u64; 2], SettleOutcome> {
        if !self.has(Feature::FailedJobs)
            || self.meta.now.ms_since(exit.checked_at) >= CHECK_VALID_MS
        {
            return Err(SettleOutcome::Unknown);
        }
        let key = self.dedup_key(tube, hash(change, &job.0.to_be_bytes()));
        if self.dedup_record(key).is_none() {
            Ok(key)
        } else {
            Err(SettleOutcome::Late)
        }
    }

    fn has_memory_for_change(&self) -> bool {
        self.has_memory(1, JOB_MEMORY_BYTES, MemoryPurpose::Growth)
    }

    /// Stores a deduplication record under `key`, so that a job's failure is not reported or
    /// resolved twice.
    fn remember_change(&mut self, key: [u64; 2]) {
        let record = DedupRecord {
            fingerprint: 0,
            // Keep the record 10 s longer than a duplicate command stays valid, because the node
            // that timestamps the command only estimates the cluster time.
            expires_at: self.meta.now.after_ms(CHECK_VALID_MS + 10_000),
            messages: Vec::new(),
            waiter: None,
        };
        self.insert_dedup(key, record);
    }

    /// Returns the segment that has the failed job's exit. Since the check, the job may have moved
    /// to the closest earlier segment.
    fn segment_of_failed_job(&self, tube: TubeId, job: JobId, exit: CheckedExit) -> Option<u64> {
        let checked = exit.location.segment;
        let segments = &self.managed(tube)?.history.segments;
        let (&number, segment) = segments.range(..=checked).next_back()?;
        let has_job = number == checked || (segment.is_retained() && segment.covers(job));
        has_job.then_some(number)
    }

    /// Records a late report or a resolution of a job whose exit is in the segment `number`.
    ///
    /// The event goes into that segment, so that it cannot be deleted before the exit. It is added
    /// at once, because this entry may still evict the segment.
    pub(super) fn record_with_exit(
        &mut self,
        tube: TubeId,
        number: u64,
        job: JobId,
        event: Attempt,
    ) {
        let segment = self
            .managed(tube)
            .and_then(|managed| managed.history.segments.get(&number));
        match segment.copied() {
            Some(segment) if segment.kind != SegmentKind::Legacy => {
                let record = HistoryRecord {
                    job,
                    at: self.meta.now,
                    attempt: Some(event),
                    exit: None,
                };
                self.append_history_record(tube, number, segment.last_at, record);
            }
            _ => self.push_record(tube, job, event),
        }
    }

    /// See [`Disposition::Reviewed`](crate::managed::Disposition::Reviewed).
    pub(super) fn record_review(
        &mut self,
        tube: TubeId,
        until: Timestamp,
        unchecked_until: Timestamp,
    ) -> SettleOutcome {
        let now = self.meta.now;
        let Some(counters) = self.failed_job_counters_mut(tube) else {
            return SettleOutcome::Unknown;
        };
        counters.reviewed_until = counters.reviewed_until.max(until.min(now));
        self.mark_unchecked(tube, unchecked_until);
        self.trim_history(tube);
        if self.has(Feature::LastingFailedJobs) {
            self.trim_history_to_budget();
        }
        SettleOutcome::Applied
    }

    /// Raises [`FailedJobCounters::unchecked_until`].
    pub(super) fn mark_unchecked(&mut self, tube: TubeId, until: Timestamp) {
        let complete_since = self
            .managed(tube)
            .map(|managed| managed.counters.history_complete_since);
        if let Some(counters) = self.failed_job_counters_mut(tube) {
            counters.unchecked_until = counters.unchecked_until.or(complete_since).max(Some(until));
        }
    }

    pub(super) fn count_expired_failed_jobs(&mut self, tube: TubeId, count: u64) {
        if let Some(counters) = self.failed_job_counters_mut(tube) {
            counters.expired = counters.expired.saturating_add(count);
        }
    }

    /// Counts failed jobs that expire for lack of room, which raises an alert.
    pub(super) fn report_discarded_failed_jobs(&mut self, count: u64) {
        self.report.discarded_failed_jobs = self.report.discarded_failed_jobs.saturating_add(count);
    }

    /// See [`Disposition::DismissExpired`](crate::managed::Disposition::DismissExpired).
    pub(super) fn dismiss_expired(&mut self, tube: TubeId, total: u64) -> SettleOutcome {
        let Some(counters) = self.failed_job_counters_mut(tube) else {
            return SettleOutcome::Unknown;
        };
        let total = total.min(counters.expired);
        if total <= counters.expired_dismissed {
            return SettleOutcome::Late;
        }
        counters.expired_dismissed = total;
        self.reset_failure_streak(tube);
        SettleOutcome::Applied
    }

    /// Returns `None` below feature level 7, where these counters must not change.
    fn failed_job_counters_mut(&mut self, tube: TubeId) -> Option<&mut FailedJobCounters> {
        if !self.has(Feature::RetainedFailedJobs) {
            return None;
        }
        self.mark_dirty(Key::Counters(tube));
        Some(&mut self.managed_mut(tube)?.counters.failed_jobs)
    }
}
