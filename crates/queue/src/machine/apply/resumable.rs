//! Lets `trellis proxy` move a client's session to another node (ADR 0022).
//!
//! When its node fails, a proxy does not know which of the unanswered writes were executed. It
//! therefore numbers them, and the state machine keeps a *record* of the session with the replies
//! that the proxy has not acknowledged. `Resume` returns those replies and, in the same step, makes
//! a session of the new node the record's *owner*. The writes of any other session are *fenced*, so
//! the proxy can repeat those that have no reply.
//!
//! Invariants:
//! - A numbered write is executed only if its session owns the record.
//! - A record is created only by a command that is younger than
//!   [`limits::RESUMABLE_COMMAND_AGE_MAX_MS`], and is kept for longer than that after its owner has
//!   ended. The exception is a session that its proxy has ended on its first node. A missing record
//!   thus proves that a young write was not executed, and an old one can no longer be.

use std::collections::VecDeque;

use trellis_types::{
    JobId, ResumeRefusal, ResumeRequest, SessionId, SessionKey, Timestamp, limits,
};

use crate::{
    CommandReply, CommandStatus, DetachedSession, Event, Feature, KeptReservation, Key,
    LatestReserve, NumberedCommand, Outcome, ResumableRow, ResumeCommand, Resumed, SessionOwner,
    WriteReply,
    machine::{Machine, state::Reservation},
};

impl Machine {
    /// Executes a numbered write if `session` owns its record or can create it, and records the
    /// reply.
    pub(super) fn apply_numbered(
        &mut self,
        session: SessionId,
        numbered: &NumberedCommand,
        out: &mut Outcome,
    ) -> CommandStatus {
        let (key, write, command) = (numbered.key, numbered.write, &numbered.command);
        if !self.has(Feature::ResumableSessions) || !command.properties().is_write {
            return CommandStatus::Reply(CommandReply::Undecodable);
        }
        let existing = self.resumable.get(key);
        let is_owner = match existing {
            Some(record) => record.owner == SessionOwner::Attached(session),
            None => self.is_young(write.time) && self.resumable.owned_by(session).is_none(),
        };
        if !is_owner {
            return CommandStatus::Reply(CommandReply::Fenced);
        }
        // A session that does not pipeline replaces its one reply, so a full table does not affect
        // it.
        let grows = existing.is_none_or(|record| {
            let oldest = record.replies.front();
            oldest
                .is_some_and(|(number, _)| (write.first_unanswered..write.number).contains(number))
        });
        if grows && self.resumable.is_full() {
            return CommandStatus::Reply(CommandReply::OutOfMemory);
        }

        let from_sequence = self.meta.next_sequence;
        let status = self.apply_command(session, command, out);
        let mut record = self.take_record(key, session);
        acknowledge(&mut record.replies, write.first_unanswered);
        record.reserve = command.properties().is_reserve.then_some(LatestReserve {
            number: write.number,
            from_sequence,
        });
        if record.reserve.is_some() {
            // If the node has repeated a reserve, its earlier result no longer counts.
            record
                .replies
                .pop_back_if(|(number, _)| *number == write.number);
        } else if let CommandStatus::Reply(reply) = &status
            && let Some(reply) = WriteReply::recorded(reply)
        {
            record_reply(&mut record.replies, write.number, reply);
        }
        self.resumable.insert(record);
        status
    }

    /// Records that the blocked reserve of `session` has ended with `DEADLINE_SOON`. If the proxy
    /// repeated that reserve after the deadline, the client would get its own job again without a
    /// warning.
    pub(super) fn record_deadline_soon(&mut self, session: SessionId) {
        let Some(key) = self.resumable.owned_by(session) else {
            return;
        };
        let mut record = self.take_record(key, session);
        if let Some(reserve) = record.reserve.take() {
            record_reply(
                &mut record.replies,
                reserve.number,
                WriteReply::DeadlineSoon,
            );
        }
        self.resumable.insert(record);
    }

