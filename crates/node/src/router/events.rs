//! Handles the events from a router's group sessions.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use trellis_types::GroupId;
use trellis_wire::beanstalk::{ProtocolError, Request};

use super::{
    ExpectedReply, GroupEvent, GroupSessionEnd, REFERENCE_TIMEOUT, RouteState, Router,
    RouterAction,
    pending::{Confirmation, ReservePhase},
    plan::reports_empty_tube,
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
                    let expected = expected.unwrap_or(ExpectedReply::Discard);
                    if self.shows_working_session(group, expected, &reply, now) {
                        self.unavailable_since.remove(&group);
                    }
                    self.on_reply(expected, group, reply, version, now);
                }
            }
            GroupEvent::PollResult(number, availability) => {
                let is_notification = self.pending_polls.get(&group) != Some(&number);
                if !is_notification {
                    self.pending_polls.remove(&group);
                }
                if let Some(availability) = availability {
                    self.unavailable_since.remove(&group);
                    let is_current = self.reservations_poll.is_some_and(|(old, _)| number > old);
                    if is_current && !availability.has_reservations {
                        self.clear_reservations(group);
                    }
                }
                self.on_confirmation(number, availability, now);
                self.on_poll_result(group, number, is_notification, availability, now);
            }
            GroupEvent::Ended(end) => self.on_session_end(group, end, now),
        }
    }

    /// Whether a reply shows that `group` is available. The tube references of a new session do not
    /// while a request is due. Otherwise sessions that keep breaking would delay it forever.
    fn shows_working_session(
        &self,
        group: GroupId,
        expected: ExpectedReply,
        reply: &SessionReply,
        now: Instant,
    ) -> bool {
        let owes_reply = self.slots.front().is_some_and(|slot| {
            matches!(slot.state, RouteState::Sent(to) if to == group) && slot.is_due(now)
        });
        let is_unrelated = owes_reply && matches!(expected, ExpectedReply::Discard);
        !is_unrelated && !matches!(reply, SessionReply::InternalError)
    }

    /// Converts a slot's number into its index, or returns `None` if the slot has left the
    /// pipeline.
    fn slot_index(&self, number: u64) -> Option<usize> {
        let index = usize::try_from(number.checked_sub(self.first_number)?).ok()?;
        (index < self.slots.len()).then_some(index)
    }

    fn on_reply(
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
            ExpectedReply::Reply(number) => match self.slot_index(number) {
                Some(index) => self.on_request_reply(index, group, reply, version, now),
                // The client has been told that its reserve failed. Only the end of the session
                // returns the job.
                None if matches!(reply, SessionReply::Reserved { .. }) => {
                    self.close(CloseReason::Fenced)
                }
                None => {}
            },
            ExpectedReply::AddReference(number) => {
                if let Some(index) = self.slot_index(number)
                    && matches!(self.slots[index].state, RouteState::Sent(_))
                {
                    self.slots[index].state = self.on_reference_added(index, number, reply);
                }
            }
            ExpectedReply::DropReference(number) => self.on_reference_dropped(number),
            ExpectedReply::Part(number) => {
                if let Some(index) = self.slot_index(number)
                    && let RouteState::Gathering(gathering) = &mut self.slots[index].state
                {
                    gathering.add_part(group, reply);
                }
            }
        }
    }

    /// Handles the reply of `group`, whose table has this version, to the request at `index`.
    fn on_request_reply(
        &mut self,
        index: usize,
        group: GroupId,
        reply: SessionReply,
        version: u64,
        now: Instant,
    ) {
        let slot = &self.slots[index];
        let is_empty = reports_empty_tube(&slot.request, &reply);
        // With a newer table, the group may report a tube as empty only because it has moved.
        let is_misrouted =
            matches!(reply, SessionReply::WrongGroup) || (is_empty && version > self.table.version);
        if matches!(slot.state, RouteState::Reserving(_)) {
            self.on_reserve_result(group, reply, version, now);
        } else if is_empty && slot.rerouted {
            self.slots[index].state = RouteState::Queued(None);
        } else if is_misrouted {
            self.slots[index].state = self.retry_or_fail(slot, now);
        } else {
            self.complete(index, group, reply, now);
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

    fn on_reference_dropped(&mut self, number: u64) {
        if let Some(index) = self.slot_index(number)
            && let RouteState::DroppingReference(reply) = &mut self.slots[index].state
        {
            let reply = std::mem::replace(reply, SessionReply::InternalError);
            self.slots[index].state = RouteState::Done(reply);
        }
    }

    /// Returns the final state of the request at `index`.
    pub(super) fn finish(&mut self, index: usize, reply: SessionReply) -> RouteState {
        self.track_reservations(index, &reply);
        RouteState::Done(reply)
    }

    /// Updates the set of jobs that the client has reserved.
    fn track_reservations(&mut self, index: usize, reply: &SessionReply) {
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
        // Most polls report this, and must not visit the jobs that the client holds elsewhere.
        if self.has_reservations_in(group) {
            self.reserved_jobs.retain(|job| job.group() != group);
        }
    }

    /// Handles the end of a group session. If it was in another group, its requests are retried
    /// unless the client had a reservation there or the outcome of a write is unknown. In those
    /// cases, and for the home group, the connection closes.
    fn on_session_end(&mut self, group: GroupId, end: GroupSessionEnd, now: Instant) {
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
        let has_reservations = self.has_reservations_in(group);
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
        self.unavailable_since.entry(group).or_insert(now);
        self.pending_polls.remove(&group);
        for expected in outstanding {
            // The session's tube references ended with it.
            if let ExpectedReply::DropReference(number) = expected {
                self.on_reference_dropped(number);
            }
        }
        for slot in &mut self.slots {
            match &mut slot.state {
                RouteState::Sent(to) | RouteState::Confirming(Confirmation { group: to, .. })
                    if *to == group =>
                {
                    slot.state = RouteState::Queued(Some(now + RECONNECT_DELAY));
                }
                RouteState::Reserving(reserve)
                    if reserve.phase == ReservePhase::Reserving(group) =>
                {
                    reserve.phase = ReservePhase::Polling;
                    reserve.set_result(group, None);
                }
                RouteState::Reserving(reserve) => reserve.set_result(group, None),
                RouteState::Gathering(gathering) => gathering.set_sent(group, false),
                _ => {}
            }
        }
        // Until then, an empty tube that only this client uses does not exist.
        let delay = match end {
            GroupSessionEnd::Unreachable if self.slots.is_empty() => REFERENCE_TIMEOUT,
            _ => RECONNECT_DELAY,
        };
        self.reopen_at.insert(group, now + delay);
    }
}
