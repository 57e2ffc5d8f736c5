//! Settlements, with which workers report the outcome of a delivery (design 16.3).
//!
//! A settlement names a message and an attempt number, and is accepted from any session on any
//! node. The attempt number is a fencing token: only the latest attempt can be settled, and an
//! earlier one has no effect. An acknowledgement of the latest attempt counts even after that
//! delivery has ended, so that finished work is not repeated. SQS has [more lenient
//! rules](super::receipt_handles).

use trellis_types::{JobId, Seconds, limits};

use super::{counters::metered_operations, fail::Failure};
use crate::{
    Feature, JobState, Outcome, TubeId,
    machine::{
        Machine,
        state::{Job, PackedState},
    },
    managed::{
        AttemptOutcome, DeadLetterReason, DedupMode, Disposition, ExitReason, ManagedReply,
        QueueError, SettleCommand, SettleOutcome, Settlement,
    },
};

/// Why a message is removed from its queue for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemovalReason {
    /// A worker acknowledged it.
    Done,
    /// It was deleted without an acknowledgement, for example by a bulk command or together with
    /// its queue.
    Deleted,
    /// It exceeded the retention period.
    Expired,
}

impl Machine {
    pub(crate) fn settle(&mut self, command: &SettleCommand, out: &mut Outcome) -> ManagedReply {
        let Some(tube) = self.queue_named(&command.tube) else {
            return ManagedReply::Refused(QueueError::NoQueue);
        };
        if command.is_confirmation() {
            let outcome = self.confirm_leases(tube, &command.items);
            return ManagedReply::Settled(vec![outcome; command.items.len()]);
        }
        let is_handle = command.receipt_handles && self.has(Feature::ReceiptHandles);
        let outcomes = command
            .items
            .iter()
            .map(|item| self.settle_one(tube, item, is_handle, out))
            .collect();
        ManagedReply::Settled(outcomes)
    }

    fn settle_one(
        &mut self,
        queue: TubeId,
        item: &Settlement,
        is_handle: bool,
        out: &mut Outcome,
    ) -> SettleOutcome {
        let id = item.job;
        match &item.disposition {
            Disposition::Report(report) => return self.report_failure(queue, item, report),
            Disposition::Resolve(resolution, exit) => {
                return self.resolve_failed_job(queue, item, *resolution, *exit);
            }
            Disposition::FailingName(name) => return self.set_failing_name(queue, name.as_deref()),
            Disposition::Reviewed {
                until,
                unchecked_until,
            } => return self.record_review(queue, *until, *unchecked_until),
            Disposition::DismissExpired(total) => return self.dismiss_expired(queue, *total),
            _ => {}
        }
        let Some(tube) = self.locate_message(queue, id) else {
            return SettleOutcome::Unknown;
        };
        let Some(job) = self.jobs.get(id) else {
            return SettleOutcome::Unknown;
        };
        let (latest_attempt, is_in_flight) = (job.reserves, job.state == PackedState::Reserved);
        if item.attempt == 0 || item.attempt > latest_attempt {
            return SettleOutcome::Unknown;
        }
        // If the message has moved to a dead-letter queue, the caller's permission covers only the
        // attempts that were made in `queue`.
        if tube != queue && self.has(Feature::DeadLetterOwnership) {
            let dead_letter = self
                .attributes
                .get(&id)
                .and_then(|attributes| attributes.dead_letter.as_ref());
            let is_own = match dead_letter.map_or(0, |dead_letter| dead_letter.attempt) {
                0 => !is_in_flight || item.attempt < latest_attempt,
                last => item.attempt <= last,
            };
            if !is_own {
                return SettleOutcome::Unknown;
            }
        }
        let is_late = item.attempt < latest_attempt
            || !(is_in_flight || item.disposition == Disposition::Ack);
        if is_handle && is_late {
            return self.settle_late_handle(queue, item, out);
        }
        if item.attempt < latest_attempt {
            return SettleOutcome::Stale(latest_attempt);
        }
        let bytes = job.body_bytes;
        if !is_in_flight {
            // The delivery has already ended. An acknowledgement still removes the message, even a
            // dead letter, so that its work is not repeated.
            if item.disposition != Disposition::Ack {
                return SettleOutcome::Stale(latest_attempt);
            }
            self.meter_operations(tube, bytes);
            self.remove_message(id, RemovalReason::Done);
            return SettleOutcome::Late;
        }
        if !matches!(item.disposition, Disposition::Extend(_)) {
            self.meter_operations(tube, bytes);
        }
        self.record_settlement(item);
        match &item.disposition {
            Disposition::Ack => self.remove_message(id, RemovalReason::Done),
            Disposition::Fail { delay_ms, error } => {
                let failure = Failure {
                    delay_ms: *delay_ms,
                    error,
                };
                self.fail_delivery(id, failure, |_| {}, out);
            }
            // A dead letter's details need memory. A job that is buried without them can be retried
            // or moved later.
            Disposition::Reject { .. } if self.lacks_failure_memory(id) => {
                self.update_totals(tube, |totals| totals.died = totals.died.saturating_add(1));
                let sequence = self.allocate_sequence();
                self.transition(id, JobState::Buried { sequence }, |job| {
                    job.buries = job.buries.saturating_add(1);
                });
            }
            Disposition::Reject { error } => {
                error.clone_into(&mut self.attributes_mut(id).error);
                self.dead_letter(id, DeadLetterReason::Rejected, |_| {}, out);
            }
            Disposition::Confirm
            | Disposition::Report(_)
            | Disposition::Resolve(..)
            | Disposition::FailingName(_)
            | Disposition::Reviewed { .. }
            | Disposition::DismissExpired(_) => return SettleOutcome::Unknown,
            Disposition::Extend(timeout) => {
                let timeout = timeout.0.min(limits::LEASE_SECONDS_MAX);
                let timeout = match timeout {
                    0 => self.reservation_length(id).unwrap_or_default(),
                    seconds => Seconds(seconds),
                };
                self.extend_reservation(id, timeout);
            }
            Disposition::Release {
                delay_ms,
                position,
                priority,
            } => {
                let keeps_position = self.is_fifo(tube) && self.message_group_of(id).is_some();
                let position = if keeps_position {
                    None
                } else {
                    self.order_number(tube, *position)
                };
                let update = |job: &mut Job| {
                    job.releases = job.releases.saturating_add(1);
                    job.priority = priority.unwrap_or(job.priority);
                    job.order = position.unwrap_or(job.order);
                };
                self.requeue(id, *delay_ms, update, out);
            }
        }
        SettleOutcome::Applied
    }

