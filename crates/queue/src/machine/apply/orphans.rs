//! Reservations that outlast their session (ADR 0021).
//!
//! A worker usually survives the node that it was connected to. When the cluster ends a session,
//! its reservations are therefore *orphaned* instead of released: their holder becomes
//! [`SessionId::ORPHAN`], and they end with their TTR or their [`OrphanPeriod`], whichever is
//! earlier.
//!
//! With [`Command::Claim`], any session can take over an orphaned reservation, or one of another
//! node that is suspended. The holder changes in one step, so a job never has two holders.

use trellis_types::{JobId, SessionId, Timestamp};

use crate::{
    Command, CommandReply, CommandStatus, Event, Feature, Key, Outcome, UnconfirmedJobs,
    machine::{Machine, state::Reservation},
    managed::AttemptOutcome,
};

/// When the reservations of an ending session end at the latest. The default releases them.
#[derive(Clone, Copy, Default)]
pub(super) struct OrphanPeriod {
    pub(super) until: Timestamp,
    /// The first sequence number of the [`UnconfirmedJobs`], and their earlier end.
    unconfirmed: Option<(u64, Timestamp)>,
}

impl OrphanPeriod {
    fn end_of(self, reservation: &Reservation) -> Timestamp {
        match self.unconfirmed {
            Some((from, until)) if reservation.sequence >= from && !reservation.is_taken_over => {
                until.min(self.until)
            }
            _ => self.until,
        }
    }
}

impl Machine {
    pub(super) fn orphan_period(
        &self,
        until: Timestamp,
        unconfirmed: Option<UnconfirmedJobs>,
    ) -> OrphanPeriod {
        let unconfirmed = match unconfirmed {
            Some(jobs) if self.has(Feature::LongOrphans) => {
                Some((jobs.from_sequence, self.meta.now.after_ms(jobs.keep_ms)))
            }
            _ => None,
        };
        OrphanPeriod { until, unconfirmed }
    }

    /// Returns the period of one session. The record of a resumable session has one end for all its
    /// reservations, so they get that of the oldest. If its proxy lives, it resumes them all.
    pub(super) fn orphan_period_of(
        &self,
        session: SessionId,
        period: OrphanPeriod,
    ) -> OrphanPeriod {
        let oldest = self
            .session(session)
            .and_then(|state| state.reservations.values().next())
            .and_then(|job| self.reservations.get(job));
        match oldest {
            Some(oldest) if self.resumable.owned_by(session).is_some() => OrphanPeriod {
                until: period.end_of(oldest),
                unconfirmed: None,
            },
            _ => period,
        }
    }

    /// Orphans a reservation, and returns whether it did. `is_lost` means that its client's
    /// connection broke.
    ///
    /// Nothing is orphaned if its period has already ended. Deliveries to webhooks and WebSockets
    /// are also excluded, because they end with their session.
    pub(super) fn orphan(&mut self, job: JobId, period: OrphanPeriod, is_lost: bool) -> bool {
        let Some(reservation) = self.reservations.get(&job).copied() else {
            return false;
        };
        let until = period.end_of(&reservation);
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
            // An outage extends a TTR, but not the shorter wait for a worker to return.
            grace_s: if until < reservation.deadline {
                0
            } else {
                reservation.grace_s
            },
            is_lost: is_lost && self.has(Feature::LongOrphans),
            ..reservation
        };
        self.transition(job, orphaned.state(), |_| {});
        if is_message {
            self.clear_pull_worker(job);
            self.set_pull_worker(job, worker.as_ref());
        }
        true
    }

    /// Ends an orphaned reservation without a failure.
    pub(super) fn release_orphan(&mut self, job: JobId, out: &mut Outcome) {
        self.record_attempt(job, AttemptOutcome::Interrupted);
        self.make_ready(job, out);
    }

    pub(super) fn release_all_orphans(&mut self, out: &mut Outcome) {
        let reserved = self.reservations.keys().copied();
        let orphans: Vec<JobId> = reserved.filter(|job| self.is_orphaned(*job)).collect();
        for job in orphans {
            self.release_orphan(job, out);
        }
    }

    /// Returns whether `job` is a message of a managed queue whose reservation is orphaned because
    /// its client's connection broke. A message that crashes its worker must not be retried
    /// forever.
    pub(super) fn is_message_of_lost_client(&self, job: JobId) -> bool {
        let reservation = self.reservations.get(&job);
        (reservation.is_some_and(|found| found.is_lost) || self.is_job_of_lost_proxy(job))
            && self.queue_of(job).is_some()
    }

    pub(crate) fn is_orphaned(&self, job: JobId) -> bool {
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
        // It keeps its old sequence number. Earlier levels have no flag for that, so a `touch`,
        // which continues the reservation, clears its start time.
        let is_taken_over = self.has(Feature::LongOrphans);
        let reserved_at = match command {
            Command::Touch { .. } if !is_taken_over => Timestamp(0),
            _ => reservation.reserved_at,
        };
        let claimed = Reservation {
            holder: session,
            reserved_at,
            is_taken_over,
            is_lost: false,
            ..reservation
        };
        self.transition(job, claimed.state(), |_| {});
        self.apply_command(session, command, out)
    }
}
