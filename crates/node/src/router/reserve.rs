//! A reserve that spans several groups.
//!
//! Blocking in all of them could reserve several jobs at once, so the router proceeds in three
//! phases:
//!
//! 1. *Polling*: it asks each group for its best ready job, without reserving it.
//! 2. *Reserving*: it sends `reserve-with-timeout 0` to the group whose job is most urgent, or
//!    oldest among equals. If that yields no job, the group counts as empty, whatever it reported.
//! 3. *Waiting*: if no group has a job, it leaves a long poll in each, which returns when a job may
//!    be ready.
//!
//! Only one group executes the reserve at a time, so it yields at most one job. A group that does
//! not answer a poll delays the others by at most [`POLL_TIMEOUT`]. It may have a job, though, so a
//! reserve that times out without its response gets `INTERNAL_ERROR` instead of `TIMED_OUT`. See
//! design 17.4 and 17.5.

use std::{
    cmp::Reverse,
    time::{Duration, Instant},
};

use trellis_types::{GroupId, Seconds};
use trellis_wire::beanstalk::Request;

use super::{
    ExpectedReply, GroupRequest, JobAvailability, POLL_TIMEOUT, RouteState, Router, RouterAction,
    pending::{MultiGroupReserve, ReservePhase},
};
use crate::{SessionReply, SessionRequest, drain_policy::refused_reserve_reply};

/// How often a waiting reserve polls all groups again, in case a notification was lost.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

impl Router {
    /// Returns the first state of a reserve across several groups.
    pub(super) fn start_reserve(&self) -> RouteState {
        let groups = self.reserve_groups().into_iter();
        RouteState::Reserving(MultiGroupReserve {
            phase: ReservePhase::Polling,
            results: groups.map(|group| (group, None)).collect(),
            outdated_poll: self.last_poll_number,
            expired_at: None,
            pause: None,
            refusal_due_at: None,
        })
    }

    /// Takes the next step of the first request, a reserve across several groups. Returns its next
    /// state, unless it goes on.
    pub(super) fn advance_reserve(
        &mut self,
        reserve: &mut MultiGroupReserve,
        now: Instant,
    ) -> Option<RouteState> {
        if reserve.expired_at.is_none() && (self.has_hung_up || self.slots[0].is_due(now)) {
            // `TIMED_OUT` needs the results of polls that were sent after the deadline.
            reserve.expired_at = Some(now);
            reserve.outdated_poll = self.last_poll_number;
            reserve.start_round();
        }
        let is_overdue = reserve
            .fails_at(self.group_timeout)
            .is_some_and(|at| at <= now);
        match reserve.phase {
            ReservePhase::Reserving(group) if group == self.home || !is_overdue => return None,
            _ if is_overdue => return Some(RouteState::Done(SessionReply::InternalError)),
            _ if self.slots[0].rerouted => {
                self.actions.extend(cancel_long_polls(reserve));
                return Some(RouteState::Queued(None));
            }
            ReservePhase::Waiting(until) if until <= now => reserve.start_round(),
            _ => {}
        }
        let expects_result = self.poll_missing_groups(reserve, now);
        if expects_result && !reserve.is_waiting() {
            return None;
        }
        let ready = reserve
            .responses()
            .filter_map(|(group, result)| Some((result.ready?, group)));
        let best = ready.min_by_key(|((priority, age), _)| (*priority, Reverse(*age)));
        if let Some((_, group)) = best {
            self.reserve_from(group, reserve, now);
            return None;
        }
        if reserve.is_waiting() {
            return None;
        }
        if let Some(reply) = self.reply_without_job(reserve, now) {
            return Some(RouteState::Done(reply));
        }
        if reserve.expired_at.is_some() || reserve.is_paused(now) {
            return None;
        }
        if self.reserve_groups().len() < 2 {
            // Only one group is still involved, for example because the reservations in the others
            // have ended. The reserve can block in that group's wait queue.
            return Some(RouteState::Queued(None));
        }
        self.wait(reserve, now);
        None
    }

    /// Polls the groups whose result is missing, and returns whether one is worth waiting for.
    ///
    /// A group is not polled while it owes a result. The new poll would cancel the earlier one, so
    /// a slow group would never respond.
    fn poll_missing_groups(&mut self, reserve: &MultiGroupReserve, now: Instant) -> bool {
        let mut expects_result = false;
        for group in reserve.missing() {
            if !self.may_contact(group) {
                continue;
            }
            if !self.pending_polls.contains_key(&group) {
                if reserve.is_paused(now) {
                    continue;
                }
                self.poll(group, self.watched_in(group), false);
            }
            let since = self.unavailable_since.entry(group).or_insert(now);
            expects_result |= now < *since + POLL_TIMEOUT;
        }
        expects_result
    }

