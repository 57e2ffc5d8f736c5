//! Distributes the routing table from group 0 to the other groups, and completes placements.
//!
//! A tube must not have jobs in two groups, but the groups do not receive a new table at the same
//! moment. Placing a tube therefore takes two versions of the table:
//!
//! 1. The first marks the rule as pending. A group that has this version accepts no new jobs for
//!    the rule's tubes.
//! 2. If every group has applied it, and no tube that would move has jobs or is a managed queue,
//!    the second version names the new owner. Otherwise it restores the previous rule.
//!
//! The next step follows from the table alone, so a new leader of group 0 continues an interrupted
//! placement. See design 17.2 and ADR 0013.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Code, Status};
use tracing::{info, warn};
use trellis_cluster::{AdminError, ClusterContext, HOPS_MAX, forward_target, propose};
use trellis_consensus::time;
use trellis_queue::{
    Feature, GroupEntry, LeaderCommand, Machine, MisplacedTube, RoutingRule, RoutingTable,
    TubeCursor,
};
use trellis_rpc::pb::{self, adopt_reply};
use trellis_types::{GroupId, TubeName, limits};

use super::table::{
    commit_table, decode_table, link_client, local_group_entry, member_addresses, with_machine,
};

/// How long a group may take to respond. It is short because puts to a tube that is being placed
/// wait for it.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to wait for a newly bootstrapped cluster to set its feature level. This must be less
/// than [`ADOPT_TIMEOUT`].
const FEATURE_LEVEL_TIMEOUT: Duration = Duration::from_secs(2);

/// How often the leader of group 0 checks whether the other groups have the current table.
const ROLLOUT_INTERVAL: Duration = Duration::from_secs(1);

/// How often a waiting placement checks whether its tubes are empty. Each check scans all tubes of
/// every group.
const PLACEMENT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How often the leader of group 0 contacts the groups that already have the table, to learn of
/// changes to their addresses.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);

/// Sends `table` to the cluster at `address`, as group `number`, and returns that cluster's status.
/// Without a table, it only queries the status.
pub(super) async fn adopt(
    context: &ClusterContext,
    address: &str,
    number: GroupId,
    table: Option<&RoutingTable>,
) -> Result<pb::AdoptReply, AdminError> {
    let request = pb::AdoptRequest {
        group: number.0.into(),
        table: table.map(Into::into),
        hops_left: HOPS_MAX,
        skip_ids: 0,
    };
    send_adopt(context, address, request).await
}

pub(super) async fn send_adopt(
    context: &ClusterContext,
    address: &str,
    request: pb::AdoptRequest,
) -> Result<pb::AdoptReply, AdminError> {
    let response = async { link_client(context, address)?.adopt(request).await };
    let reply = match timeout(ADOPT_TIMEOUT, response).await {
        Ok(Ok(reply)) => reply.into_inner(),
        Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
            return Err(AdminError::retryable(format!(
                "the cluster at {address} does not accept this one: {}",
                status.message()
            )));
        }
        Ok(Err(status)) => {
            return Err(AdminError::retryable(format!(
                "no node of a shard responds at {address}: {}; expected a peer address (port 11301 by default)",
                status.message()
            )));
        }
        Err(_) => return Err(AdminError::retryable(format!("{address} does not respond"))),
    };
    match reply.error {
        Some(reason) => Err(AdminError {
            reason,
            retryable: reply.retryable,
        }),
        None => Ok(reply),
    }
}

/// Calls [`adopt`] on all nodes of a group concurrently, and returns the first success or permanent
/// error.
pub(super) async fn adopt_in_group(
    context: &ClusterContext,
    group: &GroupEntry,
    table: Option<&RoutingTable>,
) -> Result<pb::AdoptReply, AdminError> {
    let addresses = group.addresses.iter();
    let mut responses: FuturesUnordered<_> = addresses
        .map(|address| async move {
            let reply = adopt(context, address, group.number, table).await?;
            if [reply.cluster_high, reply.cluster_low] == group.cluster_id {
                Ok(reply)
            } else {
                Err(AdminError::retryable(format!(
                    "{address} belongs to another cluster; after a restore or recovery, run `trellis group replace`"
                )))
            }
        })
        .collect();
    let mut last_error = AdminError::retryable("no address found");
    while let Some(reply) = responses.next().await {
        match reply {
            Err(error) if error.retryable => last_error = error,
            // The group has rejected the request, so its other nodes would do the same.
            Err(error) => {
                return Err(AdminError::permanent(format!(
                    "shard {}: {error}",
                    group.number
                )));
            }
            reply => return reply,
        }
    }
    Err(AdminError::retryable(format!(
        "shard {} does not respond: {last_error}",
        group.number
    )))
}

