use trellis_types::{JobId, Seconds, SessionId, Timestamp, TubeName};

use super::Machine;
use crate::{CommandReply, CommandStatus, JobState, level};

impl Machine {
    /// The best ready job over all of `tubes`, or a place in line.
    ///
    /// A ready job beats `DEADLINE_SOON`, which beats waiting and `TIMED_OUT`. A paused tube gives
    /// nothing. A reserve of a suspended origin takes no job but waits, so that a node that is
    /// away swallows none; with time-out 0 it is decided as usual.
    ///
    /// The first in line needs no regard: nobody whose turn it is waits beside a ready job.
    ///
    /// Refused with [`Answer::OutOfMemory`] if it lists more names than the setting allows.
    ///
    /// Source: protocol 5.3 and 6.6; design 6.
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
        let suspended = self
            .incarnations
            .get(&session.incarnation)
            .is_none_or(|state| state.suspended);
        if (is_poll || !suspended)
            && let Some(job) = self.best_job(tubes)
            && let Some(reply) = self.start_reservation(job, session)
        {
            return CommandStatus::Reply(reply);
        }
        // Also of a suspended origin, beside a ready job: it would be warned by the next entry.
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

    /// That very job: ready, delayed or buried, in whatever tube, paused or not.
    ///
    /// [`Answer::NotFound`] if there is none or somebody holds it, the asker included.
    ///
    /// Source: protocol 5.4.
    pub(super) fn reserve_job(&mut self, session: SessionId, id: JobId) -> CommandReply {
        if self.reservations.contains_key(&id) {
            return CommandReply::NotFound;
        }
        self.start_reservation(id, session)
            .unwrap_or(CommandReply::NotFound)
    }

    /// Begins a hold: one reservation more, a whole TTR from now. `None` if there is no such job, or it has expired.
    pub(super) fn start_reservation(
        &mut self,
        id: JobId,
        holder: SessionId,
    ) -> Option<CommandReply> {
        let (ttr, body_bytes) = self
            .jobs
            .get(id)
            .map(|job| (self.ttr_of(job), job.body_bytes))?;
        Some(CommandReply::Reserved {
            job: id,
            attempt: self.start_reservation_for(id, holder, ttr)?,
            body_bytes,
            trailer_bytes: self.trailer_bytes(id),
        })
    }

    /// The same for so long. Which attempt it is.
    pub(super) fn start_reservation_for(
        &mut self,
        id: JobId,
        holder: SessionId,
        ttr: Seconds,
    ) -> Option<u32> {
        let job = self.jobs.get(id).filter(|_| !self.is_expired(id))?;
        let (tube, body_bytes) = (job.tube, job.body_bytes);
        let attempt = job.reserves.saturating_add(1);
        let deadline = self.meta.now.after(ttr);
        let sequence = self.allocate_sequence();
        let state = JobState::Reserved {
            holder,
            deadline,
            sequence,
            reserved_at: match self.meta.feature_level >= level::UNDELIVERED_MIN_LEVEL {
                true => self.meta.now,
                false => Timestamp(0),
            },
            initial_ttr: match self.is_level_3_queue(tube) {
                true => ttr,
                false => Seconds(0),
            },
        };
        self.transition(id, state, |job| job.reserves = attempt);
        self.on_delivery_started(id, tube, body_bytes);
        if let Some(tube) = self.tubes.get_mut(tube) {
            tube.last_reserved.0 = self.meta.now;
        }
        Some(attempt)
    }

    /// The smallest (priority, order) over the heads of these tubes; their order plays no part.
    pub(super) fn best_job(&self, tubes: &[TubeName]) -> Option<JobId> {
        tubes
            .iter()
            .filter_map(|name| self.next_to_deliver(self.tube_by_name(name)?))
            .min()
            .map(|key| key.job)
    }
}
