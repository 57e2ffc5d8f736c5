//! Taking calls back that were submitted: behind a wait, or when no leader came in time.

use trellis_types::TubeName;
use trellis_wire::beanstalk::Request;

use super::{Connection, State, Undo};
use crate::{
    Call, Refer,
    origin::{Outbound, tubes::Way},
};

impl Connection {
    /// Takes everything from `place` on back to held, and undoes what it did to the session.
    pub(crate) fn hold_again(&mut self, place: usize, outbound: &mut Outbound) {
        let first_held = self.slots.len() - self.held;
        for place in (place..first_held).rev() {
            self.take_back(place, outbound);
            self.end_claim(place);
            let slot = &mut self.slots[place];
            if std::mem::replace(&mut slot.parks, false) {
                self.reserves = self.reserves.saturating_sub(1);
            }
            if matches!(slot.call.request(), Some(Request::Kick { .. })) {
                // It is the last that is not held, if it is one in portions.
                self.kicks = false;
            }
            slot.state = State::Held;
            self.held += 1;
            self.held_bytes += slot.call.bytes();
        }
        self.lift_guard();
    }

    pub(super) fn take_back(&mut self, place: usize, outbound: &mut Outbound) {
        let slot = &mut self.slots[place];
        match slot.undo.take() {
            None => {}
            Some(Undo::Use { before }) => {
                // Something later may have changed it again; then that stays.
                if let Call::Request(Request::Use(tube)) = &slot.call
                    && self.used == *tube
                {
                    outbound.regain(&before, Way::Uses);
                    outbound.lose(tube, Way::Uses);
                    self.used = before;
                }
            }
            Some(Undo::Watch { added, .. }) => {
                if let Call::Request(Request::Watch(tube)) = &slot.call
                    && added
                    && self.watched.len() > 1
                    && let Some(index) = self.watched.iter().rposition(|name| name == tube)
                {
                    self.watched.remove(index);
                    outbound.lose(tube, Way::Watches);
                }
            }
            Some(Undo::Refer) => {
                if let Call::Refer(refer) = &slot.call {
                    let refer = refer.clone();
                    self.refer_back(&refer, outbound);
                }
            }
            Some(Undo::Ignore { index, tube }) => {
                outbound.regain(&tube, Way::Watches);
                put_back(&mut self.watched, index, tube);
            }
        }
    }
}

impl Connection {
    /// Ends an interest that had begun, or the other way round.
    fn refer_back(&mut self, refer: &Refer, outbound: &mut Outbound) {
        let way = Way::of(refer);
        if refer.begins {
            self.lose_interest(&refer.tube, way, outbound);
        } else {
            outbound.regain(&refer.tube, way);
            self.refers.push((refer.tube.clone(), way));
        }
    }

    /// Whether there was any.
    pub(super) fn lose_interest(
        &mut self,
        tube: &TubeName,
        way: Way,
        outbound: &mut Outbound,
    ) -> bool {
        let known = |(its, how): &(TubeName, Way)| its == tube && *how == way;
        let place = self.refers.iter().position(known);
        if let Some(place) = place {
            self.refers.swap_remove(place);
            outbound.lose(tube, way);
        }
        place.is_some()
    }
}

/// Undoes a `swap_remove`.
pub(super) fn put_back(names: &mut Vec<TubeName>, index: usize, name: TubeName) {
    names.push(name);
    let last = names.len() - 1;
    names.swap(index.min(last), last);
}
