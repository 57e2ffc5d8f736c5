//! What becomes of jobs that a client was not, or not yet, told of.

use std::time::Instant;

use trellis_queue::{Command, UndeliveredJobs};
use trellis_types::{JobId, Seconds, SessionId, TubeName};
use trellis_wire::beanstalk::Request;

use super::{RequestState, SessionState};
use crate::{
    SessionReply, SessionRequest,
    session::{
        Outbound,
        delivery_lease::{DeliveryLease, DeliveryState},
    },
};

/// What is to be done when the log has taken a job back.
pub(crate) enum RevokeOutcome {
    /// The client does not wait for it.
    Unaffected,
    /// The reserve is held again, and goes on with the next [`Connection::pump`].
    Requeued,
    /// More stands behind the reserve than can be put in order again: the session has to end.
    MustClose,
}

impl SessionState {
    /// The answer of this slot may not be told before there is such a lease.
    pub(crate) fn withhold(&mut self, index: usize, lease: DeliveryLease) {
        let state = &mut self.slots[index].state;
        if let RequestState::Done(reply) = std::mem::replace(state, RequestState::Reading) {
            *state = RequestState::AwaitingLease(reply, lease);
        }
    }

    /// Lets go of what may be told now; whether anything is left.
    pub(crate) fn release_withheld(&mut self, delivery: &DeliveryState) -> bool {
        let mut still_withheld = false;
        for slot in &mut self.slots {
            let RequestState::AwaitingLease(_, lease) = slot.state else {
                continue;
            };
            if !delivery.covers(lease) {
                still_withheld = true;
            } else if let RequestState::AwaitingLease(reply, _) =
                std::mem::replace(&mut slot.state, RequestState::Reading)
            {
                slot.state = RequestState::Done(reply);
            }
        }
        still_withheld
    }

    /// The queue of a lease that the client has not been told of yet. A session has one pull at a time.
    pub(crate) fn withheld_lease_queue(&self) -> Option<TubeName> {
        self.slots.iter().find_map(|slot| {
            let RequestState::AwaitingLease(SessionReply::Pulled(pulled), _) = &slot.state else {
                return None;
            };
            let mut messages = pulled.iter().map(|delivered| &delivered.message);
            let leased = messages.find(|delivered| delivered.holder == Some(SessionId::default()));
            leased.map(|message| message.queue.clone())
        })
    }

    /// The client has shut its sending side, and was given a job after that: nobody is told, for most
    /// often nobody is there.
    pub(crate) fn on_job_after_hang_up(&mut self, index: usize, job: JobId) {
        self.undelivered_jobs.push(job);
        self.complete(index, SessionReply::TimedOut);
    }

    /// What the client was not told of, if it leaves now.
    pub(crate) fn undelivered(&self, delivery: &DeliveryState) -> UndeliveredJobs {
        let withheld = self.slots.iter().flat_map(|slot| match &slot.state {
            RequestState::AwaitingLease(reply, _) => delivered_jobs(reply),
            _ => Vec::new(),
        });
        UndeliveredJobs {
            from_sequence: Some(delivery.next_sequence()),
            jobs: withheld
                .chain(self.undelivered_jobs.iter().copied())
                .collect(),
        }
    }

    /// A job that this client was not told of has gone to others, or will: what it asked for is asked
    /// again.
    pub(crate) fn on_reservation_revoked(
        &mut self,
        job: JobId,
        now: Instant,
        outbound: &mut Outbound,
    ) -> RevokeOutcome {
        self.reserved_jobs.remove(&job);
        let index = self.slots.iter().position(|slot| {
            matches!(&slot.state, RequestState::AwaitingLease(reply, _) if delivered_jobs(reply).contains(&job))
        });
        let Some(index) = index else {
            return RevokeOutcome::Unaffected;
        };
        if index > 0 || self.slots.len() - self.queued > 1 {
            return RevokeOutcome::MustClose;
        }
        self.requeue_from(index, outbound);
        let slot = &mut self.slots[index];
        let waited = slot.waiting_since.take();
        let timeout = match &mut slot.request {
            SessionRequest::Beanstalk(Request::ReserveWithTimeout(timeout)) => Some(timeout),
            SessionRequest::Routed(routed) => match &mut routed.request {
                Request::ReserveWithTimeout(timeout) => Some(timeout),
                _ => None,
            },
            SessionRequest::Command(command) => match &mut **command {
                Command::Pull(pull) => pull.wait.as_mut(),
                _ => None,
            },
            _ => None,
        };
        if let (Some(remaining), Some(since)) = (timeout, waited) {
            let waited = now.saturating_duration_since(since).as_secs();
            *remaining = Seconds(
                remaining
                    .0
                    .saturating_sub(u32::try_from(waited).unwrap_or(u32::MAX)),
            );
        }
        RevokeOutcome::Requeued
    }
}

/// The jobs that an answer hands out.
fn delivered_jobs(reply: &SessionReply) -> Vec<JobId> {
    match reply {
        SessionReply::Reserved { job, .. } => vec![*job],
        SessionReply::Pulled(pulled) => pulled
            .iter()
            .map(|delivered| delivered.message.job)
            .collect(),
        _ => Vec::new(),
    }
}
