//! Queries about this cluster's group number and routing table (design 17).

use trellis_types::{GroupId, TubeName, limits};

use crate::{MisplacedTube, ReplacedCluster, RoutingTable, machine::Machine};

impl Machine {
    /// Returns this cluster's group number. It is 0 in an unsharded cluster.
    pub fn group(&self) -> GroupId {
        self.meta.group()
    }

    /// See [`MetaRow::replaced_clusters`](crate::MetaRow::replaced_clusters).
    pub fn replaced_clusters(&self) -> &[ReplacedCluster] {
        &self.meta.replaced_clusters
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

    /// Returns whether a pending rule would move the tube to another group, although it has jobs,
    /// is a managed queue or is paused.
    ///
    /// A [stranded tube](Self::stranded_tube) that keeps its owner is not reported, so that it does
    /// not prevent other placements.
    pub fn misplaced_tube(&self, name: &TubeName) -> Option<MisplacedTube> {
        self.occupied_tube(name, true, |table| {
            let next_owner = table.next_owner(name);
            next_owner != self.group() && next_owner != table.owner(name)
        })
    }

    /// Returns whether another group owns the tube, although it has jobs or is a managed queue in
    /// this one. That happens if a group is restored from a backup that precedes a placement.
    pub fn stranded_tube(&self, name: &TubeName) -> Option<MisplacedTube> {
        self.occupied_tube(name, false, |table| table.owner(name) != self.group())
    }

    fn occupied_tube(
        &self,
        name: &TubeName,
        counts_pause: bool,
        is_foreign: impl FnOnce(&RoutingTable) -> bool,
    ) -> Option<MisplacedTube> {
        let table = self.routing()?;
        let tube = self.tube_by_name(name)?;
        let is_occupied =
            tube.has_jobs() || tube.managed.is_some() || (counts_pause && tube.is_paused());
        (is_occupied && is_foreign(table)).then(|| MisplacedTube {
            name: name.clone(),
            jobs: tube.job_count(),
            is_queue: tube.managed.is_some(),
        })
    }
}
