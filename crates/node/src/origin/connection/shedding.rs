//! The reserves of a connection while its node drains.

use std::time::Instant;

use trellis_queue::Command;
use trellis_wire::beanstalk::Request;

use super::{Connection, State};
use crate::{Answer, Call};

/// Whether a command takes jobs for its session. A lease does not depend on the node that granted it.
pub(super) fn takes_jobs(command: &Command) -> bool {
    match command {
        Command::Reserve { .. } => true,
        Command::Pull(pull) => !pull.lease,
        _ => false,
    }
}

fn is_reserve(call: &Call) -> bool {
    match call {
        Call::Ask(command) => takes_jobs(command),
        _ => matches!(
            call.request(),
            Some(Request::Reserve | Request::ReserveWithTimeout(_))
        ),
    }
}

impl Connection {
    /// Whether any unanswered call takes jobs for the session.
    pub(crate) fn is_reserving(&self) -> bool {
        self.slots.iter().any(|slot| is_reserve(&slot.call))
    }

    /// Whether the session may have received a job since this time, or may still receive one.
    pub(crate) fn may_get_a_job(&self, since: Instant) -> bool {
        let asks = |call: &Call| {
            is_reserve(call)
                || matches!(
                    call.request(),
                    Some(Request::ReserveJob(_) | Request::Touch(_))
                )
        };
        let is_only_refused = self.slots.len() == 1 && self.refused_reserve().is_some();
        self.quiet_since.is_some_and(|at| at >= since)
            || (!is_only_refused && self.slots.iter().any(|slot| asks(&slot.call)))
    }

    /// The first call, if it is a reserve that has no job because the node drains. Its reply is withheld.
    pub(crate) fn refused_reserve(&self) -> Option<&Call> {
        if self.quiet_since.is_none() || self.half || self.left {
            return None;
        }
        let slot = self.slots.front()?;
        let is_empty = match &slot.state {
            State::Answered(Answer::TimedOut) => true,
            State::Answered(Answer::Pulled(pulled)) => pulled.is_empty(),
            _ => false,
        };
        Some(&slot.call).filter(|call| is_empty && is_reserve(call))
    }

    /// Sends the reply to [`Self::refused_reserve`].
    pub(crate) fn reply_to_refused_reserve(&mut self, answer: Answer) {
        if self.slots.pop_front().is_some() {
            self.first += 1;
            self.ready.push(answer);
        }
    }
}
