//! The commands `delete`, `release`, `bury` and `touch`.
//!
//! If another session holds the job, the reply is `NOT_FOUND`, because the protocol does not
//! distinguish that from a missing job.

use trellis_types::{JobId, Priority, Seconds, SessionId};

use super::managed::{fail::Failure, settle::RemovalReason};
use crate::{
    CommandReply, JobState, Key, Outcome, TubeId,
    machine::{
        Machine,
        state::{Job, PackedState, Reservation},
    },
    managed::AttemptOutcome,
};

impl Machine {
    /// Deletes a job. Only the holder can delete a reserved job, but any session can delete the
    /// others (protocol 5.5).
    pub(super) fn delete(&mut self, session: SessionId, id: JobId) -> CommandReply {
        let Some(job) = self.jobs.get(id) else {
            return CommandReply::NotFound;
        };
        if self
            .reservations
            .get(&id)
            .is_some_and(|reservation| reservation.holder != session)
        {
            return CommandReply::NotFound;
        }
        let (tube, bytes) = (job.tube, job.body_bytes);
        let is_reserved = job.state == PackedState::Reserved;
        self.count_delete(tube);
        if self.managed(tube).is_some() {
            self.meter_operations(tube, bytes);
            self.record_attempt(id, AttemptOutcome::Done);
            self.remove_message(
                id,
                if is_reserved {
                    RemovalReason::Done
                } else {
                    RemovalReason::Deleted
                },
            );
        } else {
            self.remove_job(id);
        }
        CommandReply::Deleted
    }

    fn count_delete(&mut self, tube: TubeId) {
        self.mark_dirty(Key::Tube(tube));
        if let Some(tube) = self.tubes.get_mut(tube) {
            tube.deletes = tube.deletes.saturating_add(1);
        }
    }

    /// Releases a reserved job with a new priority and delay (protocol 5.6). Among jobs of equal
    /// priority, it returns to its old position.
    ///
    /// In a managed queue, a release counts as a failure. A message with an ordered key keeps its
    /// priority, so that the next message with that key cannot overtake it.
    pub(super) fn release(
        &mut self,
        session: SessionId,
        id: JobId,
        priority: Priority,
        delay: Seconds,
        out: &mut Outcome,
    ) -> CommandReply {
        if self.reservation_of(session, id).is_none() {
            return CommandReply::NotFound;
        }
        let is_ordered = self.message_group_of(id).is_some()
            && self
                .queue_of(id)
                .and_then(|tube| self.managed(tube))
                .is_some_and(|managed| managed.config.policy.per_key.ordered);
        // The retention period is computed from the delay, unless there is memory to store its
        // start.
        let keeps_delay = self.lacks_failure_memory(id);
        let update = |job: &mut Job| {
            if !is_ordered {
                job.priority = priority;
            }
            if !keeps_delay {
                job.delay = delay;
            }
            job.releases = job.releases.saturating_add(1);
        };
        if let Some(tube) = self.queue_of(id) {
            let bytes = self.jobs.get(id).map_or(0, |job| job.body_bytes);
            self.meter_operations(tube, bytes);
            // Store the start of the retention period first, because `update` overwrites the delay
            // from which it is computed.
            self.pin_retention_start(id);
            let failure = Failure {
                delay_ms: delay.as_ms(),
                ..Failure::default()
            };
            self.record_release(tube, id);
            self.fail_delivery(id, failure, update, out);
            return CommandReply::Released;
        }
        self.requeue(id, delay.as_ms(), update, out);
        CommandReply::Released
    }

    /// Buries a reserved job with a new priority, after the tube's other buried jobs (protocol
    /// 5.7).
    pub(super) fn bury(
        &mut self,
        session: SessionId,
        id: JobId,
        priority: Priority,
    ) -> CommandReply {
        if self.reservation_of(session, id).is_none() {
            return CommandReply::NotFound;
        }
        if self.queue_of(id).is_some() {
            self.record_attempt(id, AttemptOutcome::Buried);
            self.release_dedup(id);
        }
        let sequence = self.allocate_sequence();
        self.transition(id, JobState::Buried { sequence }, |job| {
            job.priority = priority;
            job.buries = job.buries.saturating_add(1);
        });
        CommandReply::Buried
    }

    /// Restarts the TTR of a reserved job (protocol 5.8).
    pub(super) fn touch_job(&mut self, session: SessionId, id: JobId) -> CommandReply {
        if self.reservation_of(session, id).is_none() {
            return CommandReply::NotFound;
        }
        let Some(ttr) = self.reservation_length(id) else {
            return CommandReply::NotFound;
        };
        self.extend_reservation(id, ttr);
        CommandReply::Touched
    }

    /// Moves a reservation's deadline to `ttr` from now. Its holder and sequence number stay the
    /// same, except that a lease is no longer provisional.
    pub(super) fn extend_reservation(&mut self, id: JobId, ttr: Seconds) {
        let Some(reservation) = self.reservations.get(&id).copied() else {
            return;
        };
        let deadline = self.meta.now.after(ttr);
        let holder = match reservation.holder {
            SessionId::PROVISIONAL => SessionId::default(),
            holder => holder,
        };
        let state = Reservation {
            holder,
            deadline,
            grace_s: self.outage_grace_s(ttr),
            ..reservation
        }
        .state();
        self.transition(id, state, |_| {});
    }
}
