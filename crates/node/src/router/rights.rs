//! Passes a client's rights to its group sessions, which check its commands (ADR 0035). The router
//! itself limits reserves and polls to the permitted tubes, and reports the tubes that it skips.

use std::sync::Arc;

use trellis_types::{GroupId, TubeName};
use trellis_wire::beanstalk::Request;

use super::{GroupRequest, Router, RouterAction};
use crate::rights::{ClientRights, consumable};

impl Router {
    /// Applies new rights, and routes a waiting reserve again.
    pub(crate) fn set_rights(&mut self, rights: Arc<ClientRights>) {
        if let Some(old) = &self.rights {
            for tube in rights.newly_skipped(old, &self.watched) {
                self.actions
                    .push(RouterAction::ReportSkipped(rights.clone(), tube.clone()));
            }
        }
        self.rights = Some(rights);
        let groups: Vec<_> = self.sessions.keys().copied().collect();
        for group in groups {
            self.send_rights(group);
        }
        self.reroute_reserve();
    }

    /// Sends the client's rights to its session in `group`. That session is unrestricted until it
    /// receives them.
    pub(super) fn send_rights(&mut self, group: GroupId) {
        if let Some(rights) = self.rights.clone() {
            self.actions
                .push(RouterAction::Control(group, GroupRequest::Rights(rights)));
        }
    }

    /// Reports the request at `index` if it watches a tube from which the client may not reserve.
    pub(super) fn report_if_skipped(&mut self, index: usize) {
        if let Some(rights) = &self.rights
            && let Some(Request::Watch(tube)) = self.slots[index].request.as_beanstalk()
            && rights.skips(tube)
        {
            self.actions
                .push(RouterAction::ReportSkipped(rights.clone(), tube.clone()));
        }
    }

    /// Returns the watched tubes from which the client may reserve.
    pub(super) fn consumable(&self) -> impl Iterator<Item = &TubeName> {
        consumable(self.rights.as_deref(), &self.watched)
    }
}
