//! Maps nodes, tubes and operations to Raft groups (shards). Without sharding, everything belongs
//! to group 0.

use std::collections::HashMap;

use trellis_types::{GroupId, JobId, TubeName};

use crate::{
    Operation,
    history::{Call, GroupLayout, Reply},
};

/// The group of each node and the owners of each tube, over the whole run.
#[derive(Debug)]
pub(crate) struct GroupMap {
    all: Vec<GroupId>,
    node_groups: HashMap<String, GroupId>,
    tube_owners: HashMap<TubeName, Vec<GroupId>>,
}

impl GroupMap {
    pub(crate) fn new(groups: &[GroupLayout]) -> Self {
        let group_ids = (0..).map(GroupId);
        let mut all: Vec<_> = group_ids.clone().take(groups.len()).collect();
        if all.is_empty() {
            all.push(GroupId(0));
        }
        let (mut node_groups, mut tube_owners) = (HashMap::new(), HashMap::new());
        for (group_id, group) in group_ids.zip(groups) {
            let all = group.nodes.iter().chain(&group.others);
            node_groups.extend(all.map(|node| (node.clone(), group_id)));
            for tube in &group.tubes {
                let tube_owners: &mut Vec<_> = tube_owners.entry(tube.clone()).or_default();
                tube_owners.push(group_id);
            }
        }
        Self {
            all,
            node_groups,
            tube_owners,
        }
    }

    pub(crate) fn all(&self) -> &[GroupId] {
        &self.all
    }

    pub(crate) fn is_sharded(&self) -> bool {
        self.all.len() > 1
    }

    /// Returns `None` for a name that is in no group, such as a proxy that forwards to any node.
    pub(crate) fn group_of(&self, node: &str) -> Option<GroupId> {
        if self.is_sharded() {
            self.node_groups.get(node).copied()
        } else {
            Some(GroupId(0))
        }
    }

    /// Returns the groups that owned `tube` at some time. A tube that the header does not list
    /// belongs to group 0.
    pub(crate) fn owners(&self, tube: &TubeName) -> &[GroupId] {
        self.tube_owners
            .get(tube)
            .map_or(&self.all[..1], Vec::as_slice)
    }

    /// Whether a reserve on `tubes` certainly involves several groups. Tubes that changed their
    /// owner are ignored.
    pub(crate) fn spans_groups(&self, tubes: &[TubeName]) -> bool {
        let sole_owners = tubes.iter().filter_map(|tube| match self.owners(tube) {
            [owner] => Some(*owner),
            _ => None,
        });
        let sole_owners: Vec<_> = sole_owners.collect();
        sole_owners.iter().any(|group| *group != sole_owners[0])
    }

    /// Returns the groups that may have served `op`: that of its job if it has one, and otherwise
    /// the owners of its tubes.
    pub(crate) fn involved(&self, op: &Operation) -> Vec<GroupId> {
        if !self.is_sharded() {
            return self.all.clone();
        }
        if let Some(job) = op.call.job().or_else(|| job_in_reply(op)) {
            return vec![job.group()];
        }
        let mut groups: Vec<_> = match &op.call {
            Call::Reserve { tubes, .. } => {
                let owners = tubes.iter().flat_map(|tube| self.owners(tube));
                owners.copied().collect()
            }
            call => call
                .tube()
                .map_or(&*self.all, |tube| self.owners(tube))
                .into(),
        };
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// Returns the group whose log contains `op`, if that is certain. The caller passes only
    /// acknowledged operations that cannot bypass the log.
    pub(crate) fn committed_by(&self, op: &Operation) -> Option<GroupId> {
        // With sharding, a reserve that got no job may only have polled the groups, which writes no
        // entry (design 17.4).
        let is_empty_reserve =
            matches!(op.call, Call::Reserve { .. }) && job_in_reply(op).is_none();
        match &*self.involved(op) {
            [group] if !(is_empty_reserve && self.is_sharded()) => Some(*group),
            _ => None,
        }
    }
}

fn job_in_reply(op: &Operation) -> Option<JobId> {
    match op.reply()? {
        Reply::Inserted { job } | Reply::Reserved { job, .. } | Reply::Found { job, .. } => {
            Some(*job)
        }
        _ => None,
    }
}
