//! Administrative commands that list, add, replace and remove groups, and place tubes.
//!
//! Any node accepts a change and forwards it to the leader of group 0, which executes it. The exception is a
//! replacement of group 0, which the leader of the receiving node's own group executes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::Serialize;
use tokio::time::timeout;
use tonic::Status;
use trellis_queue::{GroupEntry, LeaderCommand, Machine, RoutingRule, RoutingTable};
use trellis_rpc::{
    ChannelKind, ClusterId, PeerChannel,
    codec::decode_routing_table,
    pb::{self, group_change_request, link_client::LinkClient},
};
use trellis_types::{GroupId, NodeId, TubeName, limits};

use super::{
    RECONNECT_GRACE,
    rollout::{self, adopt},
};
use crate::membership::{AdminError, ClusterContext, HOPS_MAX, admin};

pub(crate) use group_change_request::GroupChange;

/// The feature level that introduced groups.
const GROUPS_LEVEL: u32 = 2;

/// The timeout for a forwarded change.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(40);

/// A description of the completed change for the operator, or the reason why it failed.
type ChangeResult = Result<String, AdminError>;

/// Reads the locally applied state.
pub(super) fn with_machine<R>(
    context: &ClusterContext,
    read: impl FnOnce(&Machine) -> R,
) -> Option<R> {
    let consensus = context.consensus.get()?;
    Some(consensus.with_machine(read))
}

/// Splits a cluster ID into its high and low halves, as the routing table stores it.
pub(super) fn split_cluster_id(cluster: ClusterId) -> [u64; 2] {
    let low = |word: u128| u64::try_from(word & u128::from(u64::MAX)).unwrap_or_default();
    [low(cluster.0 >> 64), low(cluster.0)]
}

pub(super) fn link_client(
    context: &ClusterContext,
    address: &str,
) -> Result<LinkClient<PeerChannel>, Status> {
    let channel = context
        .peers
        .channel(NodeId::default(), address, ChannelKind::Control)?;
    Ok(LinkClient::new(channel))
}

/// Submits a change to the groups or placement rules. It can be called on any node.
pub(crate) async fn submit_change(
    context: &Arc<ClusterContext>,
    change: GroupChange,
) -> ChangeResult {
    let request = pb::GroupChangeRequest {
        group_change: Some(change),
        hops_left: HOPS_MAX,
    };
    match route_change(context, request).await {
        Ok(pb::ChangeReply {
            error: None,
            summary,
            ..
        }) => Ok(summary),
        Ok(pb::ChangeReply {
            error: Some(reason),
            retryable: is_retryable,
            ..
        }) => Err(AdminError {
            reason,
            retryable: is_retryable,
        }),
        Err(status) => Err(retryable(status.message())),
    }
}

/// Executes a change if this node is the responsible leader. Otherwise forwards it to group 0 or to this group's
/// leader.
pub(super) async fn route_change(
    context: &Arc<ClusterContext>,
    request: pb::GroupChangeRequest,
) -> Result<pb::ChangeReply, Status> {
    // When group 0 itself is replaced, every other group must record that in its own log.
    let replaces_group_0 = matches!(
        &request.group_change,
        Some(GroupChange::Replace(group_change_request::Replace {
            number: 0,
            ..
        }))
    );
    let group_0 = with_machine(context, |machine| match machine.group() {
        GroupId(0) => None,
        _ if replaces_group_0 => None,
        _ => machine.routing()?.group(GroupId(0)).cloned(),
    });
    let addresses = match group_0.flatten() {
        Some(group) => group.addresses,
        None if context.leader_term().is_some() => {
            let Some(change) = request.group_change else {
                return Ok(admin::change_reply(Err(permanent(
                    "this version does not support the requested change; upgrade the node",
                ))));
            };
            return Ok(admin::change_reply(execute_change(context, change).await));
        }
        None => match admin::forward_target(context, request.hops_left) {
            Some((_, address)) => vec![address],
            None => return Ok(admin::no_leader_reply(context)),
        },
    };
    let Some(hops_left) = request.hops_left.checked_sub(1) else {
        return Ok(admin::change_reply(Err(retryable(
            "group 0 currently has no leader",
        ))));
    };
    let request = pb::GroupChangeRequest {
        hops_left,
        ..request
    };
    for address in &addresses {
        let response = async { link_client(context, address)?.order(request.clone()).await };
        match timeout(FORWARD_TIMEOUT, response).await {
            Ok(Ok(reply)) => return Ok(reply.into_inner()),
            Ok(Err(_)) => {}
            // The change may have been applied, so it is not sent to the next address.
            Err(_) => break,
        }
    }
    Ok(admin::change_reply(Err(retryable(format!(
        "no node of group 0 responds at {}",
        addresses.join(", ")
    )))))
}

