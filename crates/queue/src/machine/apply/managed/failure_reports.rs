//! Errors that workers report apart from a settlement, because the beanstalkd protocol cannot carry
//! one (ADR 0040). A report never changes when or whether a message is delivered.

use trellis_types::JobId;

use crate::{
    Feature, Key, TubeId,
    machine::Machine,
    managed::{Attempt, AttemptOutcome, FailureReport, SettleOutcome, Settlement},
};

impl Machine {
    /// See [`Disposition::Report`](crate::managed::Disposition::Report).
    pub(super) fn report_failure(
        &mut self,
        queue: TubeId,
        item: &Settlement,
        report: &FailureReport,
    ) -> SettleOutcome {
        if !self.has(Feature::FailureReports) {
            return SettleOutcome::Unknown;
        }
        let (id, error) = (item.job, &report.error);
        let will_retry = report.will_retry && self.has(Feature::FailedJobs);
        let mut failed_exit = None;
        let is_in_flight = self.reservations.contains_key(&id);
        let was_delivered_elsewhere = is_in_flight
            || (self.has(Feature::ScopedReports) && self.was_delivered_as_dead_letter(id));
        let attempt = match (
            item.attempt,
            self.locate_message(queue, id),
            self.jobs.get(id),
        ) {
            // A delivery from the dead-letter queue is not the caller's.
            (0, Some(tube), Some(job))
                if job.reserves > 0 && (tube == queue || !was_delivered_elsewhere) =>
            {
                let attempt = job.reserves;
                if self.has(Feature::ConditionalReports)
                    && report
                        .expected_attempt
                        .is_some_and(|expected| expected != attempt)
                {
                    return SettleOutcome::Stale(attempt);
                }
                if self.has_memory_for_report(id, will_retry) {
                    let attributes = self.attributes_mut(id);
                    error.clone_into(&mut attributes.error);
                    attributes.reported_attempt = attempt;
                    attributes.will_retry = will_retry;
                }
                attempt
            }
            (1.., None, _) if self.keeps_history(queue) => {
                if let Some(exit) = report.exit.filter(|_| self.has(Feature::FailedJobs)) {
                    if let Err(outcome) = self.count_late_report(queue, id, exit, will_retry) {
                        return outcome;
                    }
                    failed_exit = (!will_retry).then_some(exit.location);
                }
                item.attempt
            }
            _ => return SettleOutcome::Unknown,
        };
        self.mark_dirty(Key::Counters(queue));
        if let Some(managed) = self.managed_mut(queue) {
            managed.counters.reported = managed.counters.reported.saturating_add(1);
        }
        // A running delivery records its failure when it ends.
        if !is_in_flight {
            self.record_failure(queue, id, AttemptOutcome::Reported, error);
        }
        let event = Attempt {
            error: error.clone(),
            full_error: self.full_error(item.response.as_ref()),
            will_retry,
            failed_exit,
            ..Attempt::new(attempt, self.meta.now, AttemptOutcome::Reported)
        };
        match failed_exit {
            Some(exit) => self.record_with_exit(queue, exit.segment, id, event),
            None => self.push_record(queue, id, event),
        }
        SettleOutcome::Applied
    }

    fn was_delivered_as_dead_letter(&self, id: JobId) -> bool {
        let dead_letter = self
            .attributes
            .get(&id)
            .and_then(|attributes| attributes.dead_letter.as_ref());
        dead_letter
            .zip(self.jobs.get(id))
            .is_some_and(|(dead_letter, job)| job.reserves > dead_letter.attempt)
    }

    /// Returns the error that was reported for the message's latest attempt.
    pub(super) fn reported_error(&self, id: JobId) -> Option<&str> {
        let attributes = self.attributes.get(&id)?;
        let attempt = attributes.reported_attempt;
        (attempt > 0 && attempt == self.jobs.get(id)?.reserves).then_some(&*attributes.error)
    }
}
