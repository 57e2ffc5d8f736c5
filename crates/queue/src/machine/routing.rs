//! What a machine knows of other groups: which tubes are theirs. A cluster without others knows nothing of
//! it, and pays one look for each put.

use trellis_types::{
    GroupId, TubeName, limits,
    seeded::{Bug, planted},
};

use super::Machine;
use crate::{Key, MisplacedTube, RoutingTable, managed::QueueError};

impl Machine {
    /// Takes that group's ids from now on. Only who never had a job can: others might still name one.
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

    /// Whether this group takes no new jobs of a tube.
    pub(super) fn rejects_puts_to(&self, tube: &TubeName) -> bool {
        self.routing
            .as_ref()
            .is_some_and(|table| table.put_target(tube) != Some(self.group()))
            && !planted(Bug::PutIgnoresOwner)
    }

    /// Why there is no such queue here.
    pub(super) fn missing_queue_error(&self, tube: &TubeName) -> QueueError {
        match self.rejects_puts_to(tube) {
            true => QueueError::WrongGroup,
            false => QueueError::NoQueue,
        }
    }

    /// Which group this is: 0 unless it was given another number.
    pub fn group(&self) -> GroupId {
        let last = self.meta.next_job.saturating_sub(1);
        GroupId(u16::try_from(last >> limits::JOB_SEQUENCE_BITS).unwrap_or(u16::MAX))
    }

    /// Which group owns which tube; `None` as long as there are no others.
    pub fn routing(&self) -> Option<&RoutingTable> {
        self.routing.as_deref()
    }

    /// The version of that table; 0 if there is none.
    pub fn routing_version(&self) -> u64 {
        self.routing.as_ref().map_or(0, |table| table.version)
    }

    /// Whether no job was ever put here.
    pub fn is_fresh(&self) -> bool {
        self.meta.total_jobs == 0 && self.meta.next_job & limits::JOB_ID_MAX == 1
    }

    /// The first tube whose owner changes, though not to this group, and that can't be given away, because it has
    /// jobs or is a queue. Not those that the table has long given to others: after group 0 was restored from a
    /// backup they are here until their rules are made again. Looks at all tubes.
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
