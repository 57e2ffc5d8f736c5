//! Brings the routing table of a restored or recovered group 0 up to date.
//!
//! Such a table still names the cluster's predecessor as group 0. While it does, the group neither
//! distributes it nor changes its rules. Once every other group has responded and accepts this
//! cluster, one log entry replaces the table with the merged one. A crash leaves nothing half done.

use futures::future::join_all;
use tracing::warn;
use trellis_cluster::{AdminError, ClusterContext};
use trellis_queue::GroupEntry;
use trellis_types::GroupId;

use super::{
    adopt::adopt_in_group,
    merge::{GroupView, Views, changes},
    table::{commit_replacement, current_table, lists, local_group_entry, other_groups},
};

/// The log message for each change that a merge makes. `group replace` tells the operator of it.
pub(super) const MERGE_LOG_MESSAGE: &str = "merging the routing tables of the shards";

/// The result of asking every group for its table.
pub(super) struct Survey {
    pub(super) views: Views,
    failures: Vec<(GroupEntry, AdminError)>,
}

impl Survey {
    /// Asks `group_0`, the groups that it lists, and those that they know in turn. It changes
    /// nothing in any of them.
    pub(super) async fn take(
        context: &ClusterContext,
        group_0: &GroupEntry,
    ) -> Result<Self, AdminError> {
        let reply = adopt_in_group(context, group_0, None).await?;
        let mut survey = Self {
            views: Views {
                group_0: GroupView::new(GroupId(0), &reply),
                others: Vec::new(),
            },
            failures: Vec::new(),
        };
        loop {
            let mut unasked = other_groups(&survey.views.merged());
            unasked.retain(|entry| {
                survey.views.of(entry).is_none() && survey.failure(entry).is_none()
            });
            if unasked.is_empty() {
                return Ok(survey);
            }
            let replies = join_all(
                unasked
                    .iter()
                    .map(|entry| adopt_in_group(context, entry, None)),
            )
            .await;
            for (entry, reply) in unasked.into_iter().zip(replies) {
                match reply {
                    Ok(reply) => survey
                        .views
                        .others
                        .push(GroupView::new(entry.number, &reply)),
                    Err(error) => survey.failures.push((entry, error)),
                }
            }
        }
    }

    fn failure(&self, entry: &GroupEntry) -> Option<&AdminError> {
        let failure = self.failures.iter().find(|(asked, _)| asked == entry);
        failure.map(|(_, error)| error)
    }

    /// Says what the operator must do for each group that group 0 cannot work with yet.
    pub(super) fn remaining_steps(&self) -> Vec<String> {
        let group_0 = &self.views.group_0;
        let mut steps = Vec::new();
        for entry in other_groups(&self.views.merged()) {
            let number = entry.number;
            match self.views.of(&entry) {
                None => steps.extend(self.failure(&entry).map(ToString::to_string)),
                Some(_) if self.views.is_replaced(entry.cluster_id) => steps.push(format!(
                    "shard {number} has been replaced: send `trellis group replace {number} HOST:PORT` with the \
                     address of its replacement to a node of shard 0"
                )),
                Some(view) if !view.accepts(group_0) => steps.push(introduction(&group_0.entry, number)),
                Some(_) => {}
            }
        }
        steps
    }
}

/// Names the command with which the group `to` accepts the cluster `entry`.
pub(super) fn introduction(entry: &GroupEntry, to: GroupId) -> String {
    let number = entry.number;
    let address = entry.addresses.first().map_or("HOST:PORT", String::as_str);
    format!(
        "shard {to} does not know the current shard {number} yet: send `trellis group replace {number} {address}` \
         to a node of shard {to}, unless this restore is only a test"
    )
}

/// Updates the table of this group 0 if it is a restored one. The error lists the remaining steps.
/// The caller must hold `change_lock`.
pub(super) async fn reunite(context: &ClusterContext) -> Result<(), AdminError> {
    let local = local_group_entry(context, GroupId(0))?;
    if lists(&current_table(context)?, GroupId(0), local.cluster_id) {
        return Ok(());
    }
    let survey = Survey::take(context, &local).await?;
    let steps = survey.remaining_steps();
    if !steps.is_empty() {
        return Err(AdminError::permanent(steps.join("; ")));
    }
    let mut table = survey.views.merged();
    table.version += 1;
    // The changes are logged first, so that no crash can drop a rule without a record.
    for change in survey.views.all().flat_map(|view| changes(view, &table)) {
        warn!(%change, "{MERGE_LOG_MESSAGE}");
    }
    let mut replaced = Vec::new();
    for entry in other_groups(&table) {
        replaced.extend(survey.views.predecessors(&entry));
    }
    commit_replacement(context, table, replaced).await
}

/// Why a restored group 0 cannot change its table yet.
pub(super) const AWAITS_SHARDS: &str = "shard 0 was restored or recovered, and its tube placements may be outdated until all other shards have accepted it";
