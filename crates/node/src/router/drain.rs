//! Applies the [rules of a drain](crate::drain_policy) to a router, and closes a router that a
//! slow node has dismissed.

use std::time::{Duration, Instant};

use trellis_types::{ConnectionId, JobId};

use super::{RouteState, Router};
use crate::{
    CloseReason, SessionReply, SessionRequest,
    drain_policy::{ClientDrain, ConnectionActivity, DrainAction},
};

/// The minimum time between two polls of a client's reservations. It is shorter than the interval
/// of the heartbeats to a proxy, so that each heartbeat reports a fresh result.
const POLL_INTERVAL: Duration = Duration::from_millis(700);

impl Router {
    /// Takes the next step of a drain. The first call ends a blocked reserve.
    pub(crate) fn advance_drain(
        &mut self,
        drain: ClientDrain,
        id: ConnectionId,
        has_jobs_at_home: bool,
        now: Instant,
    ) {
        if self.quiet_since.is_none() {
            self.reroute_reserve();
        }
        self.poll_reservations(now);
        let activity = ConnectionActivity {
            id,
            quiet_since: *self.quiet_since.get_or_insert(now),
            refused_reserve: self.refused_reserve(),
            unanswered: self.slots.len(),
            has_jobs: has_jobs_at_home || self.has_remote_jobs(),
        };
        match drain.next_action(&activity, now) {
            DrainAction::Wait => {}
            DrainAction::Reply(reply) => {
                self.slots[0].state = RouteState::Done(reply);
                self.emit_first(now);
            }
            DrainAction::Close => self.close(CloseReason::Drained),
        }
    }

    /// Lets the client reserve again after a drain was canceled, and returns whether it may. It may
    /// not while it has a pending reserve, to which the rules of the drain still apply.
    pub(crate) fn try_resume(&mut self) -> bool {
        let mut requests = self.slots.iter().map(|slot| &slot.request);
        if !requests.any(|request| request.properties().is_reserve) {
            self.quiet_since = None;
        }
        self.quiet_since.is_none()
    }

    /// Closes the connection of a client without a job in the home group, if that loses no job and
    /// no reply. Call this before [`Self::drive`].
    ///
    /// Returns true if the client only waits for a job in the home group. The caller can close that
    /// session without a round trip through the slow node's log.
    pub(crate) fn dismiss(&mut self, now: Instant) -> bool {
        self.flush(now);
        if self.has_remote_jobs() {
            self.poll_reservations(now);
            return false;
        }
        let is_only_request = self.slots.len() == 1;
        if let Some(slot) = self.slots.front() {
            if !is_only_request || !slot.request.properties().may_block() {
                return false;
            }
            match &slot.state {
                RouteState::Sent(group) if *group == self.home => return true,
                // A job may be on its way. Otherwise the reserve is queued again.
                RouteState::Sent(_) => {
                    self.reroute_reserve();
                    return false;
                }
                RouteState::Queued(_) => {}
                RouteState::Reserving(reserve) if !reserve.is_reserving() => {}
                _ => return false,
            }
        }
        self.close(CloseReason::Drained);
        false
    }

    /// Polls the groups in which an idle or waiting client has jobs, to learn whether those
    /// reservations have expired. A reserve that spans several groups polls them itself.
    pub(crate) fn poll_reservations(&mut self, now: Instant) {
        let is_idle = self.slots.len() == usize::from(self.refused_reserve().is_some());
        let waits_in_one_group = self.slots.len() == 1
            && matches!(self.slots[0].state, RouteState::Sent(_))
            && self.slots[0].request.properties().is_reserve;
        if !(is_idle || waits_in_one_group)
            || self
                .reservations_poll
                .is_some_and(|(_, at)| now < at + POLL_INTERVAL)
        {
            return;
        }
        self.reservations_poll = Some((self.last_poll_number, now));
        let jobs = self.first_reserved_job_per_group();
        let groups: Vec<_> = jobs.map(JobId::group).collect();
        for group in groups {
            if self.sessions.contains_key(&group) {
                self.poll(group, Vec::new(), false);
            }
        }
    }

    pub(super) fn record_activity(&mut self, now: Instant) {
        if let Some(quiet_since) = &mut self.quiet_since {
            *quiet_since = now;
        }
    }

    /// Returns the first request if it is a reserve that got no job because the node is draining.
    /// Its reply is withheld.
    pub(super) fn refused_reserve(&self) -> Option<&SessionRequest> {
        let slot = self.slots.front()?;
        let is_refused = self.quiet_since.is_some()
            && !self.has_hung_up
            && matches!(slot.state, RouteState::Done(SessionReply::TimedOut))
            && slot.request.properties().is_reserve;
        is_refused.then_some(&slot.request)
    }
}
