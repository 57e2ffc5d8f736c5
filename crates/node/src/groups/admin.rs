//! Administrative commands that list, add, replace and remove groups, and place tubes. Any node accepts a
//! change and forwards it to the leader of group 0, which executes it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::Serialize;
use tokio::time::timeout;
use tonic::Status;
use trellis_queue::{GroupEntry, LeaderCommand, Machine, RoutingTable, Rule};
use trellis_rpc::{
    ClusterId, Lane, PeerChannel,
    pb::{self, link_client::LinkClient, order_request},
    queue::routing_table,
};
use trellis_types::{GroupId, NodeId, TubeName, limits};

use super::{
    RECONNECT,
    rollout::{self, adopt},
};
use crate::membership::{HOPS_MAX, Refused, SharedState, changes};

pub(crate) use order_request::Order;

/// The feature level that introduced groups.
const GROUPS_LEVEL: u32 = 2;

/// The timeout for a forwarded change.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(40);

type Outcome = Result<String, Refused>;

/// Reads the locally applied state.
pub(super) fn with_machine<R>(state: &SharedState, read: impl FnOnce(&Machine) -> R) -> Option<R> {
    let consensus = state.consensus.get()?;
    Some(consensus.with_machine(read))
}

pub(super) fn cluster_words(cluster: ClusterId) -> [u64; 2] {
    let low = |word: u128| u64::try_from(word & u128::from(u64::MAX)).unwrap_or_default();
    [low(cluster.0 >> 64), low(cluster.0)]
}

pub(super) fn client(
    state: &SharedState,
    address: &str,
) -> Result<LinkClient<PeerChannel>, Status> {
    let channel = state
        .peers
        .channel(NodeId::default(), address, Lane::Control)?;
    Ok(LinkClient::new(channel))
}

/// Submits a change. It can be called on any node.
pub(crate) async fn submit_change(state: &Arc<SharedState>, order: Order) -> Outcome {
    let request = pb::OrderRequest {
        order: Some(order),
        hops: HOPS_MAX,
    };
    match route_change(state, request).await {
        Ok(pb::ChangeReply {
            refused: None,
            done,
            ..
        }) => Ok(done),
        Ok(pb::ChangeReply {
            refused: Some(why),
            again,
            ..
        }) => Err(Refused { why, again }),
        Err(status) => Err(retryable(status.message())),
    }
}

pub(super) async fn route_change(
    state: &Arc<SharedState>,
    request: pb::OrderRequest,
) -> Result<pb::ChangeReply, Status> {
    // When group 0 itself is replaced, every other group has to record that on its own.
    let replaces_group_0 = matches!(
        &request.order,
        Some(Order::Replace(order_request::Replace { number: 0, .. }))
    );
    let others = with_machine(state, |machine| match machine.group() {
        GroupId(0) => None,
        _ if replaces_group_0 => None,
        _ => machine.routing()?.group(GroupId(0)).cloned(),
    });
    let next = match others.flatten() {
        Some(group) => group.addresses,
        None if state.leads().is_some() => {
            let Some(order) = request.order else {
                return Ok(changes::reply(Err(permanent(
                    "this version does not support the requested change; upgrade the node",
                ))));
            };
            return Ok(changes::reply(execute_change(state, order).await));
        }
        None => match changes::leader_address(state, request.hops) {
            Some((_, address)) => vec![address],
            None => return Ok(changes::no_leader(state)),
        },
    };
    let Some(hops) = request.hops.checked_sub(1) else {
        return Ok(changes::reply(Err(retryable(
            "group 0 currently has no leader",
        ))));
    };
    let request = pb::OrderRequest { hops, ..request };
    for address in &next {
        let response = async { client(state, address)?.order(request.clone()).await };
        match timeout(FORWARD_TIMEOUT, response).await {
            Ok(Ok(reply)) => return Ok(reply.into_inner()),
            Ok(Err(_)) => {}
            // The change may have been applied, so it must not be retried.
            Err(_) => break,
        }
    }
    Ok(changes::reply(Err(retryable(format!(
        "no node of group 0 responds at {}",
        next.join(", ")
    )))))
}