    /// Makes `session` the owner of a resumable session, and gives it the reservations and the
    /// unacknowledged replies.
    pub(super) fn resume_session(
        &mut self,
        session: SessionId,
        command: &ResumeCommand,
        out: &mut Outcome,
    ) -> CommandReply {
        let ResumeCommand { key, request, .. } = *command;
        if !self.has(Feature::ResumableSessions) {
            return CommandReply::Undecodable;
        }
        if let Err(refusal) = self.check_resume(session, key, request) {
            return CommandReply::NotResumed(refusal);
        }
        let is_new = self.resumable.get(key).is_none();
        let mut record = self.take_record(key, session);
        record.generation = request.generation;
        record.first_own_sequence = self.meta.next_sequence;
        match std::mem::replace(&mut record.owner, SessionOwner::Attached(session)) {
            _ if is_new => {}
            SessionOwner::Attached(previous) => {
                self.unblock(previous);
                for kept in self.reservations_of(previous) {
                    self.move_reservation(kept, session);
                }
                out.events.push(Event::Superseded(previous));
            }
            SessionOwner::Detached(detached) => {
                for kept in &detached.reservations {
                    if self.orphaned_reservation(kept.job) == Some(detached.orphaned(kept)) {
                        self.move_reservation(*kept, session);
                    }
                }
            }
        }

        acknowledge(&mut record.replies, request.first_unanswered);
        record.reserve = unanswered_reserve(&record, request);
        if record.reserve.is_none() {
            // A final `NOT_FOUND` may be that of a claim which its node would have repeated. It had
            // no effect either way.
            record
                .replies
                .pop_back_if(|(_, reply)| *reply == WriteReply::NotFound);
        }
        let recorded = record.replies.iter();
        let mut replies: Vec<CommandReply> = recorded.map(|(_, reply)| (*reply).into()).collect();
        let unreported_job = record.reserve.and_then(|reserve| {
            let reservations = &self.session(session)?.reservations;
            let (_, job) = reservations.range(reserve.from_sequence..).next()?;
            Some(*job)
        });
        self.resumable.insert(record);
        match unreported_job {
            Some(job) if request.has_hung_up => self.make_ready_undelivered(job, out),
            Some(job) => replies.extend(self.report_again(job)),
            None => {}
        }

        let reservations = self.reservations_of(session);
        let jobs: Vec<JobId> = reservations.iter().map(|kept| kept.job).collect();
        if !jobs.is_empty() {
            self.identify(session, &command.worker);
        }
        CommandReply::Resumed(Box::new(Resumed { replies, jobs }))
    }

    fn check_resume(
        &self,
        session: SessionId,
        key: SessionKey,
        request: ResumeRequest,
    ) -> Result<(), ResumeRefusal> {
        let refuse_if = |condition, refusal| if condition { Err(refusal) } else { Ok(()) };
        refuse_if(
            self.resumable.owned_by(session).is_some(),
            ResumeRefusal::Superseded,
        )?;
        let Some(record) = self.resumable.get(key) else {
            let may_have_expired = request.has_jobs || !self.is_young(request.time);
            refuse_if(may_have_expired, ResumeRefusal::Expired)?;
            return refuse_if(self.resumable.is_full(), ResumeRefusal::OutOfMemory);
        };
        refuse_if(
            request.generation <= record.generation,
            ResumeRefusal::Superseded,
        )?;
        if let SessionOwner::Detached(detached) = &record.owner
            && request.has_jobs
            && self.meta.now >= detached.kept_until
        {
            let mut reservations = detached.reservations.iter();
            let has_ended_early = reservations.any(|kept| kept.deadline > detached.kept_until);
            refuse_if(has_ended_early, ResumeRefusal::Expired)?;
        }
        let numbers = record.replies.iter().map(|(number, _)| *number);
        let is_consecutive = numbers
            .filter(|number| *number >= request.first_unanswered)
            .chain(unanswered_reserve(record, request).map(|reserve| reserve.number))
            .zip(request.first_unanswered..=u64::MAX)
            .all(|(number, expected)| number == expected);
        refuse_if(!is_consecutive, ResumeRefusal::MissingReply)
    }

    /// Returns the reply to a reserve whose first reply was lost. The client has not started the
    /// job, so it gets a full TTR.
    fn report_again(&mut self, job: JobId) -> Option<CommandReply> {
        self.extend_reservation(job, self.reservation_length(job)?);
        self.reserved_reply(job)
    }

    /// Gives a reservation to `holder`, with the deadline in `kept`.
    fn move_reservation(&mut self, kept: KeptReservation, holder: SessionId) {
        let Some(current) = self.reservations.get(&kept.job).copied() else {
            return;
        };
        self.mark_dirty(Key::Job(kept.job));
        self.clear_pull_worker(kept.job);
        // Orphaning has removed the grace of a deadline that it shortened.
        let grace_s = match self.reservation_length(kept.job) {
            Some(length) if kept.deadline != current.deadline => self.outage_grace_s(length),
            _ => current.grace_s,
        };
        let moved = Reservation {
            holder,
            deadline: kept.deadline,
            grace_s,
            is_lost: false,
            ..current
        };
        self.transition(kept.job, moved.state(), |_| {});
    }

    /// Returns the lowest sequence number of a reservation that was made for `session` itself. Its
    /// client may have received an earlier one through another node, so that is never released as
    /// undelivered (ADR 0008).
    pub(super) fn first_own_sequence(&self, session: SessionId) -> u64 {
        let record = self
            .resumable
            .owned_by(session)
            .and_then(|key| self.resumable.get(key));
        record.map_or(0, |record| record.first_own_sequence)
    }

    /// Returns whether the job's reservation is orphaned because the connection from a proxy broke.
    pub(super) fn is_job_of_lost_proxy(&self, job: JobId) -> bool {
        let orphaned = self.orphaned_reservation(job);
        orphaned.is_some_and(|orphaned| self.resumable.is_lost(orphaned))
    }

