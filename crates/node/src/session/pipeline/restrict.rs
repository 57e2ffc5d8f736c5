//! How a client's rights affect its session's tube references and its blocked reserve.
//!
//! A tube reference creates the tube and keeps it in existence. A restricted client may use and
//! watch any tube, but gets a reference only if it may produce to or consume from that tube. Its
//! session therefore lists its references separately from the used and watched tubes.

use std::{sync::Arc, time::Instant};

use trellis_types::TubeName;

use super::{RequestState, SessionKind, SessionState};
use crate::{
    SessionReply,
    rights::{ClientRights, KEEP_TUBE},
    session::{Outbound, tube_refs::TubeRefKind},
};

impl SessionState {
    pub(crate) fn set_rights(&mut self, rights: Arc<ClientRights>, outbound: &mut Outbound) {
        if !self.lists_tube_refs() {
            let watched = self
                .watched
                .iter()
                .map(|tube| (tube.clone(), TubeRefKind::Watch));
            self.listed_tube_refs = watched
                .chain([(self.used.clone(), TubeRefKind::Use)])
                .collect();
        }
        self.rights = Some(rights);
        // Interrupt waiting reserves, so that they restart with the new rights. For a routed
        // session, the router does this, because the reserve may have to move to another group.
        if self.kind == SessionKind::Beanstalk {
            for slot in &mut self.slots {
                slot.is_interrupted = slot.may_block || matches!(slot.state, RequestState::Blocked);
            }
            self.cancel_wait(outbound);
        }
    }

    /// Restarts the reserve at `index` if it was interrupted because the client's rights changed.
    /// If a later request has already started, the reserve is answered with `TIMED_OUT` instead.
    pub(crate) fn repeat_if_interrupted(
        &mut self,
        index: usize,
        now: Instant,
        outbound: &mut Outbound,
    ) {
        let is_last_started = !self.has_started_after(index);
        let slot = &mut self.slots[index];
        if std::mem::take(&mut slot.is_interrupted)
            && is_last_started
            && matches!(slot.state, RequestState::Done(SessionReply::TimedOut))
        {
            self.repeat_reserve(index, now, outbound);
        }
    }

    /// Returns whether `listed_tube_refs` records the tubes that this session keeps in existence.
    /// If not, the session keeps exactly its used and watched tubes.
    pub(crate) fn lists_tube_refs(&self) -> bool {
        self.kind != SessionKind::Beanstalk || self.rights.is_some()
    }

    /// Returns whether this session has restricted rights and holds no reference that keeps `tube`
    /// in existence.
    pub(super) fn lacks_tube_ref(&self, tube: &TubeName) -> bool {
        self.rights.is_some() && !self.listed_tube_refs.iter().any(|(name, _)| name == tube)
    }

    pub(super) fn add_tube_ref(
        &mut self,
        tube: &TubeName,
        kind: TubeRefKind,
        outbound: &mut Outbound,
    ) {
        if self.admit_tube_ref(tube, kind) {
            outbound.tubes.add(tube, kind);
        }
    }

    pub(super) fn restore_tube_ref(
        &mut self,
        tube: &TubeName,
        kind: TubeRefKind,
        outbound: &mut Outbound,
    ) {
        if self.admit_tube_ref(tube, kind) {
            outbound.restore_tube_ref(tube, kind);
        }
    }

    /// Removes one of the session's references, and returns whether it existed.
    pub(super) fn remove_tube_ref(
        &mut self,
        tube: &TubeName,
        kind: TubeRefKind,
        outbound: &mut Outbound,
    ) -> bool {
        if self.lists_tube_refs() {
            let is_match = |listed: &(TubeName, TubeRefKind)| listed.0 == *tube && listed.1 == kind;
            let Some(index) = self.listed_tube_refs.iter().position(is_match) else {
                return false;
            };
            self.listed_tube_refs.swap_remove(index);
        }
        outbound.remove_tube_ref(tube, kind);
        true
    }

    fn admit_tube_ref(&mut self, tube: &TubeName, kind: TubeRefKind) -> bool {
        let is_allowed = self.may(KEEP_TUBE, tube.as_str());
        if is_allowed && self.lists_tube_refs() {
            self.listed_tube_refs.push((tube.clone(), kind));
        }
        is_allowed
    }
}
