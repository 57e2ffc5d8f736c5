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
                    self.restore_tube_ref(&previous, TubeRefKind::Use, outbound);
                    let undone = std::mem::replace(&mut self.used, previous);
                    self.remove_tube_ref(&undone, TubeRefKind::Use, outbound);
                }
            }
            Some(Undo::Watch { added, .. }) => {
                if let SessionRequest::Beanstalk(Request::Watch(tube)) = &slot.request
                    && added
                    && self.watched.len() > 1
                    && let Some(position) = self.watched.iter().rposition(|name| name == tube)
                {
                    let undone = self.watched.remove(position);
                    self.remove_tube_ref(&undone, TubeRefKind::Watch, outbound);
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
                self.restore_tube_ref(&tube, TubeRefKind::Watch, outbound);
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
            self.restore_tube_ref(&change.tube, kind, outbound);
        }
    }
}

/// Undoes a `swap_remove`.
pub(super) fn undo_swap_remove(names: &mut Vec<TubeName>, index: usize, name: TubeName) {
    names.push(name);
    let last = names.len() - 1;
    names.swap(index.min(last), last);
}
