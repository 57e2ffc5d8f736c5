//! Prevents a stale reservation from reaching the client.
//!
//! If this node stalls, a reply with a job from another group can sit in its buffers. After a few
//! seconds without contact, that group ends the session and may give the job to another client. If
//! the reserve was sent more than [`TRUSTED_AGE_MAX`] ago, the router therefore delivers the job
//! only after the group confirms that the session still has a reservation. If the session has none,
//! the router repeats the reserve.

use std::time::{Duration, Instant};

use trellis_types::GroupId;

use super::{JobAvailability, RouteState, Router, pending::Confirmation};
use crate::SessionReply;

/// How long after the request a reservation in another group is certain to outlast a broken link.
/// It must be shorter than the grace period in `link::server`.
const TRUSTED_AGE_MAX: Duration = Duration::from_secs(2);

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
        if group != self.home && matches!(reply, SessionReply::Reserved { .. }) {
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
            confirmation.poll_number = Some(self.poll(confirmation.group, Vec::new(), false));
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
            Some(availability) if availability.has_reservations => {
                let reply = std::mem::replace(&mut confirmation.reply, SessionReply::TimedOut);
                self.slots[0].state = self.finish(0, reply);
            }
            // This also concerns later requests. Otherwise a job that the first one gets on its
            // retry would confirm their lost jobs.
            Some(_) => {
                for index in 0..self.slots.len() {
                    if matches!(self.slots[index].state, RouteState::Confirming(_)) {
                        self.slots[index].state = self.retry_or_fail(&self.slots[index], now);
                    }
                }
            }
        }
    }
}
