//! Routes the writes of a session that `trellis proxy` can resume (ADR 0022).
//!
//! Only the home group has a record of the session, so only its writes are numbered. A write that
//! may have gone to another group must not be repeated. The router that receives it again can rule
//! that out only if the routing table is the one that the proxy knew at the first attempt.

use trellis_types::GroupId;
use trellis_wire::beanstalk::Request;

use super::{ExpectedReply, Router};
use crate::{SessionRequest, WriteTag};

impl Router {
    /// Numbers `request` if it executes the write at `index` in the home group.
    pub(super) fn numbered(
        &self,
        index: usize,
        group: GroupId,
        request: SessionRequest,
    ) -> SessionRequest {
        match &self.slots[index].tag {
            Some(tag) if group == self.home => {
                SessionRequest::Numbered(tag.clone(), Box::new(request))
            }
            _ => request,
        }
    }

    /// Returns whether another group may have executed an earlier attempt of the write at `index`,
    /// which now belongs to `group`. A reserve can always be repeated, because its effect ends with
    /// the session.
    pub(super) fn may_have_run_elsewhere(&self, index: usize, group: GroupId) -> bool {
        let slot = &self.slots[index];
        slot.tag.as_ref().is_some_and(|tag| tag.is_repeated)
            && !slot.request.properties().is_reserve
            && (group != self.home || self.tag_of_rerouted(index).is_some())
    }

    /// Returns whether the write at `index` may be sent to `group` now. If not, this starts the
    /// check that it needs.
    ///
    /// The proxy may have resumed the session elsewhere and repeated the write under an older
    /// table, by which it belonged to the home group. A numbered command without effect reveals
    /// that: the home group fences it, which closes the connection.
    pub(super) fn check_fence(&mut self, index: usize, group: GroupId) -> bool {
        let version = self.table.version;
        if group == self.home
            || self.fence_checked_version == version
            || self.tag_of_rerouted(index).is_none()
        {
            return true;
        }
        let mut expected = self.sessions.get(&self.home).into_iter().flatten();
        if !expected.any(|expected| matches!(expected, ExpectedReply::FenceCheck(_))) {
            let kick = self.with_tubes(&Request::Kick { bound: 0 }.into(), Vec::new());
            let kick = self.numbered(index, self.home, kick);
            self.send(self.home, kick, ExpectedReply::FenceCheck(version));
        }
        false
    }

    /// Returns the tag of the write at `index` if its route depends on the table, and the proxy
    /// knows an older one.
    fn tag_of_rerouted(&self, index: usize) -> Option<&WriteTag> {
        let slot = &self.slots[index];
        let is_refused_put = matches!(slot.request, SessionRequest::Invalid { .. });
        let names_tube = is_refused_put || slot.request.properties().writes_tube;
        let tag = slot.tag.as_deref();
        tag.filter(|tag| names_tube && tag.routing_version != self.table.version)
    }
}
