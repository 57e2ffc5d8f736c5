//! The state machine's part of sharding: its group number, and the check that it owns a tube
//! (design 17). In an unsharded cluster, this costs one `None` check per put.

use trellis_types::{GroupId, TubeName, limits};

use crate::{Key, RoutingTable, machine::Machine, managed::QueueError};

impl Machine {
    /// Makes this cluster the group `group`, by moving its job IDs into that group's range.
    ///
    /// This is ignored once a job ID has been assigned, because clients may still refer to it.
    pub(super) fn join_groups(&mut self, group: GroupId) {
        if self.meta.next_job == 1 && group.0 < limits::GROUPS_MAX {
            self.meta.next_job = (u64::from(group.0) << limits::JOB_SEQUENCE_BITS) | 1;
        }
    }

    pub(super) fn set_routing(&mut self, table: &RoutingTable) {
        if table.version > self.routing_version() {
            self.mark_dirty(Key::Routing);
            self.routing = Some(Box::new(table.clone()));
        }
    }

    /// Returns whether the routing table forbids this group to accept new jobs for the tube.
    pub(super) fn rejects_puts_to(&self, tube: &TubeName) -> bool {
        self.routing
            .as_ref()
            .is_some_and(|table| table.put_target(tube) != Some(self.group()))
    }

    /// Returns the error for a command on a queue that does not exist in this group.
    pub(super) fn missing_queue_error(&self, tube: &TubeName) -> QueueError {
        if self.rejects_puts_to(tube) {
            QueueError::WrongGroup
        } else {
            QueueError::NoQueue
        }
    }
}