    /// Returns the reply that ends the reserve although no group has a job, if it is due.
    fn reply_without_job(
        &self,
        reserve: &mut MultiGroupReserve,
        now: Instant,
    ) -> Option<SessionReply> {
        if reserve.responses().any(|(_, result)| result.deadline_soon) {
            return Some(SessionReply::DeadlineSoon);
        }
        if reserve.expired_at.is_none() {
            // A draining node waits for the client to finish a job, so the client must get on.
            let is_refused = reserve
                .responses()
                .any(|(_, result)| result.refuses_reserves);
            if !is_refused {
                return None;
            }
            let (reply, delay) = refused_reserve_reply(&self.slots[0].request)?;
            let due_at = self.slots[0].started_at? + delay;
            reserve.refusal_due_at = Some(due_at);
            return (due_at <= now).then_some(reply);
        }
        // In a newer table, a tube may have moved from an empty group to one that was not polled.
        if reserve
            .responses()
            .any(|(_, result)| result.version > self.table.version)
        {
            None
        } else if reserve.missing().next().is_none() {
            Some(SessionReply::TimedOut)
        } else {
            let are_all_down = reserve
                .missing()
                .all(|group| self.down_groups.contains(&group));
            are_all_down.then_some(SessionReply::InternalError)
        }
    }

    /// Sends a long poll to every group that has responded, because no job is ready.
    fn wait(&mut self, reserve: &mut MultiGroupReserve, now: Instant) {
        // No event tells the router that a group is no longer down.
        let interval = match reserve.missing().next() {
            Some(_) => POLL_TIMEOUT,
            None => POLL_INTERVAL,
        };
        reserve.phase = ReservePhase::Waiting(now + interval);
        for (group, _) in reserve.responses() {
            self.poll(group, self.watched_in(group), true);
        }
    }

    /// Tries to reserve a job in `group`, without blocking.
    fn reserve_from(&mut self, group: GroupId, reserve: &mut MultiGroupReserve, now: Instant) {
        if reserve.is_waiting() {
            self.actions.extend(cancel_long_polls(reserve));
            reserve.start_round();
        }
        reserve.phase = ReservePhase::Reserving(group);
        let request = SessionRequest::Beanstalk(Request::ReserveWithTimeout(Seconds(0)));
        let request = self.with_tubes(&request, self.watched_in(group));
        let expected = ExpectedReply::Reply(self.first_number);
        self.send(group, self.numbered(0, group, request), expected);
        self.unavailable_since.entry(group).or_insert(now);
        self.slots[0].sent_at = Some(now);
    }

    /// Handles the result of a poll, if the first request is a reserve that has sent it.
    /// `is_notification` is set for a long poll, whose result no quorum has confirmed.
    pub(super) fn on_poll_result(
        &mut self,
        group: GroupId,
        number: u64,
        is_notification: bool,
        availability: Option<JobAvailability>,
        now: Instant,
    ) {
        let is_replaced = self.pending_polls.contains_key(&group);
        let Some(RouteState::Reserving(reserve)) = self.first_state() else {
            return;
        };
        if is_replaced
            || number <= reserve.outdated_poll
            || (is_notification && !reserve.is_waiting())
        {
            return;
        }
        reserve.set_result(group, availability);
        let has_job = availability.is_some_and(|result| result.ready.is_some());
        if availability.is_none() || (reserve.is_waiting() && !has_job) {
            reserve.record_miss(now);
        }
        // A ready job in another group takes precedence over `DEADLINE_SOON`.
        if reserve.is_waiting() && !has_job {
            reserve.start_round();
        }
        if availability.is_some_and(|result| !result.has_reservations) {
            self.clear_reservations(group);
        }
    }

    /// Handles the reply to an attempt to reserve a job in `group`, whose table has this version.
    pub(super) fn on_reserve_result(
        &mut self,
        group: GroupId,
        reply: SessionReply,
        version: u64,
        now: Instant,
    ) {
        let Some(RouteState::Reserving(reserve)) = self.first_state() else {
            return;
        };
        let result = match reply {
            // After a rejection, for example for lack of a permission, a retry would fail too.
            SessionReply::Reserved { .. } | SessionReply::Invalid(_) => {
                return self.complete(0, group, reply, now);
            }
            SessionReply::TimedOut | SessionReply::DeadlineSoon => Some(JobAvailability {
                deadline_soon: matches!(reply, SessionReply::DeadlineSoon),
                version,
                ..JobAvailability::default()
            }),
            _ => None,
        };
        reserve.phase = ReservePhase::Polling;
        reserve.set_result(group, result);
        reserve.record_miss(now);
    }

    /// Routes the reserve that may be waiting again, because its route or its rules have changed.
    /// There is at most one, because no request starts behind it.
    pub(super) fn reroute_reserve(&mut self) {
        for slot in &mut self.slots {
            match slot.state {
                RouteState::Reserving(_) => slot.rerouted = true,
                RouteState::Sent(group)
                    if slot.request.properties().may_block() && !slot.rerouted =>
                {
                    slot.rerouted = true;
                    self.actions
                        .push(RouterAction::Control(group, GroupRequest::EndWait));
                }
                _ => {}
            }
        }
    }
}

fn cancel_long_polls(reserve: &MultiGroupReserve) -> Vec<RouterAction> {
    if !reserve.is_waiting() {
        return Vec::new();
    }
    let cancel = |(group, _)| RouterAction::Control(group, GroupRequest::CancelPoll);
    reserve.responses().map(cancel).collect()
}
