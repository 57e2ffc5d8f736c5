//! Lists the groups and their placement rules for the admin API.

use std::collections::BTreeMap;

use trellis_api::admin::{GroupsOverview, ListedGroup, ListedRule};
use trellis_cluster::ClusterContext;
use trellis_queue::{GroupEntry, Machine, RoutingTable};
use trellis_rpc::ClusterId;
use trellis_types::GroupId;

use super::table::{lists, local_group_entry, set_entry, with_machine};

/// Lists the groups and rules from this node's local state. `levels` has the feature levels of the
/// other groups.
pub(crate) fn overview(
    context: &ClusterContext,
    mut levels: BTreeMap<GroupId, u32>,
) -> GroupsOverview {
    let stored = with_machine(context, |machine| {
        (machine.group(), machine.routing().cloned())
    });
    let (group, table) = stored.unwrap_or_default();
    if let Some(level) = with_machine(context, Machine::feature_level) {
        levels.insert(group, level);
    }
    let mut table: RoutingTable = table.unwrap_or_default();
    // The table of a restored group names its predecessor until the groups are reunited.
    if let Ok(local) = local_group_entry(context, group)
        && !lists(&table, group, local.cluster_id)
    {
        set_entry(&mut table.groups, local);
    }
    let to_listed = |entry: &GroupEntry| ListedGroup {
        group: entry.number,
        cluster: ClusterId::from_halves(entry.cluster_id).to_string(),
        addresses: entry.addresses.clone(),
        feature_level: levels.get(&entry.number).copied(),
    };
    let live = table
        .groups
        .iter()
        .filter(|entry| !entry.addresses.is_empty());
    GroupsOverview {
        group,
        version: table.version,
        groups: live.map(to_listed).collect(),
        rules: table
            .rules()
            .map(|rule| ListedRule {
                pattern: rule.pattern.clone(),
                groups: rule.to.clone(),
                placing: rule.from.is_some(),
            })
            .collect(),
    }
}
