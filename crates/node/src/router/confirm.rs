//! Prevents a stale reservation from reaching the client.
//!
//! If this node stalls, a reply with a job from another group can sit in its buffers. The job's
//! time to run may pass meanwhile, and after a few seconds without contact, that group ends the
//! session. Another client may then have the job. If the reserve was sent more than
//! [`TRUSTED_AGE_MAX`] ago, the router therefore delivers the job only after the group confirms
//! that the session still has it. Otherwise the router repeats the reserve.

use std::time::{Duration, Instant};

use trellis_types::GroupId;

use super::{JobAvailability, RouteState, Router, pending::Confirmation};
use crate::SessionReply;

/// How long after the request a reservation in another group cannot have expired. This is the
/// shortest time to run, and must be shorter than the grace period in `link::server`.
const TRUSTED_AGE_MAX: Duration = Duration::from_secs(1);

/// The delay before a group that could not confirm a reservation is polled again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

impl Router {
    /// Completes the request at `index` with a reply from `group`. A job from another group is
    /// withheld until it is the request's turn, because it may become stale meanwhile.
    pub(super) fn complete(
        &mut self,
        index: usize,
        group: GroupId,
        reply: SessionReply,
        now: Instant,
    ) {
        if group != self.home
            && let SessionReply::Reserved { job, .. } = reply
        {
            // An earlier reservation of this job has ended, but the new one would confirm it.
            self.retry_withheld(|withheld| withheld.properties().reserved == Some(job), now);
            self.slots[index].state = RouteState::Confirming(Confirmation {
                group,
                reply,
                poll_number: None,
                next_poll: now,
            });
        } else {
            self.slots[index].state = self.finish(index, reply);
        }
    }

    /// Returns the next state of the first request, whose job is withheld.
    pub(super) fn advance_confirmation(
        &mut self,
        mut confirmation: Confirmation,
        now: Instant,
    ) -> RouteState {
        let sent_at = self.slots[0].sent_at;
        let is_fresh = sent_at.is_some_and(|sent_at| now - sent_at < TRUSTED_AGE_MAX);
        if is_fresh {
            return self.finish(0, confirmation.reply);
        }
        self.unavailable_since
            .entry(confirmation.group)
            .or_insert(now);
        if confirmation.poll_number.is_none() && confirmation.next_poll <= now {
            let job = confirmation.reply.properties().reserved;
            confirmation.poll_number = Some(self.poll_job(confirmation.group, job));
        }
        RouteState::Confirming(confirmation)
    }

    /// Handles a poll result, if the first request needs it to confirm its job.
    pub(super) fn on_confirmation(
        &mut self,
        number: u64,
        availability: Option<JobAvailability>,
        now: Instant,
    ) {
        let Some(RouteState::Confirming(confirmation)) = self.first_state() else {
            return;
        };
        if confirmation.poll_number != Some(number) {
            return;
        }
        match availability {
            None => {
                confirmation.poll_number = None;
                confirmation.next_poll = now + RETRY_DELAY;
            }
            // The jobs of later requests are lost too.
            Some(availability) if !availability.has_reservations => {
                self.retry_withheld(|_| true, now);
            }
            Some(availability) if availability.has_lost_job => {
                self.slots[0].state = self.retry_or_fail(&self.slots[0], now);
            }
            Some(_) => {
                let reply = std::mem::replace(&mut confirmation.reply, SessionReply::TimedOut);
                self.slots[0].state = self.finish(0, reply);
            }
        }
    }

    /// Repeats the requests whose withheld reply has a job that `is_lost`.
    fn retry_withheld(&mut self, is_lost: impl Fn(&SessionReply) -> bool, now: Instant) {
        for index in 0..self.slots.len() {
            if matches!(&self.slots[index].state, RouteState::Confirming(withheld) if is_lost(&withheld.reply))
            {
                self.slots[index].state = self.retry_or_fail(&self.slots[index], now);
            }
        }
    }
}
