//! A reserve that spans several groups.
//!
//! Blocking in all of them could reserve several jobs at once, so the router proceeds in three
//! phases:
//!
//! 1. *Polling*: it asks each group for its best ready job, without reserving it.
//! 2. *Reserving*: it sends `reserve-with-timeout 0` to the group whose job is most urgent, or
//!    oldest among equals. If another client was faster, it polls again.
//! 3. *Waiting*: if no group has a job, it leaves a long poll in each, which returns when a job may
//!    be ready.
//!
//! Only one group executes the reserve at a time, so it yields at most one job. A group that does
//! not answer a poll delays the others by at most [`POLL_TIMEOUT`]. It may have a job, though, so a
//! reserve that times out without its response gets `INTERNAL_ERROR` instead of `TIMED_OUT`. See
//! design 17.4 and 17.5.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use trellis_types::{GroupId, Seconds};
use trellis_wire::beanstalk::Request;

use super::{
    ExpectedReply, GroupRequest, JobAvailability, RETRY_DELAY, RouteState, Router,
    pending::{MultiGroupReserve, POLL_TIMEOUT, ReservePhase},
};
use crate::{SessionReply, SessionRequest};

/// How often a waiting reserve polls all groups again, in case a notification was lost.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

impl Router {
    /// Starts the request at `index`, which must be the first, as a reserve across several groups.
    pub(super) fn start_reserve(&mut self, index: usize, now: Instant) {
        let slot = &mut self.slots[index];
        let started_at = *slot.started_at.get_or_insert(now);
        let deadline = match &slot.request {
            SessionRequest::Beanstalk(Request::ReserveWithTimeout(timeout)) => {
                Some(started_at + Duration::from_secs(timeout.0.into()))
            }
            _ => None,
        };
        slot.state = RouteState::Reserving(MultiGroupReserve {
            poll_number: 0,
            deadline,
            results: BTreeMap::new(),
            unresponsive_since: self
                .unresponsive
                .keys()
                .map(|group| (*group, now))
                .collect(),
            skipped: BTreeSet::new(),
            polled_at: now,
            next_poll: now,
            phase: ReservePhase::Polling,
        });
        self.poll_all(now);
    }

    /// Polls all groups concurrently, except those that are down. Unresponsive groups are polled at
    /// most once per [`POLL_TIMEOUT`].
    fn poll_all(&mut self, now: Instant) {
        self.last_poll_number += 1;
        let number = self.last_poll_number;
        let groups = self.reserve_groups();
        let down = &groups & &self.down_groups;
        let Some(reserve) = self.reserve_mut() else {
            return;
        };
        reserve.poll_number = number;
        reserve.polled_at = now;
        reserve.phase = ReservePhase::Polling;
        reserve.results = groups.iter().map(|group| (*group, None)).collect();
        for group in &down {
            reserve.unresponsive_since.entry(*group).or_insert(now);
        }
        reserve.skipped.clone_from(&down);
        // No result would arrive to advance the reserve.
        if down == groups {
            self.advance_reserve(now);
        }
        for group in &groups - &down {
            match self.unresponsive.get_mut(&group) {
                Some(sent_at) if now - *sent_at < POLL_TIMEOUT => continue,
                Some(sent_at) => *sent_at = now,
                None => {}
            }
            self.poll_group(group, number, false);
        }
    }

    fn poll_group(&mut self, group: GroupId, number: u64, long_poll: bool) {
        let tubes = self.watched_in(group);
        self.send_control(
            group,
            GroupRequest::Poll {
                number,
                tubes,
                long_poll,
            },
        );
    }

    fn reserve_mut(&mut self) -> Option<&mut MultiGroupReserve> {
        match &mut self.slots.front_mut()?.state {
            RouteState::Reserving(reserve) => Some(reserve),
            _ => None,
        }
    }

