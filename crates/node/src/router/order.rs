//! Decides which requests of a pipeline may be in flight together.
//!
//! The router may have to repeat a request, for example because its tube has moved or its
//! reservation has ended undelivered. No later request may have taken effect by then. As in the
//! proxy, a request therefore starts only behind writes whose reply is final. There are two
//! exceptions:
//!
//! - Writes may follow a put, although a group refuses the puts to a tube that is moving. They then
//!   overtake it.
//! - Consecutive `reserve-with-timeout 0` run together. They never block, and it does not matter
//!   which of them gets a job.

use trellis_wire::beanstalk::Request;

use super::{Plan, RouteState, Router, Slot};

impl Router {
    /// Whether the request at `index` may start now. All earlier requests have started.
    pub(super) fn may_start(&self, index: usize, plan: &Plan) -> bool {
        let slot = &self.slots[index];
        let earlier_slots = self.slots.range(..index).rev();
        let mut unanswered =
            earlier_slots.filter(|slot| !matches!(slot.state, RouteState::Done(_)));
        let Some(previous) = unanswered.clone().next() else {
            // A retry waits for later requests, because their group may refuse them too.
            let is_overtaken = slot.sent_at.is_some() && self.slots.range(index..).any(is_sent);
            return !is_overtaken
                && (index == 0 || matches!(plan, Plan::Send(..) | Plan::Reply(_)));
        };
        let RouteState::Sent(previous_group) = previous.state else {
            return false;
        };
        let previous = previous.request.properties();
        let request = slot.request.properties();
        match plan {
            Plan::Reply(_) => previous.is_pipelined_write || previous.is_poll(),
            Plan::Send(group, _) if *group == previous_group => {
                if previous.is_pipelined_write {
                    request.is_pipelined_write || !unanswered.any(is_put)
                } else {
                    previous.is_poll() && request.is_poll()
                }
            }
            _ => false,
        }
    }
}

fn is_sent(slot: &Slot) -> bool {
    matches!(slot.state, RouteState::Sent(_))
}

fn is_put(slot: &Slot) -> bool {
    matches!(slot.request.as_beanstalk(), Some(Request::Put { .. }))
}
