//! Reads and commits the routing table, for the administrative commands and the rollout.

use tonic::Status;
use trellis_cluster::{AdminError, ClusterContext, propose};
use trellis_queue::{
    GroupEntry, LeaderCommand, Machine, ReplacedCluster, RoutingRule, RoutingTable,
};
use trellis_rpc::{
    ChannelKind, PeerChannel,
    codec::decode_routing_table,
    pb::{self, link_client::LinkClient},
};
use trellis_types::GroupId;

use super::link::group_client::GroupClient;

/// Reads the locally applied state.
pub(super) fn with_machine<R>(
    context: &ClusterContext,
    read: impl FnOnce(&Machine) -> R,
) -> Option<R> {
    let consensus = context.consensus.get()?;
    Some(consensus.with_machine(read))
}

pub(super) fn link_client(
    context: &ClusterContext,
    address: &str,
) -> Result<LinkClient<PeerChannel>, Status> {
    GroupClient::dedicated(&context.peers, None, address, ChannelKind::Control)
}

pub(super) fn local_group_entry(
    context: &ClusterContext,
    number: GroupId,
) -> Result<GroupEntry, AdminError> {
    let cluster = context.cluster();
    let cluster =
        cluster.ok_or_else(|| AdminError::retryable("this node is not part of a cluster yet"))?;
    Ok(GroupEntry {
        number,
        cluster_id: cluster.halves(),
        addresses: member_addresses(context),
    })
}

pub(super) fn member_addresses(context: &ClusterContext) -> Vec<String> {
    let members = context.membership().members.into_values();
    members.map(|member| member.address).collect()
}

/// Returns the routing table, or a single-group table if there is none yet.
pub(super) fn current_table(context: &ClusterContext) -> Result<RoutingTable, AdminError> {
    let stored = with_machine(context, |machine| machine.routing().cloned());
    let local_entry = local_group_entry(context, GroupId(0))?;
    Ok(stored
        .flatten()
        .unwrap_or_else(|| RoutingTable::new(0, vec![local_entry], [])))
}

/// Whether `table` names this cluster as the group `number`.
pub(super) fn lists(table: &RoutingTable, number: GroupId, cluster_id: [u64; 2]) -> bool {
    table
        .group(number)
        .is_some_and(|entry| entry.cluster_id == cluster_id)
}

/// Adds `entry`, or replaces the entry that has its number.
pub(super) fn set_entry(groups: &mut Vec<GroupEntry>, entry: GroupEntry) {
    groups.retain(|group| group.number != entry.number);
    groups.push(entry);
    groups.sort_by_key(|group| group.number);
}

pub(super) fn rules(table: &RoutingTable) -> Vec<RoutingRule> {
    table.rules().cloned().collect()
}

/// Commits `groups` and `rules` as the next version of the table.
pub(super) async fn commit_table(
    context: &ClusterContext,
    table: &RoutingTable,
    groups: Vec<GroupEntry>,
    rules: Vec<RoutingRule>,
) -> Result<RoutingTable, AdminError> {
    let next = RoutingTable::new(table.version + 1, groups, rules);
    commit_replacement(context, next.clone(), Vec::new()).await?;
    Ok(next)
}

/// Commits `table` with its own version, and records the clusters that it replaces in the same log
/// entry.
pub(super) async fn commit_replacement(
    context: &ClusterContext,
    table: RoutingTable,
    replaced: Vec<ReplacedCluster>,
) -> Result<(), AdminError> {
    let mut commands = vec![LeaderCommand::SetRouting(Box::new(table))];
    commands.extend(replaced.into_iter().map(LeaderCommand::RecordReplaced));
    propose(context, commands)
        .await
        .map_err(AdminError::retryable)
}

/// Decodes a routing table received from another node.
pub(super) fn decode_table(table: pb::RoutingTable) -> Result<RoutingTable, Status> {
    decode_routing_table(table).ok_or_else(|| Status::invalid_argument("no routing table"))
}

/// Returns the groups other than group 0 that have not been removed.
pub(super) fn other_groups(table: &RoutingTable) -> Vec<GroupEntry> {
    let groups = table.groups.iter();
    let in_service =
        groups.filter(|group| group.number != GroupId(0) && !group.addresses.is_empty());
    in_service.cloned().collect()
}

pub(super) fn format_groups(groups: &[GroupId]) -> String {
    let numbers: Vec<String> = groups.iter().map(ToString::to_string).collect();
    match &*numbers {
        [one] => format!("shard {one}"),
        several => format!("shards {}", several.join(", ")),
    }
}
