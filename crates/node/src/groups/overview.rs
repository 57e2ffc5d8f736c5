//! Lists the groups and their placement rules for the admin API.

use serde::Serialize;
use trellis_cluster::ClusterContext;
use trellis_queue::{GroupEntry, RoutingTable};
use trellis_rpc::ClusterId;
use trellis_types::GroupId;

use super::table::{local_group_entry, with_machine};

/// The groups and the tubes that they own, as the admin API reports them.
#[derive(Debug, Default, Serialize)]
pub struct GroupsOverview {
    /// The group of the responding node.
    pub group: GroupId,
    /// The version of the routing table. It increases with every change, and is 0 until the first
    /// one.
    pub version: u64,
    /// All groups.
    pub groups: Vec<ListedGroup>,
    /// The placement rules. The longest matching pattern wins, and group 0 owns all other tubes.
    pub rules: Vec<ListedRule>,
}

/// A group in a [`GroupsOverview`].
#[derive(Debug, Serialize)]
pub struct ListedGroup {
    /// The group number.
    pub group: GroupId,
    /// The group's cluster ID.
    pub cluster: String,
    /// The peer addresses of its nodes.
    pub addresses: Vec<String>,
}

/// A placement rule in a [`GroupsOverview`].
#[derive(Debug, Serialize)]
pub struct ListedRule {
    /// A tube name, or a prefix followed by `*`.
    pub pattern: String,
    /// The owning groups. If there are several, the name of a tube determines its owner.
    pub groups: Vec<GroupId>,
    /// The rule is not in effect yet. The groups that have received it accept no new jobs for these
    /// tubes.
    pub placing: bool,
}

/// Another group that a node cannot use.
#[derive(Clone, Debug, Serialize)]
pub struct UnreachableGroup {
    /// The group number.
    pub group: GroupId,
    /// What the node has observed, for an operator.
    pub reason: String,
}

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