/// Serves the `Adopt` call: installs the table, if there is one, and returns this group's status. A
/// follower forwards the call to its leader.
pub(super) async fn serve_adopt(
    context: &Arc<ClusterContext>,
    request: pb::AdoptRequest,
) -> Result<pb::AdoptReply, Status> {
    if context.leader_term().is_none() {
        let Some((_, address)) = forward_target(context, request.hops_left) else {
            return Err(Status::unavailable("this shard currently has no leader"));
        };
        let hops_left = request.hops_left.saturating_sub(1);
        let request = pb::AdoptRequest {
            hops_left,
            ..request
        };
        let reply = link_client(context, &address)?.adopt(request).await?;
        return Ok(reply.into_inner());
    }
    if let Some(table) = request.table {
        let number = u16::try_from(request.group)
            .map(GroupId)
            .map_err(|_| Status::invalid_argument("invalid shard number"))?;
        if let Err(error) =
            install_table(context, number, decode_table(table)?, request.skip_ids).await
        {
            return Ok(pb::AdoptReply {
                error: Some(error.reason),
                retryable: error.retryable,
                ..pb::AdoptReply::default()
            });
        }
    }
    let cluster = context.cluster();
    let cluster =
        cluster.ok_or_else(|| Status::unavailable("this node is still forming its cluster"))?;
    let [cluster_high, cluster_low] = cluster.halves();
    let reply = with_machine(context, |machine| pb::AdoptReply {
        error: None,
        retryable: false,
        cluster_high,
        cluster_low,
        group: machine.group().0.into(),
        routing_version: machine.routing_version(),
        addresses: member_addresses(context),
        jobs: job_count(machine),
        is_fresh: machine.is_fresh(),
        table: machine.routing().map(Into::into),
        replaced_clusters: (machine.replaced_clusters().iter())
            .map(|&cluster| cluster.into())
            .collect(),
        misplaced: None,
    });
    let (Some(reply), Some(misplaced)) = (reply, first_misplaced_tube(context).await) else {
        return Err(Status::unavailable("this node is still starting"));
    };
    let misplaced = misplaced.map(|tube| adopt_reply::MisplacedTube {
        tube: tube.name.as_str().to_owned().into_bytes().into(),
        jobs: tube.jobs,
        is_queue: tube.is_queue,
    });
    Ok(pb::AdoptReply { misplaced, ..reply })
}

/// Finds a tube that prevents a pending rule, or returns `None` if this node is starting. The scan
/// can take several reads, because the rule's tubes accept no new jobs.
async fn first_misplaced_tube(context: &ClusterContext) -> Option<Option<MisplacedTube>> {
    let is_pending = |table: &RoutingTable| table.rules().any(|rule| rule.from.is_some());
    let is_pending = with_machine(context, |machine| machine.routing().is_some_and(is_pending))?;
    let (mut next, mut misplaced) = (is_pending.then_some(TubeCursor::default()), None);
    while let (Some(start), None) = (next, &misplaced) {
        (next, misplaced) = with_machine(context, |machine| {
            let (tubes, next) = machine.tube_page(start, limits::TUBES_PER_READ);
            (
                next,
                tubes.iter().find_map(|tube| machine.misplaced_tube(tube)),
            )
        })?;
        tokio::task::yield_now().await;
    }
    Some(misplaced)
}

/// Whether the group that sent `reply` has `table`. The version does not show that, because a group
/// that replaces group 0 creates a version of its own. Older releases report only the version.
fn has_table(reply: &pb::AdoptReply, table: &RoutingTable) -> bool {
    match &reply.table {
        Some(theirs) => *theirs == table.into(),
        None => reply.routing_version == table.version,
    }
}

fn job_count(machine: &Machine) -> u64 {
    let server = machine.server();
    server.ready + server.reserved + server.delayed + server.buried
}

/// Waits until the cluster has a feature level. A cluster that has just been bootstrapped sets it
/// shortly afterwards.
pub(super) async fn wait_for_feature_level(context: &ClusterContext) -> Result<(), AdminError> {
    let mut level = context.watch_level();
    let result = timeout(FEATURE_LEVEL_TIMEOUT, level.wait_for(|level| *level > 0)).await;
    match result {
        Ok(Ok(_)) => Ok(()),
        _ => Err(AdminError::retryable("that cluster is still being formed")),
    }
}