    /// Ends the reserve without a job, unless a group is already executing it.
    pub(super) fn cancel_reserve(&mut self) {
        if self
            .reserve_mut()
            .is_some_and(|reserve| reserve.phase != ReservePhase::Reserving)
        {
            self.finish_reserve(SessionReply::TimedOut);
        }
    }

    /// Polls again after the routing table has changed.
    pub(super) fn restart_poll(&mut self, now: Instant) {
        if self
            .reserve_mut()
            .is_some_and(|reserve| reserve.phase != ReservePhase::Reserving)
        {
            self.poll_all(now);
        }
    }

    /// Handles the loss of a group session that was being polled.
    pub(super) fn on_polled_session_lost(&mut self, group: GroupId, now: Instant) {
        if let Some(reserve) = self.reserve_mut()
            && let Some(result) = reserve.results.get_mut(&group)
        {
            // The group can no longer be assumed to be empty. The next poll will show its state.
            *result = None;
            reserve.unresponsive_since.entry(group).or_insert(now);
            reserve.next_poll = reserve.next_poll.min(now + POLL_TIMEOUT);
            self.advance_reserve(now);
        }
    }

    /// Handles a group's response to a poll.
    pub(super) fn on_poll_result(
        &mut self,
        group: GroupId,
        number: u64,
        availability: Option<JobAvailability>,
        now: Instant,
    ) {
        let has_recovered = availability.is_some() && self.unresponsive.remove(&group).is_some();
        let Some(reserve) = self.reserve_mut() else {
            return;
        };
        if reserve.poll_number != number {
            if has_recovered && reserve.phase == ReservePhase::Polling {
                self.poll_all(now);
            }
            return;
        }
        let Some(availability) = availability else {
            reserve.unresponsive_since.entry(group).or_insert(now);
            self.unresponsive.entry(group).or_insert(now);
            self.advance_reserve(now);
            return;
        };
        let phase = reserve.phase;
        reserve.results.insert(group, Some(availability));
        reserve.unresponsive_since.remove(&group);
        if !availability.has_reservations {
            self.clear_reservations(group);
        }
        match phase {
            ReservePhase::Polling => self.advance_reserve(now),
            ReservePhase::Waiting if availability.ready.is_some() => self.reserve_from(group, now),
            // A ready job in another group takes precedence over `DEADLINE_SOON`.
            ReservePhase::Waiting => self.poll_all(now),
            ReservePhase::Reserving => {}
        }
    }

    /// Decides the next step of the reserve, if enough groups have responded.
    pub(super) fn advance_reserve(&mut self, now: Instant) {
        let (group_timeout, has_hung_up, version) =
            (self.group_timeout, self.has_hung_up, self.table.version);
        let Some(reserve) = self.reserve_mut() else {
            return;
        };
        let is_expired = has_hung_up || reserve.deadline.is_some_and(|deadline| deadline <= now);
        match reserve.phase {
            ReservePhase::Reserving => return,
            ReservePhase::Waiting => {
                if is_expired || reserve.next_poll <= now {
                    self.poll_all(now);
                }
                return;
            }
            ReservePhase::Polling => {}
        }
        let missing: Vec<_> = reserve.missing().collect();
        if reserve.polled_at + POLL_TIMEOUT <= now {
            for group in &missing {
                reserve
                    .unresponsive_since
                    .entry(*group)
                    .or_insert(reserve.polled_at);
            }
            for group in &missing {
                self.unresponsive.entry(*group).or_insert(now);
            }
        } else if missing
            .iter()
            .any(|group| !reserve.unresponsive_since.contains_key(group))
        {
            return;
        }
        let down = self.down_groups.clone();
        let Some(reserve) = self.reserve_mut() else {
            return;
        };
        let is_down = |group| down.contains(group) || reserve.skipped.contains(group);
        let are_all_down = missing.iter().all(is_down);
        let responses = || {
            reserve
                .results
                .iter()
                .filter_map(|(group, result)| Some((*group, (*result)?)))
        };
        let ready =
            responses().filter_map(|(group, availability)| Some((availability.ready?, group)));
        let best = ready.min_by_key(|((priority, age), _)| (*priority, Reverse(*age)));
        if let Some((_, group)) = best {
            self.reserve_from(group, now);
        } else if responses().any(|(_, availability)| availability.deadline_soon) {
            self.finish_reserve(SessionReply::DeadlineSoon);
        } else if !is_expired {
            self.wait(now);
        } else if responses().any(|(_, availability)| availability.version > version) {
            // A tube may have moved from a group that reported no job to one that was not polled.
            if reserve
                .deadline
                .is_some_and(|deadline| deadline + group_timeout <= now)
            {
                self.finish_reserve(SessionReply::InternalError);
            } else if let Some(slot) = self.slots.front_mut() {
                slot.state = RouteState::Queued(Some(now + RETRY_DELAY));
            }
        } else if missing.is_empty() {
            self.finish_reserve(SessionReply::TimedOut);
        } else if are_all_down
            || reserve
                .give_up_at(group_timeout)
                .is_some_and(|at| at <= now)
        {
            // An unreachable group may have a job, so `TIMED_OUT` could be wrong.
            self.finish_reserve(SessionReply::InternalError);
        }
    }