    fn orphaned_reservation(&self, job: JobId) -> Option<KeptReservation> {
        let reservation = self.reservation_of(SessionId::ORPHAN, job)?;
        Some(KeptReservation {
            job,
            sequence: reservation.sequence,
            deadline: reservation.deadline,
        })
    }

    /// Detaches the record of a session that is about to end, if it has one. Its reservations will
    /// be orphaned until `kept_until`.
    pub(super) fn detach_resumable(
        &mut self,
        session: SessionId,
        kept_until: Timestamp,
        is_lost: bool,
    ) {
        let Some(key) = self.resumable.owned_by(session) else {
            return;
        };
        let reservations = self.reservations_of(session);
        let ends = reservations
            .iter()
            .map(|kept| kept.deadline.min(kept_until));
        let retention_end = self.meta.now.after_ms(limits::RESUMABLE_RETENTION_MS);
        let mut record = self.take_record(key, session);
        record.owner = SessionOwner::Detached(DetachedSession {
            expires_at: ends.fold(retention_end, Timestamp::max),
            kept_until,
            is_lost,
            reservations,
        });
        self.resumable.insert(record);
    }

    /// Deletes the record of a session whose client has gone, if it has one. The record of a
    /// resumed session is only detached, because it must fence the writes that may still be on
    /// their way from an earlier node.
    pub(super) fn finish_resumable(&mut self, session: SessionId) {
        let key = self.resumable.owned_by(session);
        match key.and_then(|key| self.resumable.get(key)) {
            Some(record) if record.generation == 0 => drop(self.take_record(record.key, session)),
            Some(_) => self.detach_resumable(session, self.meta.now, false),
            None => {}
        }
    }

    /// Deletes one record whose retention has ended, and returns whether there was one.
    pub(super) fn remove_expired_resumable(&mut self) -> bool {
        let next = self.resumable.next_expiry();
        let Some((_, key)) = next.filter(|(at, _)| *at <= self.meta.now) else {
            return false;
        };
        self.mark_dirty(Key::Resumable(key));
        self.resumable.remove(key).is_some()
    }

    /// Removes a record from the table so that it can be changed. If there is none, it returns a
    /// new one for `session`.
    fn take_record(&mut self, key: SessionKey, session: SessionId) -> Box<ResumableRow> {
        self.mark_dirty(Key::Resumable(key));
        self.resumable.remove(key).unwrap_or_else(|| {
            Box::new(ResumableRow {
                key,
                generation: 0,
                first_own_sequence: 0,
                owner: SessionOwner::Attached(session),
                replies: VecDeque::with_capacity(1),
                reserve: None,
            })
        })
    }

    fn reservations_of(&self, session: SessionId) -> Vec<KeptReservation> {
        let reservations = self.session(session).map(|state| &state.reservations);
        let kept = reservations
            .into_iter()
            .flatten()
            .filter_map(|(sequence, job)| {
                Some(KeptReservation {
                    job: *job,
                    sequence: *sequence,
                    deadline: self.reservations.get(job)?.deadline,
                })
            });
        kept.collect()
    }

    /// Returns whether a command that carries `time` may create a record. That record then outlives
    /// the period in which this is true.
    fn is_young(&self, time: Timestamp) -> bool {
        let too_old_at = time.after_ms(limits::RESUMABLE_COMMAND_AGE_MAX_MS);
        let retention_end = self.meta.now.after_ms(limits::RESUMABLE_RETENTION_MS);
        self.meta.now < too_old_at && too_old_at <= retention_end
    }
}

fn unanswered_reserve(record: &ResumableRow, request: ResumeRequest) -> Option<LatestReserve> {
    let reserve = record.reserve;
    reserve.filter(|reserve| reserve.number >= request.first_unanswered)
}

/// Removes the replies that the proxy has received.
fn acknowledge(replies: &mut VecDeque<(u64, WriteReply)>, first_unanswered: u64) {
    while replies
        .pop_front_if(|(number, _)| *number < first_unanswered)
        .is_some()
    {}
    if replies.is_empty() {
        replies.shrink_to(1);
    }
}

fn record_reply(replies: &mut VecDeque<(u64, WriteReply)>, number: u64, reply: WriteReply) {
    match (replies.back_mut(), reply) {
        // The chunks of a kick share its number.
        (Some((last, WriteReply::Kicked(total))), WriteReply::Kicked(count)) if *last == number => {
            *total = total.saturating_add(count);
        }
        // The node has repeated a claim.
        (Some((last, earlier)), _) if *last == number => *earlier = reply,
        _ => replies.push_back((number, reply)),
    }
    // A correct proxy never exceeds this. The gap makes a later `Resume` fail.
    if replies.len() > limits::RESUMABLE_REPLIES_MAX {
        replies.pop_front();
    }
}