/// Proposes `table` unless this group already has that version or a newer one. A cluster that joins
/// as a new group also records its `number`, and skips `skip_ids` job IDs.
async fn install_table(
    context: &ClusterContext,
    number: GroupId,
    table: RoutingTable,
    skip_ids: u64,
) -> Result<(), AdminError> {
    wait_for_feature_level(context).await?;
    let local = with_machine(context, |machine| {
        let is_new = machine.group() != number;
        (
            is_new,
            machine.is_fresh(),
            machine.routing_version(),
            machine.feature_level(),
        )
    });
    let Some((is_new, is_fresh, version, level)) = local else {
        return Err(AdminError::retryable("this node is still starting"));
    };
    if !Feature::Shards.is_enabled_at(level) {
        return Err(AdminError::permanent(
            "some members of that cluster do not support shards: finish its upgrade first",
        ));
    }
    if is_new && !is_fresh {
        return Err(AdminError::permanent(
            "that cluster has or had jobs: a new shard must start with empty data directories",
        ));
    }
    // A cluster that starts with empty disks at a lost group's addresses must not take that group's
    // place unnoticed.
    let own_id = context.cluster().map(|cluster| cluster.halves());
    if version == 0 && table.group(number).map(|entry| entry.cluster_id) != own_id {
        return Err(AdminError::permanent(
            "another cluster runs at its addresses; see `trellis group replace`",
        ));
    }
    if version >= table.version {
        return Ok(());
    }
    let join = is_new.then_some(LeaderCommand::JoinGroups(number));
    let skip = (is_new && skip_ids > 0).then_some(LeaderCommand::SkipIds(skip_ids));
    let commands = join.into_iter().chain(skip);
    let commands = commands.chain([LeaderCommand::SetRouting(Box::new(table))]);
    propose(context, commands.collect())
        .await
        .map_err(AdminError::retryable)
}

/// Sends `table` to all groups, and returns the first reason why its pending rules cannot be
/// committed.
async fn placement_error(context: &ClusterContext, table: &RoutingTable) -> Option<AdminError> {
    let Some(local_misplaced) = first_misplaced_tube(context).await else {
        return Some(AdminError::retryable("this node is still starting"));
    };
    let groups = other_groups(table);
    let replies = join_all(
        groups
            .iter()
            .map(|group| adopt_in_group(context, group, Some(table))),
    )
    .await;
    let mut first_error = local_misplaced.map(|tube| misplaced_tube_error(&tube, GroupId(0)));
    for (group, reply) in groups.iter().zip(replies) {
        let group_error = match reply {
            Ok(reply) if !has_table(&reply, table) => Some(AdminError::retryable(format!(
                "shard {} has not accepted the routing table yet",
                group.number
            ))),
            Ok(reply) => reply.misplaced.map(|misplaced| {
                let tube = MisplacedTube {
                    name: TubeName::parse(&misplaced.tube)
                        .unwrap_or_else(|_| TubeName::default_tube()),
                    jobs: misplaced.jobs,
                    is_queue: misplaced.is_queue,
                };
                misplaced_tube_error(&tube, group.number)
            }),
            Err(error) => Some(error),
        };
        first_error = first_error.or(group_error);
    }
    first_error
}

/// Commits the pending rules if all groups agree within `wait`. Otherwise rolls them back and
/// returns the reason. The caller must hold `change_lock`.
pub(super) async fn finish_placement(
    context: &ClusterContext,
    wait: Duration,
) -> Result<(), AdminError> {
    let table = with_machine(context, |machine| machine.routing().cloned()).flatten();
    let Some(table) = table.filter(|table| table.rules().any(|rule| rule.from.is_some())) else {
        return Ok(());
    };
    let deadline = Instant::now() + wait;
    let first_error = loop {
        match placement_error(context, &table).await {
            Some(_) if Instant::now() < deadline && context.leader_term().is_some() => {
                sleep_until(Instant::now() + PLACEMENT_POLL_INTERVAL).await;
            }
            result => break result,
        }
    };
    let groups = other_groups(&table);
    let rules = table.rules().cloned();
    let rules: Vec<RoutingRule> = if first_error.is_none() {
        rules.filter_map(commit_rule).collect()
    } else {
        rules.filter_map(roll_back_rule).collect()
    };
    let table = commit_table(context, &table, table.groups.clone(), rules).await?;
    // Distribute the result now, so that the operator finds it in effect when the command returns.
    // A group that does not respond receives it later from `run_rollout`.
    join_all(
        groups
            .iter()
            .map(|group| adopt_in_group(context, group, Some(&table))),
    )
    .await;
    match first_error {
        None => Ok(()),
        Some(error) => Err(error),
    }
}

/// Makes a pending rule effective. Returns `None` if the pending change was its removal.
fn commit_rule(rule: RoutingRule) -> Option<RoutingRule> {
    let rule = RoutingRule { from: None, ..rule };
    (!rule.to.is_empty()).then_some(rule)
}

