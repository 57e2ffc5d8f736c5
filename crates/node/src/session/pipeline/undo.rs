//! Requeues requests that the state machine skipped or that were withdrawn, and reverts their
//! changes to the session's tubes.

use trellis_types::TubeName;
use trellis_wire::beanstalk::Request;

use super::{RequestState, SessionState, Undo};
use crate::{
    SessionRequest, TubeRefChange,
    session::{Outbound, tube_refs::TubeRefKind},
};

impl SessionState {
    /// Requeues the request at `index` and all later ones. Their changes to the session are undone
    /// in reverse order.
    pub(crate) fn requeue_from(&mut self, index: usize, outbound: &mut Outbound) {
        let first_queued = self.slots.len() - self.queued;
        for index in (index..first_queued).rev() {
            self.undo_tube_change(index, outbound);
            self.end_claim(index);
            let slot = &mut self.slots[index];
            if std::mem::replace(&mut slot.may_block, false) {
                self.inflight_reserves = self.inflight_reserves.saturating_sub(1);
            }
            if matches!(slot.request.as_beanstalk(), Some(Request::Kick { .. })) {
                // No request is started after a kick chunk, so a chunk in flight can only belong to
                // this kick.
                self.kick_inflight = false;
            }
            slot.state = RequestState::Queued;
            self.queued += 1;
            self.queued_bytes += slot.request.memory_bytes();
        }
        self.update_blocking_batch();
    }

    pub(super) fn undo_tube_change(&mut self, index: usize, outbound: &mut Outbound) {
        let slot = &mut self.slots[index];
        match slot.undo.take() {
            None => {}
            Some(Undo::Use { previous }) => {
                // If a later `use` has changed the tube again, that change stays.
                if let SessionRequest::Beanstalk(Request::Use(tube)) = &slot.request
                    && self.used == *tube
                {
                    outbound.restore_tube_ref(&previous, TubeRefKind::Use);
                    outbound.remove_tube_ref(tube, TubeRefKind::Use);
                    self.used = previous;
                }
            }
            Some(Undo::Watch { added, .. }) => {
                if let SessionRequest::Beanstalk(Request::Watch(tube)) = &slot.request
                    && added
                    && self.watched.len() > 1
                    && let Some(position) = self.watched.iter().rposition(|name| name == tube)
                {
                    self.watched.remove(position);
                    outbound.remove_tube_ref(tube, TubeRefKind::Watch);
                }
            }
            Some(Undo::TubeRef) => {
                if let SessionRequest::TubeRef(change) = &slot.request {
                    let change = change.clone();
                    self.undo_tube_ref_change(&change, outbound);
                }
            }
            Some(Undo::Ignore {
                index: position,
                tube,
            }) => {
                outbound.restore_tube_ref(&tube, TubeRefKind::Watch);
                undo_swap_remove(&mut self.watched, position, tube);
            }
        }
    }
}

impl SessionState {
    /// Removes the reference that `change` added, or restores the one that it removed.
    fn undo_tube_ref_change(&mut self, change: &TubeRefChange, outbound: &mut Outbound) {
        let kind = TubeRefKind::from_change(change);
        if change.is_add {
            self.remove_tube_ref(&change.tube, kind, outbound);
        } else {
            outbound.restore_tube_ref(&change.tube, kind);
            self.routed_tube_refs.push((change.tube.clone(), kind));
        }
    }

    /// Removes one of the references that a router added, and returns whether it existed.
    pub(super) fn remove_tube_ref(
        &mut self,
        tube: &TubeName,
        kind: TubeRefKind,
        outbound: &mut Outbound,
    ) -> bool {
        let is_match =
            |(name, ref_kind): &(TubeName, TubeRefKind)| name == tube && *ref_kind == kind;
        let index = self.routed_tube_refs.iter().position(is_match);
        if let Some(index) = index {
            self.routed_tube_refs.swap_remove(index);
            outbound.remove_tube_ref(tube, kind);
        }
        index.is_some()
    }
}

/// Undoes a `swap_remove`.
pub(super) fn undo_swap_remove(names: &mut Vec<TubeName>, index: usize, name: TubeName) {
    names.push(name);
    let last = names.len() - 1;
    names.swap(index.min(last), last);
}