    /// Sends a long poll to every group involved, because no job is ready.
    fn wait(&mut self, now: Instant) {
        self.last_poll_number += 1;
        let number = self.last_poll_number;
        let groups = self.reserve_groups();
        let Some(reserve) = self.reserve_mut() else {
            return;
        };
        if groups.len() < 2 {
            // Only one group is still involved, for example because the reservations in the others
            // have ended. The reserve can block in that group's wait queue.
            if let Some(slot) = self.slots.front_mut() {
                slot.state = RouteState::Queued(None);
            }
            return;
        }
        reserve.poll_number = number;
        reserve.polled_at = now;
        reserve.next_poll = now
            + if reserve.unresponsive_since.is_empty() {
                POLL_INTERVAL
            } else {
                POLL_TIMEOUT
            };
        reserve.phase = ReservePhase::Waiting;
        for group in groups {
            self.poll_group(group, number, true);
        }
    }

    /// Cancels any long polls and tries to reserve a job in `group`, without blocking.
    fn reserve_from(&mut self, group: GroupId, now: Instant) {
        let Some(reserve) = self.reserve_mut() else {
            return;
        };
        let waited =
            std::mem::replace(&mut reserve.phase, ReservePhase::Reserving) == ReservePhase::Waiting;
        if waited {
            let groups: Vec<_> = reserve.results.keys().copied().collect();
            for group in groups {
                self.send_control(group, GroupRequest::CancelPoll);
            }
        }
        let request = SessionRequest::Beanstalk(Request::ReserveWithTimeout(Seconds(0)));
        let request = self.with_tubes(&request, self.watched_in(group));
        self.send(
            group,
            self.numbered(0, group, request),
            ExpectedReply::Reserve,
        );
        self.slots[0].sent_at = Some(now);
    }

    /// Handles the result of an attempt to reserve a job in one group.
    pub(super) fn on_reserve_result(&mut self, group: GroupId, reply: SessionReply, now: Instant) {
        if self.reserve_mut().is_none() {
            return;
        }
        match reply {
            SessionReply::Reserved { .. } => self.complete(0, group, reply, now),
            // The group has rejected the reserve, for example for lack of a permission. A retry
            // would fail too, so pass the error to the client.
            SessionReply::Invalid(_) => self.finish_reserve(reply),
            // Usually another client has reserved the job first.
            _ => self.poll_all(now),
        }
    }

    fn finish_reserve(&mut self, reply: SessionReply) {
        self.track_reservations(0, &reply);
        if let Some(slot) = self.slots.front_mut() {
            slot.state = RouteState::Done(reply);
        }
    }
}
