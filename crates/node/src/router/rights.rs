//! Passes a client's rights to its group sessions, which check its commands (ADR 0035). The router
//! itself only limits reserves and polls to the tubes from which the client may reserve.

use std::sync::Arc;

use trellis_types::{GroupId, TubeName};

use super::{GroupRequest, RouteState, Router, RouterAction, pending::ReservePhase};
use crate::rights::{ClientRights, consumable};

impl Router {
    /// Applies new rights, and routes the waiting reserves again.
    pub(crate) fn set_rights(&mut self, rights: Arc<ClientRights>) {
        self.rights = Some(rights);
        let groups: Vec<_> = self.sessions.keys().copied().collect();
        for group in groups {
            self.send_rights(group);
        }
        for slot in &mut self.slots {
            match &slot.state {
                RouteState::Sent(group) if slot.request.properties().is_reserve => {
                    slot.rerouted = true;
                    self.actions
                        .push(RouterAction::Control(*group, GroupRequest::EndWait));
                }
                RouteState::Reserving(reserve) if reserve.phase != ReservePhase::Reserving => {
                    let cancel =
                        |group: &GroupId| RouterAction::Control(*group, GroupRequest::CancelPoll);
                    self.actions.extend(reserve.results.keys().map(cancel));
                    slot.state = RouteState::Queued(None);
                }
                _ => {}
            }
        }
    }

    /// Sends the client's rights to its session in `group`. That session is unrestricted until it
    /// receives them.
    pub(super) fn send_rights(&mut self, group: GroupId) {
        if let Some(rights) = self.rights.clone() {
            self.actions
                .push(RouterAction::Control(group, GroupRequest::Rights(rights)));
        }
    }

    /// Returns the watched tubes from which the client may reserve.
    pub(super) fn consumable(&self) -> impl Iterator<Item = &TubeName> {
        consumable(self.rights.as_deref(), &self.watched)
    }
}