/// Restores a rule to its state before the pending change. Returns `None` if it did not exist then.
fn roll_back_rule(rule: RoutingRule) -> Option<RoutingRule> {
    match rule.from {
        None => Some(rule),
        Some(from) if from.is_empty() => None,
        Some(from) => Some(RoutingRule {
            to: from,
            from: None,
            ..rule
        }),
    }
}

fn misplaced_tube_error(tube: &MisplacedTube, group: GroupId) -> AdminError {
    let MisplacedTube {
        name,
        jobs,
        is_queue,
    } = tube;
    AdminError::permanent(if *is_queue {
        format!(
            "{name} is a queue in shard {group}, and queues cannot be moved: when it is empty, delete it (`trellis \
             queues delete {name}`), place it, and create it again"
        )
    } else {
        format!(
            "{name} has {jobs} job{} in shard {group}, and jobs cannot be moved: let workers finish them or delete \
             them (`trellis tubes clear {name}`), then place the tube again",
            if *jobs == 1 { "" } else { "s" }
        )
    })
}

/// Returns the groups other than group 0 that have not been removed.
fn other_groups(table: &RoutingTable) -> Vec<GroupEntry> {
    let groups = table.groups.iter();
    let in_service =
        groups.filter(|group| group.number != GroupId(0) && !group.addresses.is_empty());
    in_service.cloned().collect()
}

/// Keeps the other groups' routing tables, and the addresses in the table, up to date. It also
/// finishes interrupted placements. Only the leader of group 0 in a sharded cluster does this work.
pub(crate) async fn run_rollout(context: Arc<ClusterContext>) {
    let mut last_replies: HashMap<GroupId, (u64, Instant)> = HashMap::new();
    loop {
        sleep_until(time::next_tick(ROLLOUT_INTERVAL)).await;
        if context.leader_term().is_none() {
            last_replies.clear();
            continue;
        }
        if group_0_table(&context).is_none() {
            continue;
        }
        let Ok(_guard) = context.change_lock.try_lock() else {
            continue;
        };
        if let Err(error) = finish_placement(&context, Duration::ZERO).await {
            info!(refused = %error, "placement rule rolled back");
        }
        let Some(table) = group_0_table(&context) else {
            continue;
        };
        if let Err(error) = sync_groups(&context, &table, &mut last_replies).await {
            warn!(refused = %error, "cannot update the routing table");
        }
    }
}

/// Returns the routing table if this node belongs to group 0.
fn group_0_table(context: &ClusterContext) -> Option<RoutingTable> {
    let table = with_machine(context, |machine| match machine.group() {
        GroupId(0) => machine.routing().cloned(),
        _ => None,
    });
    table.flatten()
}

/// Sends the table to the groups that lack it or are due for a refresh, and commits a new version
/// if addresses have changed. `last_replies` holds the version that each group last reported, and
/// when.
async fn sync_groups(
    context: &ClusterContext,
    table: &RoutingTable,
    last_replies: &mut HashMap<GroupId, (u64, Instant)>,
) -> Result<(), AdminError> {
    let is_due = |group: &GroupEntry| {
        last_replies
            .get(&group.number)
            .is_none_or(|(version, replied_at)| {
                *version < table.version || replied_at.elapsed() >= REFRESH_INTERVAL
            })
    };
    let due: Vec<_> = other_groups(table).into_iter().filter(is_due).collect();
    let replies = join_all(
        due.iter()
            .map(|group| adopt_in_group(context, group, Some(table))),
    )
    .await;
    let mut groups = table.groups.clone();
    let (mut newest, mut has_diverged) = (table.version, false);
    for (group, reply) in due.iter().zip(replies) {
        let Ok(reply) = reply else { continue };
        last_replies.insert(group.number, (reply.routing_version, Instant::now()));
        newest = newest.max(reply.routing_version);
        has_diverged |= reply.routing_version >= table.version && !has_table(&reply, table);
        let entry = groups.iter_mut().find(|entry| entry.number == group.number);
        if let Some(entry) = entry
            && !reply.addresses.is_empty()
        {
            entry.addresses = reply.addresses;
        }
    }
    if let Some(group_0) = groups.iter_mut().find(|entry| entry.number == GroupId(0)) {
        *group_0 = local_group_entry(context, GroupId(0))?;
    }
    // After group 0 was restored from a backup, other groups may have another table with the same
    // or a higher version. Its table must still prevail, so it is committed with a version above
    // theirs.
    if groups != table.groups || has_diverged {
        let rules = table.rules().cloned().collect();
        let newest = RoutingTable::new(newest, Vec::new(), []);
        commit_table(context, &newest, groups, rules).await?;
    }
    Ok(())
}
