//! Handles a session's reserves, and its close, while its node drains.

use std::time::Instant;

use super::{RequestState, SessionState, Slot};
use crate::{CloseReason, SessionReply, SessionRequest, session::SessionKind};

fn is_reserve(request: &SessionRequest) -> bool {
    request.properties().is_reserve
        || matches!(request, SessionRequest::Command(command) if command.properties().takes_jobs)
}

impl SessionState {
    /// Returns whether any unanswered request is a reserve, or a pull without a message lease.
    pub(crate) fn is_reserving(&self) -> bool {
        self.slots.iter().any(|slot| is_reserve(&slot.request))
    }

    /// Returns whether the session may have received a job since `since`, or may still receive one.
    pub(crate) fn may_get_a_job(&self, since: Instant) -> bool {
        let may_reserve =
            |request: &SessionRequest| is_reserve(request) || request.properties().may_take_over;
        let is_only_refused = self.slots.len() == 1 && self.refused_reserve().is_some();
        self.quiet_since.is_some_and(|at| at >= since)
            || (!is_only_refused && self.slots.iter().any(|slot| may_reserve(&slot.request)))
    }

    /// Returns the first request if it is a reserve that ended without a job during a drain. Its
    /// reply is withheld.
    pub(crate) fn refused_reserve(&self) -> Option<&SessionRequest> {
        if self.quiet_since.is_none() || self.has_hung_up || self.closing {
            return None;
        }
        let slot = self.slots.front()?;
        let is_empty = match &slot.state {
            RequestState::Done(SessionReply::TimedOut) => true,
            RequestState::Done(SessionReply::Pulled(pulled)) => pulled.is_empty(),
            _ => false,
        };
        Some(&slot.request).filter(|request| is_empty && is_reserve(request))
    }

    /// Returns the reason to report if the session is closed now for `reason`.
    ///
    /// After `Drained`, the router of another group repeats the unanswered requests, or refuses a
    /// put with `DRAINING`. That is wrong for a write that may have been executed.
    pub(crate) fn close_reason(&self, reason: CloseReason) -> CloseReason {
        let may_have_written = |slot: &Slot| {
            let is_write =
                slot.request.as_beanstalk().is_some() && !slot.request.properties().is_retryable;
            is_write && !matches!(slot.state, RequestState::Queued)
        };
        let invites_retry = reason == CloseReason::Drained && self.kind == SessionKind::Remote;
        if invites_retry && self.slots.iter().any(may_have_written) {
            CloseReason::OutcomeUnknown
        } else {
            reason
        }
    }

    /// Sends the reply to [`Self::refused_reserve`].
    pub(crate) fn reply_to_refused_reserve(&mut self, reply: SessionReply) {
        if self.slots.pop_front().is_some() {
            self.first_slot_number += 1;
            self.ready_replies.push(reply);
        }
    }
}
