//! Counts the jobs that their framework has given up on, until they are resolved (ADR 0032).
//!
//! Such a job exists only in history, which `apply` cannot read. A node therefore first reads the
//! job's history records (the *check*), and then submits a *change*: a late failure report or a
//! resolution. Two nodes may do that at once. To apply a change only once, `apply` stores a
//! deduplication record for it, and keeps the record until all earlier checks have expired.

use trellis_types::{JobId, limits::JOB_MEMORY_BYTES};

use super::memory::MemoryPurpose;
use crate::{
    Feature, Key, TubeId,
    machine::Machine,
    managed::{
        Attempt, AttemptOutcome, CheckedExit, DedupRecord, FailureResolution, SettleOutcome,
        Settlement, hash,
    },
};

/// A command that reports or resolves a deleted job's failure is accepted only for this long after
/// the submitting node read the job's history. This exceeds the time that a request may take.
const CHECK_VALID_MS: u64 = 120_000;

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
        // This stores a record to detect duplicate reports, and fails if memory is full. Continue
        // anyway: counting a report twice is better than losing it.
        self.remember_change(key);
        self.count_deletion_with_error(tube, will_retry);
        if !will_retry {
            self.add_unresolved(tube, exit, 1);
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
        let key = match self.check_first_change(tube, item.job, exit, "resolution") {
            Ok(key) => key,
            Err(outcome) => return outcome,
        };
        if !self.remember_change(key) {
            return SettleOutcome::Unknown;
        }
        self.add_unresolved(tube, exit, -1);
        self.reset_failure_streak(tube);
        let event = Attempt::new(item.attempt, self.meta.now, resolution.event());
        self.push_record(tube, item.job, event);
        SettleOutcome::Applied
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
    /// been applied or the history record `exit` has expired, and with `Unknown` if the submitting
    /// node read that record too long ago.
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
        let has_exit = self.history_segments.get(&exit.location.segment) == Some(&tube);
        if has_exit && self.dedup_record(key).is_none() {
            Ok(key)
        } else {
            Err(SettleOutcome::Late)
        }
    }

    /// Stores a deduplication record under `key`, so that a job's failure is not reported or
    /// resolved twice. Returns false if memory is full.
    fn remember_change(&mut self, key: [u64; 2]) -> bool {
        let has_memory = self.has_memory(1, JOB_MEMORY_BYTES, MemoryPurpose::Growth);
        if has_memory {
            let record = DedupRecord {
                fingerprint: 0,
                // Keep the record 10 s longer than a duplicate command stays valid, because the
                // node that timestamps the command only estimates the cluster time.
                expires_at: self.meta.now.after_ms(CHECK_VALID_MS + 10_000),
                messages: Vec::new(),
                waiter: None,
            };
            self.insert_dedup(key, record);
        }
        has_memory
    }

    fn add_unresolved(&mut self, tube: TubeId, exit: CheckedExit, difference: i64) {
        let number = exit.location.segment;
        self.mark_dirty(Key::HistorySegment(number));
        let segment = self
            .managed_mut(tube)
            .and_then(|managed| managed.history.segments.get_mut(&number));
        if let Some(count) = segment.and_then(|segment| segment.failed_jobs.as_mut()) {
            *count = count.saturating_add_signed(difference);
        }
    }
}
