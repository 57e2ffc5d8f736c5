//! The reference model's implementation of orphaned reservations, claims, and pauses that outlast
//! their sessions.

use trellis_queue::{Command, CommandReply, CommandStatus, Event};
use trellis_types::{JobId, SessionId, Timestamp, TubeName};

use super::{ReferenceModel, State};

impl ReferenceModel {
    pub(super) fn holder(&self, id: JobId) -> Option<SessionId> {
        match self.jobs.iter().find(|job| job.id == id)?.state {
            State::Reserved(holder, ..) => Some(holder),
            _ => None,
        }
    }

    /// Orphans the job's reservation if the feature level and `until` allow it, and returns whether
    /// it did.
    pub(super) fn orphan(&mut self, id: JobId, until: Timestamp) -> bool {
        let is_orphaned = self.feature_level >= 4 && until > self.now;
        let job = self.job_mut(id).unwrap();
        if let (true, State::Reserved(holder, deadline, ..)) = (is_orphaned, &mut job.state) {
            job.has_grace &= until >= *deadline;
            (*holder, *deadline) = (SessionId::ORPHAN, until.min(*deadline));
        }
        is_orphaned
    }

    /// Gives a reservation one more period if it has ended during an outage, and returns whether it
    /// did.
    pub(super) fn extend_after_outage(&mut self, id: JobId) -> bool {
        let outage_end = self.outage_end;
        let job = self.job_mut(id).unwrap();
        match &mut job.state {
            State::Reserved(_, deadline, ..) if job.has_grace && *deadline <= outage_end => {
                *deadline = outage_end.after_ms(u64::from(job.ttr.0.min(60)) * 1_000);
                job.has_grace = false;
                true
            }
            _ => false,
        }
    }

    pub(super) fn keep_pause(&mut self, name: &TubeName) {
        if self.feature_level >= 4 && self.is_paused(name) {
            let references = &mut self.tube_mut(name).unwrap().references;
            if !references.contains(&SessionId::ORPHAN.incarnation) {
                references.push(SessionId::ORPHAN.incarnation);
            }
        }
    }

    pub(super) fn claim(&mut self, session: SessionId, command: &Command) -> CommandStatus {
        let id = command.properties().claimed_job.unwrap();
        let holder = self
            .holder(id)
            .filter(|holder| self.feature_level >= 4 && holder.incarnation != session.incarnation);
        if let Some(holder) = holder {
            if holder != SessionId::ORPHAN {
                if !self.is_suspended(holder.incarnation) {
                    return CommandStatus::Reply(CommandReply::ReservedBy(holder));
                }
                self.events.push(Event::TakenOver {
                    session: holder,
                    job: id,
                });
            }
            let has_flag = self.feature_level >= 9;
            let job = self.job_mut(id).unwrap();
            job.is_taken_over = has_flag;
            match (command, &mut job.state) {
                (Command::ReserveJob { .. }, state) => *state = State::Ready,
                (Command::Touch { .. }, State::Reserved(holder, _, _, since)) if !has_flag => {
                    (*holder, *since) = (session, Timestamp(0))
                }
                (_, State::Reserved(holder, ..)) => *holder = session,
                _ => unreachable!("the job has a holder"),
            }
        }
        self.execute(session, command)
    }
}