async fn execute_change(context: &Arc<ClusterContext>, change: GroupChange) -> ChangeResult {
    rollout::wait_for_feature_level(context).await?;
    let level = with_machine(context, Machine::feature_level).unwrap_or_default();
    if level < GROUPS_LEVEL {
        return Err(permanent(
            "some members of this cluster do not support groups: finish the upgrade first (`trellis upgrade finish`)",
        ));
    }
    match change {
        GroupChange::Add(address) => add(context, &address).await,
        GroupChange::Remove(number) => remove(context, group_id(number)?).await,
        GroupChange::Replace(group_change_request::Replace { number, address }) => {
            replace(context, group_id(number)?, &address).await
        }
        GroupChange::Place(group_change_request::Place { pattern, to }) => {
            let to = to.into_iter().map(group_id).collect::<Result<_, _>>()?;
            place(context, pattern, to).await
        }
    }
}

fn group_id(number: u32) -> Result<GroupId, AdminError> {
    let number = u16::try_from(number).ok();
    let number = number.filter(|number| *number < limits::GROUPS_MAX);
    number.map(GroupId).ok_or_else(|| {
        permanent(format!(
            "group numbers range from 0 to {}",
            limits::GROUPS_MAX - 1
        ))
    })
}

/// Returns the routing table, or a single-group table if there is none yet.
fn current_table(context: &ClusterContext) -> Result<RoutingTable, AdminError> {
    let stored = with_machine(context, |machine| machine.routing().cloned());
    let local_entry = local_group_entry(context, GroupId(0))?;
    Ok(stored
        .flatten()
        .unwrap_or_else(|| RoutingTable::new(0, vec![local_entry], [])))
}

pub(super) fn local_group_entry(
    context: &ClusterContext,
    number: GroupId,
) -> Result<GroupEntry, AdminError> {
    let cluster = context.cluster();
    let cluster = cluster.ok_or_else(|| retryable("this node is not part of a cluster yet"))?;
    Ok(GroupEntry {
        number,
        cluster_id: split_cluster_id(cluster),
        addresses: member_addresses(context),
    })
}

pub(super) fn member_addresses(context: &ClusterContext) -> Vec<String> {
    let members = context.membership().members.into_values();
    members.map(|member| member.address).collect()
}

/// Commits `groups` and `rules` as the next version of the table.
pub(super) async fn commit_table(
    context: &ClusterContext,
    table: &RoutingTable,
    groups: Vec<GroupEntry>,
    rules: Vec<RoutingRule>,
) -> Result<RoutingTable, AdminError> {
    let next = RoutingTable::new(table.version + 1, groups, rules);
    let command = LeaderCommand::SetRouting(Box::new(next.clone()));
    admin::propose(context, vec![command])
        .await
        .map_err(retryable)?;
    Ok(next)
}

fn rules(table: &RoutingTable) -> Vec<RoutingRule> {
    table.rules().cloned().collect()
}

