//! Handles a router's timers and the events from its legs.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use trellis_types::GroupId;
use trellis_wire::beanstalk::Request;

use super::{
    Action, Expect, REFERENCE_TIMEOUT, Router, State,
    plan::{is_retryable, reports_empty_tube},
};
use crate::{
    Answer, Call, CloseReason,
    call::Noted,
    groups::{LegEnd, LegEvent},
};

/// The delay before retrying a command that did not reach the owner of its tube.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The delay before retrying a group that was unreachable.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

impl Router {
    /// Handles an event from the leg to `group`.
    pub(crate) fn on_leg_event(&mut self, group: GroupId, event: LegEvent, now: Instant) {
        match event {
            LegEvent::Answers(answers, version) => {
                for answer in answers {
                    let leg = self.legs.get_mut(&group);
                    let expect = leg.and_then(VecDeque::pop_front);
                    self.on_answer(
                        expect.unwrap_or(Expect::Nothing),
                        group,
                        answer,
                        version,
                        now,
                    );
                }
            }
            LegEvent::Polled(number, availability)
                if self.reservations_poll.is_some_and(|(it, _)| it == number) =>
            {
                if availability.is_some_and(|it| !it.holds) {
                    self.clear_reservations(group);
                }
            }
            LegEvent::Polled(number, availability) => {
                if !self.on_confirmation(group, number, availability, now) {
                    self.on_poll_result(group, number, availability, now);
                }
            }
            LegEvent::Ended(end) => self.on_leg_end(group, end, now),
        }
    }

    pub(super) fn slot_index(&self, number: u64) -> Option<usize> {
        let index = usize::try_from(number.checked_sub(self.first)?).ok()?;
        (index < self.slots.len()).then_some(index)
    }

    pub(super) fn on_answer(
        &mut self,
        expect: Expect,
        group: GroupId,
        answer: Answer,
        version: u64,
        now: Instant,
    ) {
        match expect {
            Expect::Nothing => {}
            Expect::Answer(number) => {
                self.in_flight = self.in_flight.saturating_sub(1);
                let Some(index) = self.slot_index(number) else {
                    return;
                };
                let slot = &mut self.slots[index];
                let retry_at = match &answer {
                    Answer::Elsewhere => Some(now + RETRY_DELAY),
                    Answer::TimedOut if std::mem::take(&mut slot.rerouted) && !self.has_hung_up => {
                        Some(now)
                    }
                    // The tube may only appear empty because it has moved to another group.
                    answer
                        if version > self.table.version
                            && reports_empty_tube(&slot.call, answer) =>
                    {
                        Some(now + RETRY_DELAY)
                    }
                    _ => None,
                };
                if let Some(retry_at) = retry_at {
                    slot.state = State::Queued(Some(retry_at));
                    return;
                }
                self.complete(index, group, answer, now);
            }
            Expect::AddReference(number) => {
                self.in_flight = self.in_flight.saturating_sub(1);
                if let Some(index) = self.slot_index(number) {
                    self.slots[index].state = self.on_reference_added(index, number, answer);
                }
            }
            Expect::DropReference(number) => self.on_reference_dropped(number),
            Expect::Take => self.on_take_result(group, answer, now),
            Expect::Part(number) => {
                if let Some(index) = self.slot_index(number)
                    && let State::Gathering(gathering) = &mut self.slots[index].state
                {
                    gathering.add_part(group, answer);
                    self.try_finish_gather(index, now);
                }
            }
        }
    }

    /// Completes a `use` or `watch` after its tube reference was accepted or refused.
    pub(super) fn on_reference_added(
        &mut self,
        index: usize,
        number: u64,
        answer: Answer,
    ) -> State {
        let answer = match (&self.slots[index].call, answer) {
            (Call::Request(Request::Use(tube)), Answer::Using(_)) => {
                let tube = tube.clone();
                let before = std::mem::replace(&mut self.used, tube.clone());
                return self.drop_reference(before, false, number, Answer::Using(tube));
            }
            (Call::Request(Request::Watch(tube)), Answer::Using(_)) => {
                self.watched.push(tube.clone());
                Answer::Watching(self.watched.len())
            }
            (_, refused) => refused,
        };
        State::Answered(answer)
    }

    pub(super) fn on_reference_dropped(&mut self, number: u64) {
        if let Some(index) = self.slot_index(number)
            && let State::DroppingReference(answer) = &mut self.slots[index].state
        {
            let answer = std::mem::replace(answer, Answer::InternalError);
            self.slots[index].state = State::Answered(answer);
        }
    }

