//! Handles a router's timers and the events from its group sessions.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use trellis_types::GroupId;
use trellis_wire::beanstalk::{ProtocolError, Request};

use super::{
    ExpectedReply, GroupEvent, GroupSessionEnd, REFERENCE_TIMEOUT, RETRY_DELAY, RouteState, Router,
    RouterAction, plan::reports_empty_tube,
};
use crate::{CloseReason, SessionReply, SessionRequest, request::RequestStats};

/// The delay before retrying a group that was unreachable.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

impl Router {
    /// Handles an event from the session in `group`.
    pub(crate) fn on_group_event(&mut self, group: GroupId, event: GroupEvent, now: Instant) {
        match event {
            GroupEvent::Replies(replies, version) => {
                for reply in replies {
                    let session = self.sessions.get_mut(&group);
                    let expected = session.and_then(VecDeque::pop_front);
                    self.on_reply(
                        expected.unwrap_or(ExpectedReply::Discard),
                        group,
                        reply,
                        version,
                        now,
                    );
                }
            }
            GroupEvent::PollResult(number, availability)
                if self
                    .reservations_poll
                    .is_some_and(|(poll, _)| poll == number) =>
            {
                if availability.is_some_and(|poll| !poll.has_reservations) {
                    self.clear_reservations(group);
                }
            }
            GroupEvent::PollResult(number, availability) => {
                if !self.on_confirmation(group, number, availability, now) {
                    self.on_poll_result(group, number, availability, now);
                }
            }
            GroupEvent::Ended(end) => self.on_session_end(group, end, now),
        }
    }

    /// Converts a slot's number into its index, or returns `None` if the slot has left the
    /// pipeline.
    pub(super) fn slot_index(&self, number: u64) -> Option<usize> {
        let index = usize::try_from(number.checked_sub(self.first_number)?).ok()?;
        (index < self.slots.len()).then_some(index)
    }