async fn add(context: &Arc<ClusterContext>, address: &str) -> ChangeResult {
    let _guard = context.change_lock.lock().await;
    let target = adopt(context, address, GroupId(0), None).await?;
    let cluster_id = [target.cluster_high, target.cluster_low];
    let table = current_table(context)?;
    if let Some(existing) = table
        .groups
        .iter()
        .find(|group| group.cluster_id == cluster_id)
    {
        return Err(permanent(match existing.number {
            GroupId(0) => {
                format!("{address} is a node of group 0; a new group must be a separate cluster")
            }
            number if existing.addresses.is_empty() => format!(
                "{address} is a node of the removed group {number}, which cannot be added again: restart its nodes \
                 with empty data directories"
            ),
            number => format!("{address} is already a node of group {number}"),
        }));
    }
    if !target.is_fresh || target.routing_version > 0 {
        return Err(permanent(format!(
            "the cluster at {address} has or had jobs whose IDs clients may know: a new group must start with empty \
             data directories"
        )));
    }
    let last = table.groups.iter().map(|group| group.number.0).max();
    let number = group_id(u32::from(last.unwrap_or_default()) + 1)?;
    let mut groups = table.groups.clone();
    let nodes = target.addresses.len();
    groups.push(GroupEntry {
        number,
        cluster_id,
        addresses: target.addresses,
    });
    let table = commit_table(context, &table, groups, rules(&table)).await?;
    adopt(context, address, number, Some(&table)).await?;
    // Clients that connected before there was a routing table see only their own group. Wait until they have been
    // disconnected.
    tokio::time::sleep(RECONNECT_GRACE + Duration::from_millis(500)).await;
    Ok(format!(
        "added group {number} with {nodes} nodes; assign tubes to it with `trellis tubes place`"
    ))
}

async fn replace(context: &Arc<ClusterContext>, number: GroupId, address: &str) -> ChangeResult {
    let _guard = context.change_lock.lock().await;
    let local_group = with_machine(context, Machine::group).unwrap_or_default();
    if number == local_group {
        return Err(permanent(format!(
            "this node belongs to group {number}: send the command to a node of another group{}",
            match number {
                GroupId(0) =>
                    ", and repeat it for every other group, because each has recorded the identity of group 0",
                _ => "",
            }
        )));
    }
    let table = current_table(context)?;
    if table.group(number).is_none() {
        return Err(permanent(format!(
            "cannot replace group {number}: it does not exist"
        )));
    }
    let target = adopt(context, address, number, None).await?;
    if target.group != u32::from(number.0) {
        return Err(permanent(format!(
            "the cluster at {address} is group {}, not a copy of group {number}: restore a backup of the group that \
             you are replacing",
            target.group
        )));
    }
    let mut groups = table.groups.clone();
    for group in groups.iter_mut().filter(|group| group.number == number) {
        group.cluster_id = [target.cluster_high, target.cluster_low];
        group.addresses.clone_from(&target.addresses);
    }
    let table = commit_table(context, &table, groups, rules(&table)).await?;
    if number != GroupId(0) {
        adopt(context, address, number, Some(&table)).await?;
    }
    Ok(format!(
        "group {local_group} now uses the cluster at {address} as group {number}"
    ))
}

async fn remove(context: &Arc<ClusterContext>, number: GroupId) -> ChangeResult {
    let _guard = context.change_lock.lock().await;
    let table = current_table(context)?;
    let existing = table.group(number).filter(|_| number != GroupId(0));
    let Some(entry) = existing.filter(|group| !group.addresses.is_empty()) else {
        return Err(permanent(match number {
            GroupId(0) => "group 0 stores the routing table and cannot be removed".to_owned(),
            _ => format!("group {number} does not exist"),
        }));
    };
    if let Some(rule) = table.rules().find(|rule| rule.to.contains(&number)) {
        return Err(permanent(format!(
            "{} belongs to group {number}: assign it to another group first",
            rule.pattern
        )));
    }
    let target = rollout::adopt_in_group(context, entry, None).await?;
    if target.jobs > 0 {
        return Err(permanent(format!(
            "group {number} has {} jobs; let workers finish them first",
            target.jobs
        )));
    }
    let mut groups = table.groups.clone();
    // The number stays allocated, because clients may still refer to the group's job IDs.
    for group in groups.iter_mut().filter(|group| group.number == number) {
        group.addresses.clear();
    }
    commit_table(context, &table, groups, rules(&table)).await?;
    Ok(format!("removed group {number}; its nodes can be stopped"))
}