    /// Updates the set of jobs that the client has reserved.
    pub(super) fn track_reservations(&mut self, index: usize, answer: &Answer) {
        let Call::Request(request) = &self.slots[index].call else {
            return;
        };
        match (request, answer) {
            (request, Answer::Reserved { job, .. }) => {
                self.held.insert(*job);
                if matches!(request, Request::ReserveJob(_)) {
                    self.actions.push(Action::Note(Noted {
                        reserves: true,
                        ..Noted::default()
                    }));
                }
            }
            // It may have taken over the reservation.
            (Request::Touch(job), Answer::Touched) => {
                self.held.insert(*job);
            }
            (
                Request::Delete(job)
                | Request::Release { job, .. }
                | Request::Bury { job, .. }
                | Request::Touch(job),
                Answer::Deleted | Answer::Released | Answer::Buried | Answer::NotFound,
            ) => {
                self.held.remove(job);
            }
            _ => {}
        }
    }

    /// Handles a group's report that the client has no reservations there.
    pub(super) fn clear_reservations(&mut self, group: GroupId) {
        self.held.retain(|job| job.group() != group);
    }

    /// Handles the end of a leg: retries its calls if that is safe, and otherwise closes the connection.
    pub(super) fn on_leg_end(&mut self, group: GroupId, end: LegEnd, now: Instant) {
        let Some(expects) = self.legs.remove(&group) else {
            return;
        };
        if self.quitting.is_some() {
            if self.legs.is_empty() {
                self.close(CloseReason::Quit);
            }
            return;
        }
        let why = match end {
            LegEnd::Closed(why) => why,
            LegEnd::Lost | LegEnd::Unreached => CloseReason::OutcomeUnknown,
        };
        if group == self.home {
            match why {
                CloseReason::Drained => self.leaving = Some(why),
                why => self.close(why),
            }
            return;
        }
        let nothing_done = matches!(
            end,
            LegEnd::Unreached | LegEnd::Closed(CloseReason::Drained)
        );
        let holds = self.held.iter().any(|job| job.group() == group);
        let unknown = |expect: &Expect| match expect {
            Expect::Answer(number) => {
                let slot = self
                    .slot_index(*number)
                    .and_then(|index| self.slots.get(index));
                slot.is_some_and(|slot| !is_retryable(&slot.call))
            }
            _ => false,
        };
        if holds
            || end == LegEnd::Closed(CloseReason::OutcomeUnknown)
            || (!nothing_done && expects.iter().any(unknown))
        {
            self.close(why);
            return;
        }
        let retry_at = now + RECONNECT_DELAY;
        for expect in expects {
            match expect {
                Expect::Answer(number) | Expect::AddReference(number) => {
                    self.in_flight = self.in_flight.saturating_sub(1);
                    if let Some(index) = self.slot_index(number) {
                        self.slots[index].state = State::Queued(Some(retry_at));
                    }
                }
                Expect::Part(number) => {
                    if let Some(index) = self.slot_index(number)
                        && let State::Gathering(gathering) = &mut self.slots[index].state
                    {
                        gathering.mark_missing(group);
                        self.try_finish_gather(index, now);
                    }
                }
                Expect::Take => self.on_take_result(group, Answer::InternalError, now),
                // The session's tube references ended with it.
                Expect::DropReference(number) => self.on_reference_dropped(number),
                Expect::Nothing => {}
            }
        }
        self.retry_unconfirmed(group, retry_at);
        self.on_polled_leg_lost(group, now);
        if self
            .tube_references()
            .iter()
            .any(|(tube, _)| self.table.owner(tube) == group)
        {
            self.reopen.insert(group, now + REFERENCE_TIMEOUT);
        }
    }

    /// Handles expired timers.
    pub(super) fn on_timer(&mut self, now: Instant) {
        if self.quitting.is_some_and(|until| until <= now) {
            self.close(CloseReason::Quit);
        }
        match self.slots.front().map(|slot| &slot.state) {
            Some(State::Gathering(_)) => self.try_finish_gather(0, now),
            Some(State::Reserving(_)) => self.advance_reserve(now),
            _ => {}
        }
    }

    /// Completes a combined answer if all parts have arrived or its deadline has passed.
    pub(super) fn try_finish_gather(&mut self, index: usize, now: Instant) {
        let home = self.home;
        if let State::Gathering(gathering) = &mut self.slots[index].state
            && let Some(answer) = gathering.answer(home, now)
        {
            self.slots[index].state = State::Answered(answer);
        }
    }
}
