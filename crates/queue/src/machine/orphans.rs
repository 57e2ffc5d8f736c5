//! Reservations that outlast their session, from feature level 4 (docs/adr/0021).
//!
//! A worker usually survives the node that it was connected to. When the cluster ends a session, its reservations are
//! therefore *orphaned* instead of released: their holder becomes [`SessionId::ORPHAN`], and their deadline is the earlier
//! of the TTR and the end of the grace period. Any session can take over an orphaned reservation, or one of a suspended
//! origin, with [`Command::Claim`]. The reservation changes hands in one step, so a job never has two holders.

use trellis_types::{JobId, SessionId, Timestamp};

use super::{Hold, Machine};
use crate::{Answer, Command, Event, Key, Outcome, Verdict, managed::AttemptOutcome};

impl Machine {
    /// Orphans a reservation until this time, and returns whether it did. Deliveries of webhooks and WebSockets are
    /// excluded, because they end with their session.
    pub(super) fn orphan(&mut self, job: JobId, until: Timestamp) -> bool {
        let Some(hold) = self.holds.get(&job).copied() else {
            return false;
        };
        // Only beanstalkd sessions identify themselves, and only they can reserve from a plain tube.
        let worker = self.session(hold.holder).and_then(|it| it.worker.clone());
        let is_message = self.queue_of(job).is_some();
        if !self.at_level_4() || until <= self.meta.now || (is_message && worker.is_none()) {
            return false;
        }
        let orphaned = Hold {
            holder: SessionId::ORPHAN,
            deadline: hold.deadline.min(until),
            ..hold
        };
        self.shift(job, orphaned.state(), |_| {});
        if is_message {
            self.forget_holder(job);
            self.name_holder(job, worker.as_ref());
        }
        true
    }

    pub(super) fn is_orphaned(&self, job: JobId) -> bool {
        self.holds
            .get(&job)
            .is_some_and(|hold| hold.holder == SessionId::ORPHAN)
    }

    /// The session that has reserved a job, unless its reservation can be taken over.
    pub fn active_holder(&self, job: JobId) -> Option<SessionId> {
        let holder = self.holds.get(&job)?.holder;
        let origin = self.origins.get(&holder.origin)?;
        (!origin.suspended).then_some(holder)
    }

    /// Executes the command inside a [`Command::Claim`].
    pub(super) fn claim(
        &mut self,
        session: SessionId,
        command: &Command,
        out: &mut Outcome,
    ) -> Verdict {
        let Some(job) = command.claimed_job() else {
            return Verdict::Answer(Answer::Undecodable);
        };
        // A lease has no node that could fail. A node closes its own sessions in the log before it accepts a retry.
        let is_foreign = |hold: &Hold| {
            let origin = hold.holder.origin;
            hold.holder == SessionId::ORPHAN
                || (origin != session.origin && self.origins.contains_key(&origin))
        };
        let hold = self.holds.get(&job).copied().filter(is_foreign);
        let Some(hold) = hold.filter(|_| self.at_level_4()) else {
            return self.perform(session, command, out);
        };
        if let Some(holder) = self.active_holder(job) {
            return Verdict::Answer(Answer::HeldBy(holder));
        }
        let reserves = matches!(command, Command::ReserveJob { .. });
        if reserves && self.is_expired(job) {
            return Verdict::Answer(Answer::NotFound);
        }
        if hold.holder != SessionId::ORPHAN {
            let session = hold.holder;
            out.events.push(Event::TakenOver { session, job });
        }
        if reserves {
            self.record_attempt(job, AttemptOutcome::Interrupted);
        }
        self.touch(Key::Job(job));
        self.forget_holder(job);
        if reserves {
            return Verdict::Answer(self.hold(job, session).unwrap_or(Answer::NotFound));
        }
        // The client knows of this reservation, so neither its sequence number nor its start may let it pass for unseen.
        let since = match command {
            Command::Touch { .. } => Timestamp(0),
            _ => hold.since,
        };
        let taken = Hold {
            holder: session,
            since,
            ..hold
        };
        self.shift(job, taken.state(), |_| {});
        self.perform(session, command, out)
    }
}
