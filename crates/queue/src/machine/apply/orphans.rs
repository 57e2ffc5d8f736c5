//! Reservations that outlast their session (ADR 0021).
//!
//! A worker usually survives the node that it was connected to. When the cluster ends a session,
//! its reservations are therefore *orphaned* instead of released: their holder becomes
//! [`SessionId::ORPHAN`], and they end with their TTR or with a grace period, whichever is earlier.
//!
//! With [`Command::Claim`], any session can take over an orphaned reservation, or one of another
//! node that is suspended. The holder changes in one step, so a job never has two holders.

use trellis_types::{JobId, SessionId, Timestamp};

use crate::{
    Command, CommandReply, CommandStatus, Event, Feature, Key, Outcome,
    machine::{Machine, state::Reservation},
    managed::AttemptOutcome,
};

impl Machine {
    /// Orphans a reservation until the time `until`, and returns whether it did.
    ///
    /// Nothing is orphaned if `until` is not in the future. Deliveries to webhooks and WebSockets
    /// are also excluded, because they end with their session.
    pub(super) fn orphan(&mut self, job: JobId, until: Timestamp) -> bool {
        let Some(reservation) = self.reservations.get(&job).copied() else {
            return false;
        };
        // This recognizes beanstalkd sessions: only they identify their worker, and only they can
        // reserve from a plain tube.
        let worker = self
            .session(reservation.holder)
            .and_then(|session| session.worker.clone());
        let is_message = self.queue_of(job).is_some();
        if !self.has(Feature::OrphanedReservations)
            || until <= self.meta.now
            || (is_message && worker.is_none())
        {
            return false;
        }
        let orphaned = Reservation {
            holder: SessionId::ORPHAN,
            deadline: reservation.deadline.min(until),
            ..reservation
        };
        self.transition(job, orphaned.state(), |_| {});
        if is_message {
            self.clear_pull_worker(job);
            self.set_pull_worker(job, worker.as_ref());
        }
        true
    }

    pub(super) fn is_orphaned(&self, job: JobId) -> bool {
        self.reservations
            .get(&job)
            .is_some_and(|reservation| reservation.holder == SessionId::ORPHAN)
    }

    /// Executes the command inside a [`Command::Claim`], after taking over the job's reservation if
    /// that is allowed.
    pub(super) fn claim(
        &mut self,
        session: SessionId,
        command: &Command,
        out: &mut Outcome,
    ) -> CommandStatus {
        let Some(job) = command.properties().claimed_job else {
            return CommandStatus::Reply(CommandReply::Undecodable);
        };
        // Only orphaned reservations and those of other nodes can be taken over. A message lease
        // has no node that could fail, and a node closes its own old session in the log before it
        // accepts a retry.
        let is_foreign = |reservation: &Reservation| {
            let incarnation = reservation.holder.incarnation;
            reservation.holder == SessionId::ORPHAN
                || (incarnation != session.incarnation
                    && self.incarnations.contains_key(&incarnation))
        };
        let reservation = self.reservations.get(&job).copied().filter(is_foreign);
        let reservation = match reservation {
            Some(reservation) if self.has(Feature::OrphanedReservations) => reservation,
            _ => return self.apply_command(session, command, out),
        };
        if let Some(holder) = self.active_holder(job) {
            return CommandStatus::Reply(CommandReply::ReservedBy(holder));
        }
        let is_reserve_job = matches!(command, Command::ReserveJob { .. });
        if is_reserve_job && self.is_expired(job) {
            return CommandStatus::Reply(CommandReply::NotFound);
        }
        if reservation.holder != SessionId::ORPHAN {
            let session = reservation.holder;
            out.events.push(Event::TakenOver { session, job });
        }
        if is_reserve_job {
            self.record_attempt(job, AttemptOutcome::Interrupted);
        }
        self.mark_dirty(Key::Job(job));
        self.clear_pull_worker(job);
        if is_reserve_job {
            return CommandStatus::Reply(
                self.start_reservation(job, session)
                    .unwrap_or(CommandReply::NotFound),
            );
        }
        // The client has received this reservation, so it must not be revoked as undelivered later.
        // It keeps its old sequence number, and a `touch`, which continues the reservation, clears
        // its start time.
        let reserved_at = match command {
            Command::Touch { .. } => Timestamp(0),
            _ => reservation.reserved_at,
        };
        let claimed = Reservation {
            holder: session,
            reserved_at,
            ..reservation
        };
        self.transition(job, claimed.state(), |_| {});
        self.apply_command(session, command, out)
    }
}
