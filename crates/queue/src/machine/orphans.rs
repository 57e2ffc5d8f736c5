//! Reservations that outlast their session, from feature level 4 (docs/adr/0021).
//!
//! A worker usually survives the node that it was connected to. When the cluster ends a session, its reservations are
//! therefore *orphaned* instead of released: their holder becomes [`SessionId::ORPHAN`], and their deadline is the earlier
//! of the TTR and the end of the grace period. Any session can take over an orphaned reservation, or one of a suspended
//! origin, with [`Command::Claim`]. The reservation changes hands in one step, so a job never has two holders.

use trellis_types::{JobId, SessionId, Timestamp};

use super::{Machine, Reservation};
use crate::{Command, CommandReply, CommandStatus, Event, Key, Outcome, managed::AttemptOutcome};

impl Machine {
    /// Orphans a reservation until this time, and returns whether it did. Deliveries of webhooks and WebSockets are
    /// excluded, because they end with their session.
    pub(super) fn orphan(&mut self, job: JobId, until: Timestamp) -> bool {
        let Some(reservation) = self.reservations.get(&job).copied() else {
            return false;
        };
        // Only beanstalkd sessions identify themselves, and only they can reserve from a plain tube.
        let worker = self
            .session(reservation.holder)
            .and_then(|session| session.worker.clone());
        let is_message = self.queue_of(job).is_some();
        if !self.at_level_4() || until <= self.meta.now || (is_message && worker.is_none()) {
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

    /// The session that has reserved a job, unless its reservation can be taken over.
    pub fn active_holder(&self, job: JobId) -> Option<SessionId> {
        let holder = self.reservations.get(&job)?.holder;
        let incarnation = self.incarnations.get(&holder.incarnation)?;
        (!incarnation.suspended).then_some(holder)
    }

    /// Executes the command inside a [`Command::Claim`].
    pub(super) fn claim(
        &mut self,
        session: SessionId,
        command: &Command,
        out: &mut Outcome,
    ) -> CommandStatus {
        let Some(job) = command.claimed_job() else {
            return CommandStatus::Reply(CommandReply::Undecodable);
        };
        // A lease has no node that could fail. A node closes its own sessions in the log before it accepts a retry.
        let is_foreign = |reservation: &Reservation| {
            let incarnation = reservation.holder.incarnation;
            reservation.holder == SessionId::ORPHAN
                || (incarnation != session.incarnation
                    && self.incarnations.contains_key(&incarnation))
        };
        let reservation = self.reservations.get(&job).copied().filter(is_foreign);
        let Some(reservation) = reservation.filter(|_| self.at_level_4()) else {
            return self.apply_command(session, command, out);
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
        // The client knows of this reservation, so neither its sequence number nor its start may let it pass for unseen.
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
