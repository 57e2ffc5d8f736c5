//! Records each queue's latest failure, so that all nodes report the same status.

use std::sync::Arc;

use trellis_types::{JobId, limits};

use crate::{
    Feature, Key, TubeId,
    machine::Machine,
    managed::{AttemptOutcome, FailureRecord},
};

pub(super) const TIMED_OUT: &str = "the delivery timed out";
pub(super) const DISCONNECTED: &str = "the worker disconnected";

impl Machine {
    /// Records the end of a delivery if it is a failure.
    pub(super) fn record_failure(
        &mut self,
        tube: TubeId,
        job: JobId,
        outcome: AttemptOutcome,
        error: &str,
    ) {
        let error = match outcome {
            _ if !self.has(Feature::LastFailure) => return,
            AttemptOutcome::Failed | AttemptOutcome::Rejected | AttemptOutcome::Reported => error,
            // A webhook releases its message with an error during an outage of the receiver. The
            // other outcomes have one only from a report.
            _ if !error.is_empty() => error,
            AttemptOutcome::Buried => "the worker buried the job",
            AttemptOutcome::TimedOut => TIMED_OUT,
            AttemptOutcome::Disconnected => DISCONNECTED,
            _ => return,
        };
        let error = error.get(..error.floor_char_boundary(limits::ERROR_BYTES_MAX));
        let at = self.meta.now;
        // An error that is reported for a deleted job does not extend a run of consecutive
        // failures. The queue's status shows such jobs separately, until they are retried,
        // dismissed or superseded.
        let is_finished = self.has(Feature::FailedJobs) && self.jobs.get(job).is_none();
        self.mark_dirty(Key::Counters(tube));
        let Some(counters) = self.managed_mut(tube).map(|managed| &mut managed.counters) else {
            return;
        };
        let done = counters.totals.done;
        let previous = counters.last_failure.as_ref();
        let previous = previous.filter(|failure| failure.done == done);
        // The end of the delivery has already been counted.
        let is_counted = outcome == AttemptOutcome::Reported
            && (is_finished || previous.is_some_and(|failure| failure.job == job));
        let streak = previous.map_or(0, |failure| failure.streak);
        counters.last_failure = Some(Arc::new(FailureRecord {
            job,
            at,
            error: error.unwrap_or_default().to_owned(),
            is_rejection: matches!(outcome, AttemptOutcome::Rejected | AttemptOutcome::Buried),
            done,
            streak: streak
                .saturating_add((!is_counted).into())
                .max(is_finished.into()),
        }));
    }

    /// Resets the queue's count of consecutive failures. Called when the queue's consumer changes,
    /// and when a failed job is resolved.
    pub(super) fn reset_failure_streak(&mut self, tube: TubeId) {
        let has_failed = self
            .managed(tube)
            .is_some_and(|managed| managed.counters.last_failure.is_some());
        if !has_failed {
            return;
        }
        self.mark_dirty(Key::Counters(tube));
        let managed = self.managed_mut(tube);
        if let Some(failure) = managed.and_then(|managed| managed.counters.last_failure.as_mut()) {
            Arc::make_mut(failure).streak = 0;
        }
    }
}
