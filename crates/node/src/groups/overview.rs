//! Lists the groups and their placement rules for the admin API.

use trellis_api::admin::{GroupsOverview, ListedGroup, ListedRule};
use trellis_cluster::ClusterContext;
use trellis_queue::{GroupEntry, RoutingTable};
use trellis_rpc::ClusterId;

use super::table::{local_group_entry, with_machine};

/// Lists the groups and rules from this node's local state.
pub(crate) fn overview(context: &ClusterContext) -> GroupsOverview {
    let stored = with_machine(context, |machine| {
        (machine.group(), machine.routing().cloned())
    });
    let (group, table) = stored.unwrap_or_default();
    let local_entry = local_group_entry(context, group).ok();
    let table =
        table.unwrap_or_else(|| RoutingTable::new(0, local_entry.into_iter().collect(), []));
    let to_listed = |entry: &GroupEntry| ListedGroup {
        group: entry.number,
        cluster: ClusterId::from_halves(entry.cluster_id).to_string(),
        addresses: entry.addresses.clone(),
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
