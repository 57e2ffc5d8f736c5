//! Prevents a stale reservation from reaching the client.
//!
//! If this node stalls, a reply with a job from another group can sit in its buffers. After a few
//! seconds without contact, that group ends the session and may give the job to another client. If
//! the reserve was sent more than [`TRUSTED_AGE_MAX`] ago, the router therefore delivers the job
//! only after the group confirms that the session still has a reservation. If the session has none,
//! the router repeats the reserve.

use std::time::{Duration, Instant};

use trellis_types::GroupId;

use super::{GroupRequest, JobAvailability, RouteState, Router, pending::Confirmation};
use crate::SessionReply;

/// How long after the request a reservation in another group is certain to outlast a broken link.
/// It must be shorter than the grace period in `link::server`.
const TRUSTED_AGE_MAX: Duration = Duration::from_secs(2);

/// The delay before a group that could not confirm a reservation is polled again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

impl Router {
    /// Completes the request at `index` with a reply from `group`. A reservation that may be stale
    /// is confirmed first.
    pub(super) fn complete(
        &mut self,
        index: usize,
        group: GroupId,
        reply: SessionReply,
        now: Instant,
    ) {
        let sent_at = self.slots[index].sent_at;
        let is_fresh = sent_at.is_some_and(|sent_at| now - sent_at < TRUSTED_AGE_MAX);
        if group == self.home || is_fresh || !matches!(reply, SessionReply::Reserved { .. }) {
            self.track_reservations(index, &reply);
            self.slots[index].state = RouteState::Done(reply);
            return;
        }
        self.slots[index].state = RouteState::Confirming(Confirmation {
            group,
            reply,
            poll_number: None,
            retry_at: Some(now),
        });
        self.poll_confirmation(now);
    }

    /// Sends the confirmation poll if it is due.
    pub(super) fn poll_confirmation(&mut self, now: Instant) {
        let number = self.last_poll_number + 1;
        let Some(confirming) = self.confirming() else {
            return;
        };
        if confirming
            .retry_at
            .take_if(|retry_at| *retry_at <= now)
            .is_none()
        {
            return;
        }
        confirming.poll_number = Some(number);
        let group = confirming.group;
        // After a retry, a later request may have polled first. This poll replaces that one.
        for slot in &mut self.slots {
            if let RouteState::Confirming(later) = &mut slot.state
                && later.poll_number.take_if(|sent| *sent != number).is_some()
            {
                later.retry_at = Some(now);
            }
        }
        self.last_poll_number = number;
        self.send_control(
            group,
            GroupRequest::Poll {
                number,
                tubes: Vec::new(),
                long_poll: false,
            },
        );
    }

    /// Handles a poll result if a confirmation is waiting for it, and returns whether one was.
    pub(super) fn on_confirmation(
        &mut self,
        group: GroupId,
        number: u64,
        availability: Option<JobAvailability>,
        now: Instant,
    ) -> bool {
        let is_match = |confirming: &&mut Confirmation| {
            confirming.group == group && confirming.poll_number == Some(number)
        };
        let Some(confirming) = self.confirming().filter(is_match) else {
            return false;
        };
        match availability {
            None => {
                confirming.poll_number = None;
                confirming.retry_at = Some(now + RETRY_DELAY);
            }
            Some(JobAvailability {
                has_reservations: true,
                ..
            }) => {
                let reply = std::mem::replace(&mut confirming.reply, SessionReply::TimedOut);
                if let Some(index) = self.confirming_index() {
                    self.track_reservations(index, &reply);
                    self.slots[index].state = RouteState::Done(reply);
                }
            }
            Some(_) => self.retry_unconfirmed(group, now),
        }
        true
    }

    /// If a reservation in `group` awaits confirmation, queues its request again. The reservation
    /// ended before the client learned of it.
    pub(super) fn retry_unconfirmed(&mut self, group: GroupId, retry_at: Instant) {
        if self
            .confirming()
            .is_some_and(|confirming| confirming.group == group)
            && let Some(index) = self.confirming_index()
        {
            self.slots[index].state = RouteState::Queued(Some(retry_at));
        }
    }

    fn confirming_index(&self) -> Option<usize> {
        let mut slots = self.slots.iter();
        slots.position(|slot| matches!(slot.state, RouteState::Confirming(_)))
    }

    fn confirming(&mut self) -> Option<&mut Confirmation> {
        self.slots
            .iter_mut()
            .find_map(|slot| match &mut slot.state {
                RouteState::Confirming(confirming) => Some(confirming),
                _ => None,
            })
    }
}
