//! Applies the [rules of a drain](crate::shedding) to a router.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use trellis_types::ConnectionId;

use super::{Action, Router, State, plan::is_reserve};
use crate::{
    Answer, Call, CloseReason,
    groups::LegRequest,
    shedding::{Activity, Shedding, Step},
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Router {
    /// Takes the next step of a drain. The first call ends the waiting reserves.
    pub(crate) fn shed(
        &mut self,
        shedding: Shedding,
        id: ConnectionId,
        has_jobs_at_home: bool,
        now: Instant,
    ) {
        if self.quiet_since.is_none() {
            self.end_waits();
        }
        self.cancel_reserve();
        self.poll_reservations(now);
        let activity = Activity {
            id,
            quiet_since: *self.quiet_since.get_or_insert(now),
            refused_reserve: self.refused_reserve(),
            unanswered: self.slots.len(),
            has_jobs: has_jobs_at_home || self.holds_elsewhere(),
        };
        match shedding.step(&activity, now) {
            Step::Wait => {}
            Step::Reply(answer) => {
                self.slots[0].state = State::Answered(answer);
                self.emit_first(now);
            }
            Step::Close => self.close(CloseReason::Drained),
        }
    }

    /// Asks the other groups whether the client's jobs there have timed out. Only a reserve would otherwise show it.
    fn poll_reservations(&mut self, now: Instant) {
        let is_idle = self.slots.len() == usize::from(self.refused_reserve().is_some());
        if !is_idle
            || self
                .reservations_poll
                .is_some_and(|(_, at)| now < at + POLL_INTERVAL)
        {
            return;
        }
        self.last_poll += 1;
        let number = self.last_poll;
        self.reservations_poll = Some((number, now));
        let groups: BTreeSet<_> = self.held.iter().map(|job| job.group()).collect();
        for group in groups
            .into_iter()
            .filter(|group| self.legs.contains_key(group))
        {
            let poll = LegRequest::Poll {
                number,
                tubes: Vec::new(),
                waits: false,
            };
            self.actions.push(Action::Control(group, poll));
        }
    }

    fn end_waits(&mut self) {
        for slot in &self.slots {
            if let State::Sent(group) = slot.state
                && is_reserve(&slot.call)
            {
                self.actions
                    .push(Action::Control(group, LegRequest::EndWait));
            }
        }
    }

    pub(super) fn note_activity(&mut self, now: Instant) {
        if let Some(quiet_since) = &mut self.quiet_since {
            *quiet_since = now;
        }
    }

    /// The first call, if it is a reserve that has no job because the node drains. Its reply is withheld.
    pub(super) fn refused_reserve(&self) -> Option<&Call> {
        let slot = self.slots.front()?;
        let is_refused = self.quiet_since.is_some()
            && !self.has_hung_up
            && matches!(slot.state, State::Answered(Answer::TimedOut))
            && is_reserve(&slot.call);
        is_refused.then_some(&slot.call)
    }
}