/// Assigns the tubes that match `pattern` to the groups in `to`. An empty `to` removes the rule, so that the other
/// rules apply.
async fn place(context: &Arc<ClusterContext>, pattern: String, to: Vec<GroupId>) -> ChangeResult {
    let prefix = pattern.strip_suffix('*');
    let example = prefix.map_or_else(|| pattern.clone(), |prefix| format!("{prefix}x"));
    if TubeName::parse(example.as_bytes()).is_err() {
        return Err(permanent(format!(
            "invalid pattern {pattern:?}; expected a tube name, or a prefix followed by *"
        )));
    }
    let _guard = context.change_lock.lock().await;
    // First complete or roll back any placement that a previous leader started.
    let previous_placement = rollout::finish_placement(context).await;
    let table = current_table(context)?;
    if table.rules().any(|rule| rule.from.is_some()) {
        return Err(previous_placement
            .err()
            .unwrap_or_else(|| retryable("another placement is in progress")));
    }
    let to: Vec<_> = to
        .into_iter()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect();
    let exists = |group: &GroupId| {
        let entry = table.group(*group);
        entry.is_some_and(|entry| !entry.addresses.is_empty())
    };
    if !to.iter().all(exists) {
        return Err(permanent(
            "the group does not exist; see `trellis group list`",
        ));
    }
    let mut rules = rules(&table);
    let old_rule = rules.iter().position(|rule| rule.pattern == pattern);
    let old_rule = old_rule.map(|index| rules.remove(index));
    if old_rule.as_ref().is_some_and(|rule| rule.to == to) {
        return Ok(format!(
            "{pattern} already belongs to {}",
            format_groups(&to)
        ));
    }
    if to.is_empty() && old_rule.is_none() {
        return Err(permanent(format!(
            "{pattern} has no placement rule; see `trellis group list`"
        )));
    }
    if rules.len() >= limits::ROUTING_RULES_MAX {
        return Err(permanent(format!(
            "the limit of {} placement rules has been reached; replace several with one prefix rule",
            limits::ROUTING_RULES_MAX
        )));
    }
    rules.push(RoutingRule {
        pattern: pattern.clone(),
        to: to.clone(),
        from: Some(old_rule.map(|rule| rule.to).unwrap_or_default()),
    });
    commit_table(context, &table, table.groups.clone(), rules).await?;
    rollout::finish_placement(context).await?;
    Ok(match to.is_empty() {
        true => {
            format!("removed the rule for {pattern}; the remaining rules now apply to its tubes")
        }
        false => format!("{pattern} now belongs to {}", format_groups(&to)),
    })
}

fn format_groups(groups: &[GroupId]) -> String {
    let numbers: Vec<String> = groups.iter().map(ToString::to_string).collect();
    match &*numbers {
        [one] => format!("group {one}"),
        several => format!("groups {}", several.join(", ")),
    }
}

pub(super) fn retryable(reason: impl Into<String>) -> AdminError {
    AdminError {
        reason: reason.into(),
        retryable: true,
    }
}

pub(super) fn permanent(reason: impl Into<String>) -> AdminError {
    AdminError {
        reason: reason.into(),
        retryable: false,
    }
}

/// The groups and the tubes that they own, as the admin API reports them.
#[derive(Debug, Default, Serialize)]
pub struct GroupsOverview {
    /// The group of the responding node.
    pub group: GroupId,
    /// The version of the routing table. It increases with every change, and is 0 while there is only one
    /// group.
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
    /// The rule has not reached all groups yet, and no group accepts new jobs for these tubes.
    pub placing: bool,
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
    let to_listed = |entry: &GroupEntry| {
        let [high, low] = entry.cluster_id;
        ListedGroup {
            group: entry.number,
            cluster: ClusterId((u128::from(high) << 64) | u128::from(low)).to_string(),
            addresses: entry.addresses.clone(),
        }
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

/// Decodes a routing table received from another node.
pub(super) fn decode_table(table: pb::RoutingTable) -> Result<RoutingTable, Status> {
    decode_routing_table(table).ok_or_else(|| Status::invalid_argument("no routing table"))
}
