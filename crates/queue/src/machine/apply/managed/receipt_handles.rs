//! The rules for SQS receipt handles whose delivery has ended (ADR 0020).
//!
//! SQS workers expect a handle to outlast its visibility timeout. Otherwise a job that takes longer
//! than the timeout would be repeated forever, because each worker's delete arrives after the next
//! receive. Other protocols promise that a message stays with its worker until the lease ends, so a
//! handle never affects a message that they have delivered since.

use trellis_types::JobId;

use super::settle::RemovalReason;
use crate::{
    Feature, Outcome, Protocol, TubeId, WorkerInfo,
    machine::{Machine, state::PackedState},
    managed::{AttemptOutcome, Disposition, SettleOutcome, Settlement, SqsRedeliveries},
};

impl Machine {
    /// Returns whether a pull by `worker` follows the rules of SQS.
    pub(super) fn is_sqs_pull(&self, worker: Option<&WorkerInfo>) -> bool {
        self.has(Feature::ReceiptHandles)
            && worker.is_some_and(|worker| worker.protocol == Protocol::Sqs)
    }

    /// Records that `tube` has delivered this attempt over SQS.
    pub(super) fn record_sqs_delivery(&mut self, tube: TubeId, id: JobId, attempt: u32) {
        if attempt <= 1 || self.lacks_failure_memory(id) {
            return;
        }
        let run = &mut self.attributes_mut(id).sqs_redeliveries;
        let continued = run.filter(|run| run.tube == tube && run.last.saturating_add(1) == attempt);
        *run = Some(SqsRedeliveries {
            tube,
            first: continued.map_or(attempt, |run| run.first),
            last: attempt,
        });
    }

    /// Settles with a handle that `queue` issued for a delivery that has ended. The message must
    /// exist.
    pub(super) fn settle_late_handle(
        &mut self,
        queue: TubeId,
        item: &Settlement,
        out: &mut Outcome,
    ) -> SettleOutcome {
        let id = item.job;
        let Some(job) = self.jobs.get(id) else {
            return SettleOutcome::Unknown;
        };
        let (tube, latest_attempt, bytes) = (job.tube, job.reserves, job.body_bytes);
        let is_waiting = !matches!(job.state, PackedState::Reserved | PackedState::Buried(_));
        let hidden_ms = match item.disposition {
            Disposition::Ack if self.has_only_sqs_redeliveries(queue, item, latest_attempt) => {
                self.meter_operations(tube, bytes);
                self.record_attempt(id, AttemptOutcome::Cancelled);
                self.remove_message(id, RemovalReason::Done);
                return SettleOutcome::Late;
            }
            Disposition::Extend(timeout) => timeout.as_ms(),
            Disposition::Fail { .. } => 0,
            _ => return SettleOutcome::Stale(latest_attempt),
        };
        // A delay hides the message without a new attempt, so its failure is not counted twice.
        if tube == queue && is_waiting && item.attempt == latest_attempt {
            self.requeue(id, hidden_ms, |_| {}, out);
        }
        SettleOutcome::Late
    }

    /// Returns whether `queue` has delivered all attempts after that of `item` over SQS. Never true
    /// with ordered keys, where a delete would let the key's next message start beside the current
    /// attempt.
    fn has_only_sqs_redeliveries(
        &self,
        queue: TubeId,
        item: &Settlement,
        latest_attempt: u32,
    ) -> bool {
        let run = self
            .attributes
            .get(&item.job)
            .and_then(|attributes| attributes.sqs_redeliveries);
        !self.is_fifo(queue)
            && run.is_some_and(|run| {
                run.tube == queue
                    && run.first <= item.attempt.saturating_add(1)
                    && run.last == latest_attempt
            })
    }
}
