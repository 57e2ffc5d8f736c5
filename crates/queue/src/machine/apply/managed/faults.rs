//! Decides whether a timeout or a broken connection counts as a failure of the message (ADR 0015).
//!
//! The cause may be a cluster fault rather than the worker, and counting it could drop a message on
//! its last attempt. A fault is therefore recorded by saving the next sequence number in
//! `fault_sequence`, for the whole cluster or for one queue. A reservation with a lower sequence
//! number overlapped the fault. It is *excused*: if it is abandoned, its message becomes ready
//! without a failure.
//!
//! The leader notices a fault only after it has begun, possibly after a deadline. A delivery
//! therefore times out only once the leader has confirmed that it has recorded all faults up to
//! that deadline.

use std::collections::BTreeSet;

use trellis_types::{JobId, Timestamp, TubeName, limits};

use super::{
    fail::Failure,
    last_failure::{DISCONNECTED, TIMED_OUT},
};
use crate::{
    Feature, Key, Outcome, TubeId,
    machine::{
        Machine,
        state::{Job, is_lease},
    },
    managed::AttemptOutcome,
};

/// How a delivery ended without a settlement.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AbandonReason {
    TimedOut,
    Disconnected,
}

impl Machine {
    /// Returns whether a cluster fault may have prevented the worker from settling the message.
    fn is_interrupted(&self, job: JobId) -> bool {
        if !self.has(Feature::ExcusedFaults) {
            return false;
        }
        let Some(reservation) = self.reservations.get(&job) else {
            return false;
        };
        // A lease can be settled through any node, so any suspended node may have lost its
        // settlement.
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

    /// Returns whether the leader must record cluster faults in the log.
    pub fn records_faults(&self) -> bool {
        self.has(Feature::ExcusedFaults) && self.queue_count() > 0
    }

    /// Returns the earliest delivery timeout, if it cannot fire until a
    /// [`LeaderCommand::ConfirmHealth`](crate::LeaderCommand::ConfirmHealth) covers it.
    pub fn next_unconfirmed_timeout(&self) -> Option<Timestamp> {
        let (at, _) = self.timers.delivery_timeouts.first()?;
        Some(*at).filter(|at| *at > self.meta.health_confirmed)
    }

    pub(crate) fn record_fault(&mut self) {
        if self.has(Feature::ExcusedFaults) {
            self.meta.fault_sequence = self.meta.next_sequence;
        }
    }

    pub(crate) fn record_queue_fault(&mut self, name: &TubeName) {
        if !self.has(Feature::QueueFaults) {
            return;
        }
        let Some(tube) = self.queue_named(name) else {
            return;
        };
        self.mark_dirty(Key::Counters(tube));
        let sequence = self.meta.next_sequence;
        if let Some(managed) = self.managed_mut(tube) {
            managed.counters.fault_sequence = sequence;
        }
    }

    pub(crate) fn confirm_health(&mut self, through: Timestamp, out: &mut Outcome) {
        if self.has(Feature::ExcusedFaults) {
            self.meta.health_confirmed = self.meta.health_confirmed.max(through.min(self.meta.now));
            self.fire_timers(limits::BACKLOG_TIMERS_PER_TICK, out);
        }
    }

    /// Ends a delivery that the worker did not settle. This counts as a failure unless a cluster
    /// fault excuses it.
    pub(crate) fn abandon(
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
            _ if !self.has(Feature::AbandonErrors) => "",
            AbandonReason::TimedOut => TIMED_OUT,
            AbandonReason::Disconnected => DISCONNECTED,
        };
        self.fail_delivery(id, Failure { delay_ms: 0, error }, update, out);
    }

    /// Returns the timer index for this tube's reservations. Queues have their own, because their
    /// timeouts need the leader's confirmation.
    pub(crate) fn deadline_index(&mut self, tube: TubeId) -> &mut BTreeSet<(Timestamp, JobId)> {
        if self.is_queue_with(tube, Feature::ExcusedFaults) {
            &mut self.timers.delivery_timeouts
        } else {
            &mut self.timers.ttr
        }
    }

    /// Moves deadlines to the right timer index after a tube has become a queue or the feature
    /// level has risen.
    pub(crate) fn reindex_deadlines(&mut self) {
        for (at, job) in std::mem::take(&mut self.timers.ttr) {
            if let Some(tube) = self.jobs.get(job).map(|job| job.tube) {
                self.deadline_index(tube).insert((at, job));
            }
        }
    }
}