    pub(super) fn on_reply(
        &mut self,
        expected: ExpectedReply,
        group: GroupId,
        reply: SessionReply,
        version: u64,
        now: Instant,
    ) {
        match expected {
            ExpectedReply::Discard => {}
            ExpectedReply::FenceCheck(version) => match reply {
                SessionReply::Kicked(_) => self.fence_checked_version = version,
                _ => self.close(CloseReason::Fenced),
            },
            ExpectedReply::Reply(number) => {
                self.in_flight = self.in_flight.saturating_sub(1);
                let Some(index) = self.slot_index(number) else {
                    return;
                };
                let slot = &mut self.slots[index];
                let retry_at = match &reply {
                    // Unsent requests wait for the retry. A later put that is already in flight can
                    // still overtake this one, if the group starts to accept the tube between the
                    // two.
                    SessionReply::WrongGroup => Some(now + RETRY_DELAY),
                    SessionReply::TimedOut if slot.rerouted && !self.has_hung_up => Some(now),
                    // The group has a newer routing table, so the tube may only appear empty
                    // because it has moved.
                    reply
                        if version > self.table.version
                            && reports_empty_tube(&slot.request, reply) =>
                    {
                        Some(now + RETRY_DELAY)
                    }
                    _ => None,
                };
                if let Some(retry_at) = retry_at {
                    slot.state = RouteState::Queued(Some(retry_at));
                    self.restart_later_timeouts(index, now);
                    return;
                }
                self.complete(index, group, reply, now);
            }
            ExpectedReply::AddReference(number) => {
                self.in_flight = self.in_flight.saturating_sub(1);
                if let Some(index) = self.slot_index(number) {
                    self.slots[index].state = self.on_reference_added(index, number, reply);
                }
            }
            ExpectedReply::DropReference(number) => self.on_reference_dropped(number),
            ExpectedReply::Reserve => self.on_reserve_result(group, reply, now),
            ExpectedReply::Part(number) => {
                if let Some(index) = self.slot_index(number)
                    && let RouteState::Gathering(gathering) = &mut self.slots[index].state
                {
                    gathering.add_part(group, reply);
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
        reply: SessionReply,
    ) -> RouteState {
        let reply = match (&self.slots[index].request, reply) {
            (SessionRequest::Beanstalk(Request::Use(tube)), SessionReply::Using(_)) => {
                let tube = tube.clone();
                let previous = std::mem::replace(&mut self.used, tube.clone());
                return self.drop_reference(previous, false, number, SessionReply::Using(tube));
            }
            (SessionRequest::Beanstalk(Request::Watch(tube)), SessionReply::Using(_)) => {
                self.watched.push(tube.clone());
                SessionReply::Watching(self.watched.len())
            }
            (_, error) => error,
        };
        RouteState::Done(reply)
    }

    pub(super) fn on_reference_dropped(&mut self, number: u64) {
        if let Some(index) = self.slot_index(number)
            && let RouteState::DroppingReference(reply) = &mut self.slots[index].state
        {
            let reply = std::mem::replace(reply, SessionReply::InternalError);
            self.slots[index].state = RouteState::Done(reply);
        }
    }

    /// Updates the set of jobs that the client has reserved.
    pub(super) fn track_reservations(&mut self, index: usize, reply: &SessionReply) {
        if matches!(reply, SessionReply::Reserved { .. } | SessionReply::Touched) {
            // Discard any pending query of the client's reservations, because its result may not
            // reflect this reserve or touch.
            self.reservations_poll = None;
        }
        if let SessionReply::Resumed(resumed) = reply {
            self.reserved_jobs.extend(&resumed.jobs);
        }
        let SessionRequest::Beanstalk(command) = &self.slots[index].request else {
            return;
        };
        match (command, reply) {
            (command, SessionReply::Reserved { job, .. }) => {
                self.reserved_jobs.insert(*job);
                if matches!(command, Request::ReserveJob(_)) {
                    self.actions.push(RouterAction::RecordStats(RequestStats {
                        marks_worker: true,
                        ..RequestStats::default()
                    }));
                }
            }
            // A `touch` may have taken over an orphaned reservation (ADR 0021).
            (Request::Touch(job), SessionReply::Touched) => {
                self.reserved_jobs.insert(*job);
            }
            // These commands are refused only if the client does not hold the job.
            (
                Request::Delete(job)
                | Request::Release { job, .. }
                | Request::Bury { job, .. }
                | Request::Touch(job),
                SessionReply::Deleted
                | SessionReply::Released
                | SessionReply::Buried
                | SessionReply::NotFound
                | SessionReply::Invalid(ProtocolError::UnknownCommand),
            ) => {
                self.reserved_jobs.remove(job);
            }
            _ => {}
        }
    }

    /// Handles a group's report that the client has no reservations there.
    pub(super) fn clear_reservations(&mut self, group: GroupId) {
        self.reserved_jobs.retain(|job| job.group() != group);
    }

    /// Handles the end of a group session. If it was in another group, its requests are retried
    /// unless the client had a reservation there or the outcome of a write is unknown. In those
    /// cases, and for the home group, the connection closes.
    pub(super) fn on_session_end(&mut self, group: GroupId, end: GroupSessionEnd, now: Instant) {
        let Some(outstanding) = self.sessions.remove(&group) else {
            return;
        };
        if self.quit_deadline.is_some() {
            if self.sessions.is_empty() {
                self.close(CloseReason::Quit);
            }
            return;
        }
        let reason = match end {
            GroupSessionEnd::Closed(reason) => reason,
            GroupSessionEnd::Lost | GroupSessionEnd::Unreachable => CloseReason::OutcomeUnknown,
        };
        if group == self.home {
            match reason {
                CloseReason::Drained => self.closing = Some(reason),
                reason => self.close(reason),
            }
            return;
        }
        let nothing_executed = matches!(
            end,
            GroupSessionEnd::Unreachable | GroupSessionEnd::Closed(CloseReason::Drained)
        );
        let has_reservations = self.reserved_jobs.iter().any(|job| job.group() == group);
        let has_unknown_outcome = |expected: &ExpectedReply| match expected {
            ExpectedReply::Reply(number) => {
                let slot = self
                    .slot_index(*number)
                    .and_then(|index| self.slots.get(index));
                slot.is_some_and(|slot| !slot.request.properties().is_retryable)
            }
            _ => false,
        };
        if has_reservations
            || end == GroupSessionEnd::Closed(CloseReason::OutcomeUnknown)
            || (!nothing_executed && outstanding.iter().any(has_unknown_outcome))
        {
            self.close(reason);
            return;
        }
        let retry_at = now + RECONNECT_DELAY;
        for expected in outstanding {
            match expected {
                ExpectedReply::Reply(number) | ExpectedReply::AddReference(number) => {
                    self.in_flight = self.in_flight.saturating_sub(1);
                    if let Some(index) = self.slot_index(number) {
                        self.slots[index].state = RouteState::Queued(Some(retry_at));
                    }
                }
                ExpectedReply::Part(number) => {
                    if let Some(index) = self.slot_index(number)
                        && let RouteState::Gathering(gathering) = &mut self.slots[index].state
                    {
                        gathering.mark_missing(group);
                        self.try_finish_gather(index, now);
                    }
                }
                ExpectedReply::Reserve => {
                    self.on_reserve_result(group, SessionReply::InternalError, now)
                }
                // The session's tube references ended with it.
                ExpectedReply::DropReference(number) => self.on_reference_dropped(number),
                ExpectedReply::FenceCheck(_) | ExpectedReply::Discard => {}
            }
        }
        self.retry_unconfirmed(group, retry_at);
        self.on_polled_session_lost(group, now);
        if self.keeps_tube_in(group) {
            // Until then, an empty tube that only this client uses does not exist.
            let delay = match end {
                GroupSessionEnd::Unreachable => REFERENCE_TIMEOUT,
                _ => RECONNECT_DELAY,
            };
            self.reopen_at.insert(group, now + delay);
        }
    }

    /// Handles expired timers.
    pub(super) fn on_timer(&mut self, now: Instant) {
        if self.quit_deadline.is_some_and(|deadline| deadline <= now) {
            self.close(CloseReason::Quit);
        }
        match self.slots.front().map(|slot| &slot.state) {
            Some(RouteState::Gathering(_)) => self.try_finish_gather(0, now),
            Some(RouteState::Reserving(_)) => self.advance_reserve(now),
            _ => {}
        }
    }

    /// Completes a combined reply if all parts have arrived or its deadline has passed.
    pub(super) fn try_finish_gather(&mut self, index: usize, now: Instant) {
        let home = self.home;
        if let RouteState::Gathering(gathering) = &mut self.slots[index].state
            && let Some(reply) = gathering.combine(home, now)
        {
            self.slots[index].state = RouteState::Done(reply);
        }
    }
}
