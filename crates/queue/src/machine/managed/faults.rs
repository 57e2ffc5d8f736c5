//! Whether a delivery that ends without a settlement counts against its message (docs/adr/0015).

use std::collections::BTreeSet;

use trellis_types::{JobId, Timestamp, TubeName, limits};

use super::{
    super::{Machine, jobs::Job},
    Failure, is_lease,
};
use crate::{Key, Outcome, TubeId, managed::AttemptOutcome};

/// How a delivery ended without a settlement.
#[derive(Clone, Copy, Debug)]
pub(in super::super) enum AbandonReason {
    TimedOut,
    Disconnected,
}

impl Machine {
    /// Whether a cluster fault may have kept the worker from settling this message.
    fn is_interrupted(&self, job: JobId) -> bool {
        let Some(reservation) = self.reservations.get(&job).filter(|_| self.at_level_3()) else {
            return false;
        };
        // The settlement of a lease can be stuck at any node.
        let is_involved = |incarnation| {
            is_lease(reservation.holder) || incarnation == reservation.holder.incarnation
        };
        let queue = self.queue_of(job).and_then(|tube| self.managed(tube));
        reservation.sequence < self.meta.fault_sequence
            || queue.is_some_and(|queue| reservation.sequence < queue.counters.fault_sequence)
            || self
                .incarnations
                .iter()
                .any(|(incarnation, state)| state.suspended && is_involved(*incarnation))
    }

    /// Whether the leader has to record faults in the log.
    pub fn records_faults(&self) -> bool {
        self.at_level_3() && self.counts.queues > 0
    }

    /// The earliest timeout, if it still needs
    /// [`LeaderCommand::ConfirmHealth`](crate::LeaderCommand::ConfirmHealth) to take effect.
    pub fn next_unconfirmed_timeout(&self) -> Option<Timestamp> {
        let (at, _) = self.timers.delivery_timeouts.first()?;
        Some(*at).filter(|at| *at > self.meta.health_confirmed)
    }

    pub(in super::super) fn record_fault(&mut self) {
        if self.at_level_3() {
            self.meta.fault_sequence = self.meta.next_sequence;
        }
    }

    pub(in super::super) fn record_queue_fault(&mut self, name: &TubeName) {
        let Some(tube) = self.queue_named(name).filter(|_| self.at_level_4()) else {
            return;
        };
        self.mark_dirty(Key::Counters(tube));
        let sequence = self.meta.next_sequence;
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.fault_sequence = sequence;
        }
    }

    pub(in super::super) fn confirm_health(&mut self, through: Timestamp, out: &mut Outcome) {
        if self.at_level_3() {
            self.meta.health_confirmed = self.meta.health_confirmed.max(through.min(self.meta.now));
            self.fire_timers(limits::BACKLOG_TIMERS_PER_TICK, out);
        }
    }

    /// Ends a delivery. It is a failure unless the cluster may have kept the worker from settling it.
    pub(in super::super) fn abandon(
        &mut self,
        id: JobId,
        reason: AbandonReason,
        update: impl FnOnce(&mut Job),
        out: &mut Outcome,
    ) {
        if self.is_interrupted(id) {
            self.record_attempt(id, AttemptOutcome::Interrupted);
            self.make_ready_with(id, update, out);
            return;
        }
        let outcome = match reason {
            AbandonReason::TimedOut => AttemptOutcome::TimedOut,
            AbandonReason::Disconnected => AttemptOutcome::Disconnected,
        };
        self.record_attempt(id, outcome);
        let error = match reason {
            _ if !self.at_level_3() => "",
            AbandonReason::TimedOut => "the delivery timed out",
            AbandonReason::Disconnected => "the worker disconnected",
        };
        self.fail_delivery(id, Failure { delay_ms: 0, error }, update, out);
    }

    /// The index that has the deadlines of this tube's holds.
    pub(in super::super) fn deadline_index(
        &mut self,
        tube: TubeId,
    ) -> &mut BTreeSet<(Timestamp, JobId)> {
        match self.is_level_3_queue(tube) {
            true => &mut self.timers.delivery_timeouts,
            false => &mut self.timers.ttr,
        }
    }

    /// Moves deadlines to the right index after a tube has become a queue or the level has risen.
    pub(super) fn reindex_deadlines(&mut self) {
        for (at, job) in std::mem::take(&mut self.timers.ttr) {
            if let Some(tube) = self.jobs.get(job).map(|job| job.tube) {
                self.deadline_index(tube).insert((at, job));
            }
        }
    }
}
