//! Prepares the retry of a request after later requests of the pipeline were sent.
//!
//! A group executes those requests although the router retries an earlier one, so they can take
//! effect out of order. The router only ensures that neither keeps the other from being answered.

use std::time::Instant;

use super::{GroupRequest, RouteState, Router, RouterAction, Slot};
use crate::SessionReply;

impl Router {
    /// Ends the waits of the reserves that were sent after the request at `index`. Returns whether
    /// any later request is still in flight, in which case the retry must wait.
    ///
    /// For example, a client sends a `put` and then waits for the response in a `reserve`. If the
    /// put had to wait for that reserve, neither would ever complete.
    pub(super) fn interrupt_later_requests(&mut self, index: usize) -> bool {
        let mut later_slots = self.slots.iter().skip(index + 1);
        if later_slots.clone().any(is_uninterrupted_reserve) {
            // The group ends every wait of the session, including that of an earlier reserve.
            for slot in &mut self.slots {
                slot.rerouted |= is_uninterrupted_reserve(slot);
            }
            let end_wait = RouterAction::Control(self.active_group, GroupRequest::EndWait);
            self.actions.push(end_wait);
            return true;
        }
        later_slots.any(|slot| matches!(slot.state, RouteState::Sent(_)))
    }

    /// If the request at `index` is a reserve, restarts the timeouts of later requests, which have
    /// only been waiting for it.
    ///
    /// For example, a `reserve-with-timeout 5` that was sent a minute ago, behind a reserve that
    /// has blocked until now, still has 5 s if it is retried.
    pub(super) fn restart_later_timeouts(&mut self, index: usize, now: Instant) {
        let slot = &self.slots[index];
        // If this request has only just started, so have the later ones. Returning early keeps a
        // pipeline of reserves from taking quadratic time.
        if !slot.request.properties().is_reserve || slot.started_at == Some(now) {
            return;
        }
        let later_slots = self.slots.iter_mut().skip(index + 1);
        for started_at in later_slots.map_while(|slot| slot.started_at.as_mut()) {
            *started_at = now;
        }
    }

    /// If the request at `index` is a reserve and a later one has got a job, gives it that job and
    /// queues the later reserve instead. Returns whether it did.
    ///
    /// Otherwise the job's time to run could pass while its reply waits for the earlier reserve.
    /// Both reserves have the same tubes, because `watch` and `ignore` wait for earlier requests.
    pub(super) fn take_job_of_later_reserve(&mut self, index: usize) -> bool {
        if !self.slots[index].request.properties().is_reserve {
            return false;
        }
        let mut later_slots = self.slots.iter_mut().skip(index + 1);
        let Some(later) = later_slots.find(|slot| is_reserve_with_job(slot)) else {
            return false;
        };
        later.rerouted = true;
        self.slots[index].state = std::mem::replace(&mut later.state, RouteState::Queued(None));
        true
    }
}

fn is_uninterrupted_reserve(slot: &Slot) -> bool {
    let is_sent = matches!(slot.state, RouteState::Sent(_));
    is_sent && slot.request.properties().is_reserve && !slot.rerouted
}

fn is_reserve_with_job(slot: &Slot) -> bool {
    let has_job = matches!(
        slot.state,
        RouteState::Done(SessionReply::Reserved { .. }) | RouteState::Confirming(_)
    );
    has_job && slot.request.properties().is_reserve
}
