//! Collects what happens to messages during one log entry: records for message history, and timings
//! for metrics.
//!
//! These functions append to the [`EntryReport`](crate::machine::state::EntryReport). At the end of
//! the entry, `apply` assigns the records to history segments and moves the rest into its outcome.

use trellis_types::{JobId, Seconds, Timestamp};

use crate::{
    Feature, Timing, TimingKind, TubeId,
    machine::Machine,
    managed::{Attempt, AttemptOutcome, ExitReason, HistoryRecord, MessageExit, WorkerResponse},
};

impl Machine {
    /// Records the end of a delivery that has no error text. The reservation must still exist.
    pub(crate) fn record_attempt(&mut self, id: JobId, outcome: AttemptOutcome) {
        self.record_response(id, outcome, "", None);
    }

    /// Like [`Self::record_attempt`], with the worker's error text and the details of its result.
    pub(super) fn record_response(
        &mut self,
        id: JobId,
        outcome: AttemptOutcome,
        error: &str,
        response: Option<&WorkerResponse>,
    ) {
        let Some(tube) = self.queue_of(id) else {
            return;
        };
        let Some((reservation, job)) = self.reservations.get(&id).zip(self.jobs.get(id)) else {
            return;
        };
        let started = match (reservation.reserved_at, self.reservation_length(id)) {
            // A reservation that another session has claimed with `touch` below level 9 has no
            // start time. Use the time of the latest `touch` instead.
            (Timestamp(0), Some(length)) if self.has(Feature::OrphanedReservations) => {
                reservation.deadline.before_ms(length.as_ms())
            }
            (since, _) => since,
        };
        let (number, at) = (job.reserves, self.meta.now);
        if outcome == AttemptOutcome::Interrupted {
            self.report.excused_deliveries = self.report.excused_deliveries.saturating_add(1);
        }
        let reported = self.reported_error(id).filter(|_| error.is_empty());
        let reported = reported.map(str::to_owned);
        let error = reported.as_deref().unwrap_or(error);
        let will_retry = reported.is_some()
            && self
                .attributes
                .get(&id)
                .is_some_and(|attributes| attributes.will_retry);
        if outcome == AttemptOutcome::Done && reported.is_some() {
            self.count_deletion_with_error(tube, will_retry);
        }
        self.record_failure(tube, id, outcome, error);
        let has_run = matches!(
            outcome,
            AttemptOutcome::Done
                | AttemptOutcome::Failed
                | AttemptOutcome::Postponed
                | AttemptOutcome::Rejected
                | AttemptOutcome::Buried
                | AttemptOutcome::TimedOut
        );
        // A reservation that was made below feature level 2 has no start time.
        if has_run && started.0 > 0 {
            self.report_timing(tube, TimingKind::Run, at.ms_since(started));
            self.record_run_time(tube, at.ms_since(started));
        }
        if self.keeps_history(tube) {
            let attempt = Attempt {
                worker: self.worker_of(id).cloned(),
                error: error.to_owned(),
                http_status: response.and_then(|response| response.status),
                full_error: self.full_error(response),
                will_retry,
                ..Attempt::new(number, started, outcome)
            };
            self.push_record(tube, id, attempt);
        }
    }

    pub(super) fn full_error(&self, response: Option<&WorkerResponse>) -> String {
        let response = response.filter(|_| self.has(Feature::FailedJobs));
        response
            .map(|response| response.full_error.clone())
            .unwrap_or_default()
    }

    /// Records an [event](AttemptOutcome::is_event) that follows the message's latest attempt.
    pub(crate) fn record_transition(&mut self, id: JobId, event: AttemptOutcome) {
        if self.has(Feature::HistoryEvents)
            && let Some(job) = self.jobs.get(id)
        {
            self.push_record(
                job.tube,
                id,
                Attempt::new(job.reserves, self.meta.now, event),
            );
        }
    }

    pub(super) fn push_record(&mut self, tube: TubeId, job: JobId, attempt: Attempt) {
        if !self.keeps_history(tube) {
            return;
        }
        let record = HistoryRecord {
            job,
            at: self.meta.now,
            attempt: Some(attempt),
            exit: None,
        };
        self.report.records.push((tube, record));
    }

    /// Records in the queue's history, if it keeps one, that a message is about to leave the queue.
    pub(super) fn record_exit(&mut self, id: JobId, reason: ExitReason) {
        let Some(tube) = self.queue_of(id).filter(|tube| self.keeps_history(*tube)) else {
            return;
        };
        let Some(message) = self.message(id) else {
            return;
        };
        let ttr = match self.jobs.get(id) {
            Some(job) if self.has(Feature::MessageTtr) => job.ttr,
            _ => Seconds(0),
        };
        let exit = Some(MessageExit {
            reason,
            created: message.created,
            priority: message.priority,
            ttr,
            attempts: message.attempt,
            failures: message.failures,
            error: message.error,
            key: message.key,
            labels: message.labels,
            body_bytes: message.body_bytes,
            trailer_bytes: message.trailer_bytes,
            keeps_body: false,
            prefix_bytes: 0,
        });
        // If the last history record is an error report for an attempt that has already ended,
        // record the job's removal separately. A combined record would wrongly mean that the job
        // was deleted because of that error.
        let last_attempt = self
            .report
            .records
            .last()
            .and_then(|(_, last)| last.attempt.as_ref());
        let follows_report = self.has(Feature::FailedJobs)
            && last_attempt.is_some_and(|attempt| attempt.outcome == AttemptOutcome::Reported);
        match self.report.records.last_mut() {
            // Add the exit to the record of the attempt that has just ended, so that a message
            // acknowledged on its first delivery needs only one record.
            Some((last_tube, last))
                if *last_tube == tube
                    && last.job == id
                    && last.exit.is_none()
                    && !follows_report =>
            {
                last.exit = exit;
            }
            _ => {
                let record = HistoryRecord {
                    job: id,
                    at: self.meta.now,
                    attempt: None,
                    exit,
                };
                self.report.records.push((tube, record));
            }
        }
    }

    /// Reports how long a message waited after it became due, if the delivery that has just begun
    /// is its first.
    pub(super) fn record_wait_time(
        &mut self,
        id: JobId,
        tube: TubeId,
        ready_since: Option<Timestamp>,
    ) {
        if self.jobs.get(id).is_some_and(|job| job.reserves == 1)
            && let Some(due) = self.retention_start(id)
        {
            // A message that replaced another inherits its `ready_since`, which can be earlier than
            // `due`. Measure the wait from the earlier of the two.
            let due = ready_since
                .filter(|_| self.has(Feature::TimelyReplacements))
                .map_or(due, |since| since.min(due));
            self.report_timing(tube, TimingKind::Wait, self.meta.now.ms_since(due));
        }
    }

    fn report_timing(&mut self, tube: TubeId, kind: TimingKind, ms: u64) {
        self.report.timings.push(Timing { tube, kind, ms });
    }
}
