//! Queries about this cluster's group number and routing table (design 17).

use trellis_types::{GroupId, limits};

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

    /// Returns the first tube that a pending rule would move to another group, although it has jobs
    /// or is a managed queue. This scans all tubes.
    ///
    /// A tube that the table already assigns to another group is not reported. Such tubes exist
    /// after group 0 was restored from an old backup, and must not prevent the lost rules from
    /// being created again.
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
