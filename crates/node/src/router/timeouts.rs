//! Decides when a request fails because of its group (design 17.5).
//!
//! Waiting for a job is not waiting for a group. For example, a `reserve-with-timeout 60` that
//! loses its session after 58 s does not fail unless the group is still unavailable after 63 s.

use std::time::{Duration, Instant};

use trellis_types::GroupId;
use trellis_wire::beanstalk::Request;

use super::{GroupRequest, RouteState, Router, RouterAction, Slot};
use crate::SessionReply;

/// The delay before a command is retried because the routing table is changing or out of date.
const RETRY_DELAY: Duration = Duration::from_millis(20);

impl Slot {
    /// Returns when the reply is due: at the deadline of a reserve, or else when the request has
    /// started. A reserve without a timeout is never due.
    pub(super) fn due_at(&self) -> Option<Instant> {
        let request = self.request.properties();
        if !request.is_reserve {
            return self.started_at;
        }
        Some(self.started_at? + Duration::from_secs(request.timeout?.0.into()))
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.due_at().is_some_and(|due_at| due_at <= now)
    }

    /// Returns the reply to a command that no group accepted in time (design 9).
    pub(super) fn timeout_reply(&self) -> SessionReply {
        match self.request.as_beanstalk() {
            Some(Request::Put { .. }) => SessionReply::Draining,
            _ => SessionReply::InternalError,
        }
    }
}

impl Router {
    /// Returns when `slot` will have waited for `group` for the group timeout, if that group is
    /// unavailable. The time before the request does not count, because the router may not have
    /// tried the group then.
    pub(super) fn give_up_at(&self, slot: &Slot, group: GroupId) -> Option<Instant> {
        let since = *self.unavailable_since.get(&group)?;
        Some(since.max(slot.started_at?) + self.group_timeout)
    }

    /// Whether `slot` must fail because `group` has been unavailable for too long.
    pub(super) fn has_timed_out(&self, slot: &Slot, group: GroupId, now: Instant) -> bool {
        slot.is_due(now) && self.give_up_at(slot, group).is_some_and(|at| at <= now)
    }

    /// Returns the next state of a request that a working group could not execute. It fails only if
    /// that goes on for the group timeout.
    pub(super) fn retry_or_fail(&self, slot: &Slot, now: Instant) -> RouteState {
        let fails_at = slot.due_at().map(|due_at| due_at + self.group_timeout);
        if fails_at.is_some_and(|at| at <= now) {
            RouteState::Done(slot.timeout_reply())
        } else {
            RouteState::Queued(Some(now + RETRY_DELAY))
        }
    }

    /// Returns the next state of the first request, a reserve that is past its deadline in `group`.
    /// From now on, it waits for the group instead of a job.
    pub(super) fn on_overdue_reserve(&mut self, group: GroupId, now: Instant) -> RouteState {
        let slot = &self.slots[0];
        // The timeout of a repeated reserve was rounded up to whole seconds.
        if slot.sent_at != slot.started_at && !self.unavailable_since.contains_key(&group) {
            self.actions
                .push(RouterAction::Control(group, GroupRequest::EndWait));
        }
        self.unavailable_since.entry(group).or_insert(now);
        // The home session has the same timeouts as that of an unsharded cluster.
        if group != self.home && self.has_timed_out(slot, group, now) {
            RouteState::Done(SessionReply::InternalError)
        } else {
            RouteState::Sent(group)
        }
    }
}
