//! The commands `reserve` and `reserve-job`, and the start of a reservation.

use trellis_types::{JobId, Seconds, SessionId, Timestamp, TubeName, limits};

use crate::{CommandReply, CommandStatus, Feature, JobState, machine::Machine};

impl Machine {
    /// Reserves the most urgent ready job of `tubes`, or blocks the session (protocol 5.3 and 6.6;
    /// design 6).
    ///
    /// A ready job takes precedence over `DEADLINE_SOON`, which takes precedence over blocking and
    /// `TIMED_OUT`. A paused tube provides no job. A reserve of a suspended node takes no job
    /// unless its timeout is 0, so that jobs are not assigned to an unreachable client.
    ///
    /// This cannot overtake an earlier waiter, because a deliverable job never has a waiter on an
    /// active node.
    ///
    /// The reply is [`CommandReply::OutOfMemory`] if `tubes` exceeds the limit on watched tubes.
    pub(super) fn reserve(
        &mut self,
        session: SessionId,
        tubes: &[TubeName],
        timeout: Option<Seconds>,
    ) -> CommandStatus {
        if tubes.len() > usize::try_from(self.meta.watch_names_max).unwrap_or(usize::MAX) {
            return CommandStatus::Reply(CommandReply::OutOfMemory);
        }
        let is_poll = timeout == Some(Seconds(0));
        if let Some(job) = self.best_job(tubes)
            && (is_poll || self.may_take(session, job, None))
            && let Some(reply) = self.start_reservation(job, session)
        {
            return CommandStatus::Reply(reply);
        }
        // This also applies to a skipped node for which a job is ready. If its reserve blocked,
        // the next entry would give the same reply.
        if self.is_deadline_soon(session) {
            return CommandStatus::Reply(CommandReply::DeadlineSoon);
        }
        if is_poll {
            return CommandStatus::Reply(CommandReply::TimedOut);
        }
        self.block(
            session,
            tubes,
            timeout.map(|timeout| self.meta.now.after(timeout)),
            None,
        );
        CommandStatus::Blocked
    }

    /// Reserves a ready, delayed or buried job by ID, even in a paused tube (protocol 5.4).
    ///
    /// The reply is [`CommandReply::NotFound`] if the job does not exist, has expired, or is
    /// reserved, even by the same session.
    pub(super) fn reserve_job(&mut self, session: SessionId, id: JobId) -> CommandReply {
        if self.reservations.contains_key(&id) {
            return CommandReply::NotFound;
        }
        self.start_reservation(id, session)
            .unwrap_or(CommandReply::NotFound)
    }

    /// Reserves the job for its full TTR, and returns the reply. Returns `None` if the job does not
    /// exist or has exceeded its retention period.
    pub(super) fn start_reservation(
        &mut self,
        id: JobId,
        holder: SessionId,
    ) -> Option<CommandReply> {
        let ttr = self.ttr_of(self.jobs.get(id)?);
        self.start_reservation_for(id, holder, ttr)?;
        self.reserved_reply(id)
    }

    /// Returns the reply that reports the job's current reservation.
    pub(super) fn reserved_reply(&self, id: JobId) -> Option<CommandReply> {
        let job = self.jobs.get(id)?;
        Some(CommandReply::Reserved {
            job: id,
            attempt: job.reserves,
            body_bytes: job.body_bytes,
            trailer_bytes: self.trailer_bytes(id),
        })
    }

    /// Like [`Self::start_reservation`], but reserves the job for `ttr` and returns the attempt
    /// number.
    pub(super) fn start_reservation_for(
        &mut self,
        id: JobId,
        holder: SessionId,
        ttr: Seconds,
    ) -> Option<u32> {
        let job = self.jobs.get(id).filter(|_| !self.is_expired(id))?;
        let (tube, body_bytes, ready_since) = (job.tube, job.body_bytes, job.ready_since());
        let attempt = job.reserves.saturating_add(1);
        let deadline = self.meta.now.after(match holder {
            SessionId::PROVISIONAL => limits::PROVISIONAL_LEASE,
            _ => ttr,
        });
        let sequence = self.allocate_sequence();
        let state = JobState::Reserved {
            holder,
            deadline,
            sequence,
            reserved_at: if self.has(Feature::UndeliveredReservations) {
                self.meta.now
            } else {
                Timestamp(0)
            },
            initial_ttr: if self.is_queue_with(tube, Feature::CurrentTimeout) {
                ttr
            } else {
                Seconds(0)
            },
            grace_s: match holder {
                // No client has a provisional lease.
                SessionId::PROVISIONAL => 0,
                _ => self.outage_grace_s(ttr),
            },
            is_taken_over: false,
            is_lost: false,
        };
        self.transition(id, state, |job| job.reserves = attempt);
        self.on_delivery_started(id, tube, body_bytes, ready_since);
        if let Some(tube) = self.tubes.get_mut(tube) {
            tube.progress.reserved = self.meta.now;
        }
        Some(attempt)
    }
}