    fn record_settlement(&mut self, item: &Settlement) {
        let response = item.response.as_ref();
        let (outcome, error) = match &item.disposition {
            Disposition::Extend(_)
            | Disposition::Confirm
            | Disposition::Report(_)
            | Disposition::Resolve(..)
            | Disposition::FailingName(_)
            | Disposition::Reviewed { .. }
            | Disposition::DismissExpired(_) => return,
            Disposition::Ack => (AttemptOutcome::Done, None),
            Disposition::Fail { error, .. } => (AttemptOutcome::Failed, Some(error)),
            Disposition::Reject { error } => (AttemptOutcome::Rejected, Some(error)),
            Disposition::Release { .. } => (
                AttemptOutcome::Released,
                response.map(|webhook| &webhook.error),
            ),
        };
        self.record_response(
            item.job,
            outcome,
            error.map_or("", String::as_str),
            response,
        );
    }

    /// Returns the tube that contains the message, if that is `queue` or the message is a dead
    /// letter from `queue`.
    pub(crate) fn locate_message(&self, queue: TubeId, job: JobId) -> Option<TubeId> {
        let tube = self.jobs.get(job)?.tube;
        (tube == queue || self.dead_letter_source(job) == Some(queue)).then_some(tube)
    }

    /// Removes a message, and updates its queue's totals, history and deduplication records.
    pub(crate) fn remove_message(&mut self, id: JobId, removal: RemovalReason) {
        let Some(tube) = self.jobs.get(id).map(|job| job.tube) else {
            return;
        };
        let reason = match removal {
            RemovalReason::Done => ExitReason::Done,
            RemovalReason::Expired => ExitReason::Expired,
            RemovalReason::Deleted => {
                self.record_attempt(id, AttemptOutcome::Cancelled);
                ExitReason::Deleted
            }
        };
        self.record_exit(id, reason);
        self.update_totals(tube, |totals| {
            let count = match removal {
                RemovalReason::Done => &mut totals.done,
                RemovalReason::Deleted => &mut totals.deleted,
                RemovalReason::Expired => &mut totals.expired,
            };
            *count = count.saturating_add(1);
        });
        let is_window_mode = self
            .attributes
            .get(&id)
            .and_then(|attributes| attributes.dedup)
            .is_some_and(|(_, mode)| mode == DedupMode::Window);
        // An acknowledged message keeps its deduplication window. A message that was not processed
        // may be sent again, except that in `FullWindow` mode only a deletion allows this.
        if removal == RemovalReason::Deleted {
            self.clear_dedup(id);
        } else if removal != RemovalReason::Done || !is_window_mode {
            self.release_dedup(id);
        }
        self.remove_job(id);
    }

    /// Adds the operations for one body to the queue's totals: one per 64 KiB, rounded up.
    pub(crate) fn meter_operations(&mut self, tube: TubeId, body_bytes: u32) {
        self.update_totals(tube, |totals| {
            totals.operations = totals
                .operations
                .saturating_add(metered_operations(body_bytes));
        });
    }
}
