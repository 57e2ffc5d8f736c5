//! What becomes of jobs that a client was not, or not yet, told of.

use std::time::Instant;

use trellis_queue::{Command, Unseen};
use trellis_types::{JobId, Seconds, SessionId, TubeName};
use trellis_wire::beanstalk::Request;

use super::{Connection, State};
use crate::{
    Answer, Call,
    origin::{
        Outbound,
        delivery::{Delivery, DeliveryLease},
    },
};

/// What is to be done when the log has taken a job back.
pub(crate) enum TakenBack {
    /// The client does not wait for it.
    Nothing,
    /// The reserve is held again, and goes on with the next [`Connection::pump`].
    Again,
    /// More stands behind the reserve than can be put in order again: the session has to end.
    GiveUp,
}

impl Connection {
    /// The answer of this slot may not be told before there is such a lease.
    pub(crate) fn withhold(&mut self, place: usize, lease: DeliveryLease) {
        let state = &mut self.slots[place].state;
        if let State::Answered(answer) = std::mem::replace(state, State::Reading) {
            *state = State::Withheld(answer, lease);
        }
    }

    /// Lets go of what may be told now; whether anything is left.
    pub(crate) fn release(&mut self, delivery: &Delivery) -> bool {
        let mut left = false;
        for slot in &mut self.slots {
            let State::Withheld(_, lease) = slot.state else {
                continue;
            };
            if !delivery.covers(lease) {
                left = true;
            } else if let State::Withheld(answer, _) =
                std::mem::replace(&mut slot.state, State::Reading)
            {
                slot.state = State::Answered(answer);
            }
        }
        left
    }

    /// The queue of a lease that the client has not been told of yet. A session has one pull at a time.
    pub(crate) fn withheld_lease(&self) -> Option<TubeName> {
        self.slots.iter().find_map(|slot| {
            let State::Withheld(Answer::Pulled(pulled), _) = &slot.state else {
                return None;
            };
            let mut messages = pulled.iter().map(|it| &it.message);
            let leased = messages.find(|it| it.holder == Some(SessionId::default()));
            leased.map(|message| message.queue.clone())
        })
    }

    /// The client has shut its sending side, and was given a job after that: nobody is told, for most
    /// often nobody is there.
    pub(crate) fn given_in_vain(&mut self, place: usize, job: JobId) {
        self.unseen.push(job);
        self.answered(place, Answer::TimedOut);
    }

    /// What the client was not told of, if it leaves now.
    pub(crate) fn unseen(&self, delivery: &Delivery) -> Unseen {
        let withheld = self.slots.iter().flat_map(|slot| match &slot.state {
            State::Withheld(answer, _) => given(answer),
            _ => Vec::new(),
        });
        Unseen {
            from: Some(delivery.next()),
            jobs: withheld.chain(self.unseen.iter().copied()).collect(),
        }
    }

    /// A job that this client was not told of has gone to others, or will: what it asked for is asked
    /// again.
    pub(crate) fn taken_back(
        &mut self,
        job: JobId,
        now: Instant,
        outbound: &mut Outbound,
    ) -> TakenBack {
        self.reserved.remove(&job);
        let place = self.slots.iter().position(|slot| {
            matches!(&slot.state, State::Withheld(answer, _) if given(answer).contains(&job))
        });
        let Some(place) = place else {
            return TakenBack::Nothing;
        };
        if place > 0 || self.slots.len() - self.held > 1 {
            return TakenBack::GiveUp;
        }
        self.hold_again(place, outbound);
        let slot = &mut self.slots[place];
        let waited = slot.since.take();
        let wait = match &mut slot.call {
            Call::Request(Request::ReserveWithTimeout(wait)) => Some(wait),
            Call::Routed(routed) => match &mut routed.request {
                Request::ReserveWithTimeout(wait) => Some(wait),
                _ => None,
            },
            Call::Ask(command) => match &mut **command {
                Command::Pull(pull) => pull.wait.as_mut(),
                _ => None,
            },
            _ => None,
        };
        if let (Some(left), Some(since)) = (wait, waited) {
            let waited = now.saturating_duration_since(since).as_secs();
            *left = Seconds(
                left.0
                    .saturating_sub(u32::try_from(waited).unwrap_or(u32::MAX)),
            );
        }
        TakenBack::Again
    }
}

/// The jobs that an answer hands out.
fn given(answer: &Answer) -> Vec<JobId> {
    match answer {
        Answer::Reserved { job, .. } => vec![*job],
        Answer::Pulled(pulled) => pulled.iter().map(|one| one.message.job).collect(),
        _ => Vec::new(),
    }
}
