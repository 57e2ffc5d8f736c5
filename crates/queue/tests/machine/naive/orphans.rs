//! Reservations and pauses that outlast their sessions.

use trellis_queue::{Answer, Command, Event, Verdict};
use trellis_types::{JobId, SessionId, Timestamp, TubeName};

use super::{Naive, State};

impl Naive {
    pub(super) fn holder(&self, id: JobId) -> Option<SessionId> {
        match self.jobs.iter().find(|job| job.id == id)?.state {
            State::Held(holder, ..) => Some(holder),
            _ => None,
        }
    }

    /// Returns whether the reservation is kept.
    pub(super) fn orphan(&mut self, id: JobId, until: Timestamp) -> bool {
        let keeps = self.feature_level >= 4 && until > self.now;
        if let (true, State::Held(holder, deadline, ..)) =
            (keeps, &mut self.find(id).unwrap().state)
        {
            (*holder, *deadline) = (SessionId::ORPHAN, until.min(*deadline));
        }
        keeps
    }

    pub(super) fn keep_pause(&mut self, name: &TubeName) {
        if self.feature_level >= 4 && self.is_paused(name) {
            let references = &mut self.tube_mut(name).unwrap().references;
            if !references.contains(&SessionId::ORPHAN.origin) {
                references.push(SessionId::ORPHAN.origin);
            }
        }
    }

    pub(super) fn claim(&mut self, session: SessionId, command: &Command) -> Verdict {
        let id = command.claimed_job().unwrap();
        let holder = self
            .holder(id)
            .filter(|holder| self.feature_level >= 4 && holder.origin != session.origin);
        if let Some(holder) = holder {
            if holder != SessionId::ORPHAN {
                if !self.is_suspended(holder.origin) {
                    return Verdict::Answer(Answer::HeldBy(holder));
                }
                self.events.push(Event::TakenOver {
                    session: holder,
                    job: id,
                });
            }
            let state = &mut self.find(id).unwrap().state;
            match (command, state) {
                (Command::ReserveJob { .. }, state) => *state = State::Ready,
                (Command::Touch { .. }, State::Held(holder, _, _, since)) => {
                    (*holder, *since) = (session, Timestamp(0))
                }
                (_, State::Held(holder, ..)) => *holder = session,
                _ => unreachable!("the job has a holder"),
            }
        }
        self.decide(session, command)
    }
}
