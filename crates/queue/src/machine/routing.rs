//! The state machine's part of sharding: its group number, and the check that it owns a tube (design 17). In an
//! unsharded cluster, this costs one `None` check per put.

use trellis_types::{GroupId, TubeName, limits};

use super::Machine;
use crate::{Key, MisplacedTube, RoutingTable, managed::QueueError};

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
        match self.rejects_puts_to(tube) {
            true => QueueError::WrongGroup,
            false => QueueError::NoQueue,
        }
    }

    /// Returns this cluster's group number, which is stored in the high bits of the next job ID. It is 0 in an
    /// unsharded cluster.
    pub fn group(&self) -> GroupId {
        let last = self.meta.next_job.saturating_sub(1);
        GroupId(u16::try_from(last >> limits::JOB_SEQUENCE_BITS).unwrap_or(u16::MAX))
    }

    /// Returns the routing table, or `None` in an unsharded cluster.
    pub fn routing(&self) -> Option<&RoutingTable> {
        self.routing.as_deref()
    }

    /// Returns the version of the routing table, or 0 if there is none.
    pub fn routing_version(&self) -> u64 {
        self.routing.as_ref().map_or(0, |table| table.version)
    }

    /// Returns whether this cluster has never had a job or skipped job IDs.
    pub fn is_fresh(&self) -> bool {
        self.meta.total_jobs == 0 && self.meta.next_job & limits::JOB_ID_MAX == 1
    }

    /// Returns the first tube that a pending rule would move to another group, although it has jobs or is a managed
    /// queue. This scans all tubes.
    ///
    /// A tube that the table already assigns to another group is not reported. Such tubes exist after group 0 was
    /// restored from an old backup, and must not prevent the lost rules from being created again.
    pub fn first_misplaced_tube(&self) -> Option<MisplacedTube> {
        let table = self.routing.as_ref()?;
        let own_group = self.group();
        self.tubes
            .values()
            .filter(|tube| tube.has_jobs() || tube.managed.is_some())
            .find(|tube| {
                let next_owner = table.next_owner(&tube.name);
                next_owner != own_group && next_owner != table.owner(&tube.name)
            })
            .map(|tube| MisplacedTube {
                name: tube.name.clone(),
                jobs: tube.job_count(),
                is_queue: tube.managed.is_some(),
            })
    }
}
