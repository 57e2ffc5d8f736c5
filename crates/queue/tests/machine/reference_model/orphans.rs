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
        if let (true, State::Reserved(holder, deadline, ..)) =
            (is_orphaned, &mut self.job_mut(id).unwrap().state)
        {
            (*holder, *deadline) = (SessionId::ORPHAN, until.min(*deadline));
        }
        is_orphaned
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
            let state = &mut self.job_mut(id).unwrap().state;
            match (command, state) {
                (Command::ReserveJob { .. }, state) => *state = State::Ready,
                (Command::Touch { .. }, State::Reserved(holder, _, _, since)) => {
                    (*holder, *since) = (session, Timestamp(0))
                }
                (_, State::Reserved(holder, ..)) => *holder = session,
                _ => unreachable!("the job has a holder"),
            }
        }
        self.execute(session, command)
    }
}