async fn execute_change(state: &Arc<SharedState>, order: Order) -> Outcome {
    rollout::has_begun(state).await?;
    let level = with_machine(state, Machine::feature_level).unwrap_or_default();
    if level < GROUPS_LEVEL {
        return Err(permanent(
            "some members of this cluster do not support groups: finish the upgrade first (`trellis upgrade finish`)",
        ));
    }
    match order {
        Order::Add(address) => add(state, &address).await,
        Order::Remove(number) => remove(state, group_id(number)?).await,
        Order::Replace(order_request::Replace { number, address }) => {
            replace(state, group_id(number)?, &address).await
        }
        Order::Place(order_request::Place { pattern, to }) => {
            let to = to.into_iter().map(group_id).collect::<Result<_, _>>()?;
            place(state, pattern, to).await
        }
    }
}

fn group_id(number: u32) -> Result<GroupId, Refused> {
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
fn current_table(state: &SharedState) -> Result<RoutingTable, Refused> {
    let known = with_machine(state, |machine| machine.routing().cloned());
    let own = own_entry(state, GroupId(0))?;
    Ok(known
        .flatten()
        .unwrap_or_else(|| RoutingTable::new(0, vec![own], [])))
}

pub(super) fn own_entry(state: &SharedState, number: GroupId) -> Result<GroupEntry, Refused> {
    let cluster = state.cluster();
    let cluster = cluster.ok_or_else(|| retryable("this node is not part of a cluster yet"))?;
    Ok(GroupEntry {
        number,
        cluster: cluster_words(cluster),
        addresses: addresses(state),
    })
}

pub(super) fn addresses(state: &SharedState) -> Vec<String> {
    let members = state.membership().members.into_values();
    members.map(|member| member.address).collect()
}

/// Commits `groups` and `rules` as the next version of the table.
pub(super) async fn commit_table(
    state: &SharedState,
    table: &RoutingTable,
    groups: Vec<GroupEntry>,
    rules: Vec<Rule>,
) -> Result<RoutingTable, Refused> {
    let next = RoutingTable::new(table.version + 1, groups, rules);
    let command = LeaderCommand::SetRouting(Box::new(next.clone()));
    changes::propose(state, vec![command])
        .await
        .map_err(retryable)?;
    Ok(next)
}

fn rules(table: &RoutingTable) -> Vec<Rule> {
    table.rules().cloned().collect()
}

async fn add(state: &Arc<SharedState>, address: &str) -> Outcome {
    let _guard = state.changing.lock().await;
    let found = adopt(state, address, GroupId(0), None).await?;
    let cluster = [found.cluster_high, found.cluster_low];
    let table = current_table(state)?;
    if let Some(known) = table.groups.iter().find(|group| group.cluster == cluster) {
        return Err(permanent(match known.number {
            GroupId(0) => {
                format!("{address} is a node of group 0; a new group must be a separate cluster")
            }
            number if known.addresses.is_empty() => format!(
                "{address} is a node of the removed group {number}, which cannot be added again: restart its nodes \
                 with empty data directories"
            ),
            number => format!("{address} is already a node of group {number}"),
        }));
    }
    if !found.fresh || found.version > 0 {
        return Err(permanent(format!(
            "the cluster at {address} has or had jobs whose IDs clients may know: a new group must start with empty \
             data directories"
        )));
    }
    let last = table.groups.iter().map(|group| group.number.0).max();
    let number = group_id(u32::from(last.unwrap_or_default()) + 1)?;
    let mut groups = table.groups.clone();
    let nodes = found.addresses.len();
    groups.push(GroupEntry {
        number,
        cluster,
        addresses: found.addresses,
    });
    let table = commit_table(state, &table, groups, rules(&table)).await?;
    adopt(state, address, number, Some(&table)).await?;
    // Until they have reconnected, clients of both groups may see only one group.
    tokio::time::sleep(RECONNECT + Duration::from_millis(500)).await;
    Ok(format!(
        "added group {number} with {nodes} nodes; assign tubes to it with `trellis tubes place`"
    ))
}

async fn replace(state: &Arc<SharedState>, number: GroupId, address: &str) -> Outcome {
    let _guard = state.changing.lock().await;
    let own = with_machine(state, Machine::group).unwrap_or_default();
    if number == own {
        return Err(permanent(format!(
            "this node belongs to group {number}: send the command to a node of another group{}",
            match number {
                GroupId(0) =>
                    ", and repeat it for every other group, because each has recorded the identity of group 0",
                _ => "",
            }
        )));
    }
    let table = current_table(state)?;
    if table.group(number).is_none() {
        return Err(permanent(format!(
            "cannot replace group {number}: it does not exist"
        )));
    }
    let found = adopt(state, address, number, None).await?;
    if found.number != u32::from(number.0) {
        return Err(permanent(format!(
            "the cluster at {address} is group {}, not a copy of group {number}: restore a backup of the group that \
             you are replacing",
            found.number
        )));
    }
    let mut groups = table.groups.clone();
    for group in groups.iter_mut().filter(|group| group.number == number) {
        group.cluster = [found.cluster_high, found.cluster_low];
        group.addresses.clone_from(&found.addresses);
    }
    let table = commit_table(state, &table, groups, rules(&table)).await?;
    if number != GroupId(0) {
        adopt(state, address, number, Some(&table)).await?;
    }
    Ok(format!(
        "group {own} now uses the cluster at {address} as group {number}"
    ))
}

async fn remove(state: &Arc<SharedState>, number: GroupId) -> Outcome {
    let _guard = state.changing.lock().await;
    let table = current_table(state)?;
    let known = table.group(number).filter(|_| number != GroupId(0));
    let Some(entry) = known.filter(|group| !group.addresses.is_empty()) else {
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
    let found = rollout::ask(state, entry, None).await?;
    if found.jobs > 0 {
        return Err(permanent(format!(
            "group {number} has {} jobs; let workers finish them first",
            found.jobs
        )));
    }
    let mut groups = table.groups.clone();
    // The number stays allocated, because clients may still refer to the group's job ids.
    for group in groups.iter_mut().filter(|group| group.number == number) {
        group.addresses.clear();
    }
    commit_table(state, &table, groups, rules(&table)).await?;
    Ok(format!("removed group {number}; its nodes can be stopped"))
}

/// Assigns the tubes that match `pattern` to groups. An empty `to` removes the rule, so that the other rules
/// apply.
async fn place(state: &Arc<SharedState>, pattern: String, to: Vec<GroupId>) -> Outcome {
    let prefix = pattern.strip_suffix('*');
    let example = prefix.map_or_else(|| pattern.clone(), |prefix| format!("{prefix}x"));
    if TubeName::parse(example.as_bytes()).is_err() {
        return Err(permanent(format!(
            "invalid pattern {pattern:?}; expected a tube name, or a prefix followed by *"
        )));
    }
    let _guard = state.changing.lock().await;
    // First complete or roll back any placement that a previous leader started.
    let begun = rollout::settle(state).await;
    let table = current_table(state)?;
    if table.rules().any(|rule| rule.from.is_some()) {
        return Err(begun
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
    let before = rules.iter().position(|rule| rule.pattern == pattern);
    let before = before.map(|place| rules.remove(place));
    if before.as_ref().is_some_and(|rule| rule.to == to) {
        return Ok(format!(
            "{pattern} already belongs to {}",
            format_groups(&to)
        ));
    }
    if to.is_empty() && before.is_none() {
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
    rules.push(Rule {
        pattern: pattern.clone(),
        to: to.clone(),
        from: Some(before.map(|rule| rule.to).unwrap_or_default()),
    });
    commit_table(state, &table, table.groups.clone(), rules).await?;
    rollout::settle(state).await?;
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

pub(super) fn retryable(why: impl Into<String>) -> Refused {
    Refused {
        why: why.into(),
        again: true,
    }
}

pub(super) fn permanent(why: impl Into<String>) -> Refused {
    Refused {
        why: why.into(),
        again: false,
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
    /// The group's cluster id.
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
pub(crate) fn overview(state: &SharedState) -> GroupsOverview {
    let known = with_machine(state, |machine| {
        (machine.group(), machine.routing().cloned())
    });
    let (group, table) = known.unwrap_or_default();
    let own = own_entry(state, group).ok();
    let table = table.unwrap_or_else(|| RoutingTable::new(0, own.into_iter().collect(), []));
    let listed = |entry: &GroupEntry| {
        let [high, low] = entry.cluster;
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
        groups: live.map(listed).collect(),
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
    routing_table(table).ok_or_else(|| Status::invalid_argument("no routing table"))
}
