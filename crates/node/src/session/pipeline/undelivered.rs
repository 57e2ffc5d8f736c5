//! Handles reservations that a session's client has not received (ADR 0008).
//!
//! A reply that delivers a job is withheld while the node's delivery lease does not cover it, and a
//! job that a blocked reserve gets after its client hung up is not reported at all. If the leader
//! revokes a withheld reservation, the reserve is submitted again, or the session is closed if it
//! has started other requests. When the session ends, the state machine releases the unreported
//! jobs without counting a delivery.

use std::time::Instant;

use trellis_queue::{Command, UndeliveredJobs};
use trellis_types::{JobId, Seconds, SessionId, TubeName};
use trellis_wire::beanstalk::Request;

use super::{KickProgress, RequestState, SessionState};
use crate::{
    SessionReply, SessionRequest,
    session::{DeliveryLease, Outbound, delivery_lease::DeliveryState},
};

/// What a session must do after one of its reservations was revoked or taken over.
pub(crate) enum RevokeOutcome {
    /// No withheld reply contains the job.
    Unaffected,
    /// The reserve is queued again, and the next [`SessionState::drive`] submits it.
    Requeued,
    /// Other requests of the session were started, so the reserve cannot be repeated in order. The
    /// session must be closed.
    MustClose,
}

impl SessionState {
    /// Withholds the reply at `index` until the node's delivery lease covers `lease`.
    pub(crate) fn withhold(&mut self, index: usize, lease: DeliveryLease) {
        let state = &mut self.slots[index].state;
        if let RequestState::Done(reply) = std::mem::replace(state, RequestState::Reading) {
            *state = RequestState::AwaitingLease(reply, lease);
        }
    }

    /// Releases the withheld replies that the delivery lease now covers. Returns whether any remain
    /// withheld.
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

    /// Returns the queue of the leased messages in a withheld reply, if there is one. A session has
    /// one pull at a time.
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

    /// Replies `TIMED_OUT` to a blocked reserve that got `job` after its client hung up. Such a
    /// client has usually gone, so the job is released as undelivered when the session ends.
    pub(crate) fn on_job_after_hang_up(&mut self, index: usize, job: JobId) {
        self.undelivered_jobs.push(job);
        self.complete(index, SessionReply::TimedOut);
    }

    /// Returns the reservations that the client will not have received if the session ends now.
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

    /// Handles the loss of the reservation of `job`. If its reply is still withheld, the reserve is
    /// requeued where possible, with the remainder of its timeout.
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
        if index > 0 || self.has_started_after(index) {
            return RevokeOutcome::MustClose;
        }
        self.repeat_reserve(index, now, outbound);
        RevokeOutcome::Requeued
    }

    /// Returns whether a request after the one at `index` has started. A large kick is queued
    /// between its chunks, and counts once it has moved a job.
    pub(super) fn has_started_after(&self, index: usize) -> bool {
        let next = index + 1;
        let first_queued = self.slots.len() - self.queued;
        let next_slot = self.slots.get(next);
        next < first_queued || next_slot.is_some_and(|slot| slot.kick_progress.kicked > 0)
    }

    /// Requeues the reserve or pull at `index` with the remainder of its timeout.
    pub(super) fn repeat_reserve(&mut self, index: usize, now: Instant, outbound: &mut Outbound) {
        self.requeue_from(index, outbound);
        // What a later request has found so far would be older than the repeated reserve. For
        // example, the reserve can get the job for which a claim has found another holder.
        for later in self.slots.iter_mut().skip(index + 1) {
            later.holder = None;
            later.kick_progress = KickProgress::default();
            later.waiting_since = None;
        }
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
    }
}

/// Returns the jobs or messages that a reply delivers.
fn delivered_jobs(reply: &SessionReply) -> Vec<JobId> {
    let properties = reply.properties();
    let pulled = properties
        .pulled
        .iter()
        .map(|delivered| delivered.message.job);
    pulled.chain(properties.reserved).collect()
}
