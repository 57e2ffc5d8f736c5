//! Distributes the routing table from group 0 to the other groups, and completes placements.
//!
//! A tube must not have jobs in two groups, but the groups do not receive a new table at the same
//! moment. Placing a tube therefore takes two versions of the table:
//!
//! 1. The first marks the rule as pending. A group that has this version accepts no new jobs for
//!    the rule's tubes.
//! 2. If every group has applied it, and no tube that would move has jobs, is a managed queue or is
//!    paused, the second version names the new owner. Otherwise it restores the previous rule.
//!
//! The next step follows from the table alone, so a new leader of group 0 continues an interrupted
//! placement. See design 17.2 and ADR 0013.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};
use trellis_api::assessment::{Warning, WarningKind};
use trellis_cluster::{AdminError, ClusterContext};
use trellis_consensus::time;
use trellis_queue::{GroupEntry, MisplacedTube, RoutingRule, RoutingTable};
use trellis_rpc::pb;
use trellis_types::{GroupId, TubeName};

use super::{
    adopt::{adopt_in_group, first_misplaced_tube},
    reunion::{AWAITS_SHARDS, reunite},
    stranded,
    table::{commit_table, local_group_entry, other_groups, with_machine},
    version::upper_bound,
    warnings::ShardWarnings,
};

/// How often the leader of group 0 checks whether the other groups have the current table.
const ROLLOUT_INTERVAL: Duration = Duration::from_secs(1);

/// How often a waiting placement checks whether its tubes are empty. Each check scans all tubes of
/// every group.
const PLACEMENT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How often the leader of group 0 contacts the groups that already have the table, to learn of
/// changes to their addresses.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);

/// How often a leader recounts the jobs that its group stores in tubes that another group owns. It
/// does so only while there are some, because only a new table can add such tubes.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(30);

/// Whether the group that sent `reply` has `table`. The version does not show that, because a group
/// that replaces group 0 creates a version of its own.
fn has_table(reply: &pb::AdoptReply, table: &RoutingTable) -> bool {
    reply.table == Some(table.into())
}

/// Sends `table` to all groups, and returns the first reason why its pending rules cannot be
/// committed. With `force`, a tube that is not empty is no such reason.
async fn placement_error(
    context: &ClusterContext,
    table: &RoutingTable,
    force: bool,
) -> Option<AdminError> {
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
    let mut first_error = if force {
        None
    } else {
        local_misplaced.map(|tube| misplaced_tube_error(table, &tube, GroupId(0)))
    };
    for (group, reply) in groups.iter().zip(replies) {
        let group_error = match reply {
            Ok(reply) if !has_table(&reply, table) => Some(AdminError::retryable(format!(
                "shard {} has not accepted the routing table yet",
                group.number
            ))),
            Ok(_) if force => None,
            Ok(reply) => reply.misplaced.map(|misplaced| {
                let tube = MisplacedTube {
                    name: TubeName::parse(&misplaced.tube)
                        .unwrap_or_else(|_| TubeName::default_tube()),
                    jobs: misplaced.jobs,
                    is_queue: misplaced.is_queue,
                };
                misplaced_tube_error(table, &tube, group.number)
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
    force: bool,
) -> Result<(), AdminError> {
    let table = with_machine(context, |machine| machine.routing().cloned()).flatten();
    let Some(table) = table.filter(|table| table.rules().any(|rule| rule.from.is_some())) else {
        return Ok(());
    };
    let deadline = Instant::now() + wait;
    let first_error = loop {
        match placement_error(context, &table, force).await {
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

fn misplaced_tube_error(table: &RoutingTable, tube: &MisplacedTube, group: GroupId) -> AdminError {
    let MisplacedTube {
        name,
        jobs,
        is_queue,
    } = tube;
    if *jobs == 0 && !is_queue {
        return AdminError::permanent(format!(
            "{name} is paused in shard {group}, and a placement would end its pause: resume it first, or \
             move it with `trellis tubes relocate`"
        ));
    }
    // The commands below reach the owner. They would delete its jobs, and leave the stranded ones.
    if table.owner(name) != group {
        return AdminError::permanent(format!(
            "{name} is stranded in shard {group} (jobs: {jobs}): {}",
            stranded::next_step(group)
        ));
    }
    AdminError::permanent(if *is_queue {
        format!(
            "{name} is a queue in shard {group}, and only empty plain tubes can be placed: move it with \
             `trellis tubes relocate`"
        )
    } else {
        format!(
            "{name} has {jobs} job{} in shard {group}, and only empty tubes can be placed: let workers \
             finish its jobs, or move them with `trellis tubes relocate`",
            if *jobs == 1 { "" } else { "s" }
        )
    })
}

/// Keeps the other groups' routing tables, and the addresses in the table, up to date. It also
/// finishes interrupted placements. Only the leader of group 0 in a sharded cluster does this work.
/// The leader of every group also looks for stranded tubes.
pub(crate) async fn run_rollout(context: Arc<ClusterContext>, warnings: Arc<ShardWarnings>) {
    let mut last_scan = None;
    let mut last_replies: HashMap<GroupId, (u64, Instant)> = HashMap::new();
    loop {
        sleep_until(time::next_tick(ROLLOUT_INTERVAL)).await;
        if context.leader_term().is_none() {
            last_replies.clear();
            last_scan = None;
            *warnings.shards_awaited.lock() = None;
            *warnings.jobs_stranded.lock() = None;
            continue;
        }
        warn_of_stranded_tubes(&context, &warnings, &mut last_scan).await;
        if group_0_table(&context).is_none() {
            continue;
        }
        let Ok(_guard) = context.change_lock.try_lock() else {
            continue;
        };
        if let Err(error) = reunite(&context).await {
            let warning = Warning::new(WarningKind::ShardsAwaited, AWAITS_SHARDS, error.reason);
            *warnings.shards_awaited.lock() = Some(warning);
            continue;
        }
        *warnings.shards_awaited.lock() = None;
        if let Err(error) = finish_placement(&context, Duration::ZERO, false).await {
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

/// Updates the warning if it may be outdated. `last_scan` holds the table's version at the previous
/// scan, and its time.
async fn warn_of_stranded_tubes(
    context: &ClusterContext,
    warnings: &ShardWarnings,
    last_scan: &mut Option<(u64, Instant)>,
) {
    let local = with_machine(context, |machine| {
        Some((machine.group(), machine.routing()?.version))
    });
    let Some((group, version)) = local.flatten() else {
        return;
    };
    let has_warning = warnings.jobs_stranded.lock().is_some();
    let is_due = last_scan.is_none_or(|(scanned, at)| {
        scanned != version || (has_warning && at.elapsed() >= RECOUNT_INTERVAL)
    });
    if is_due && let Some(tubes) = stranded::find(context).await {
        *last_scan = Some((version, Instant::now()));
        *warnings.jobs_stranded.lock() = stranded::cause(group, &tubes).map(|cause| {
            Warning::new(WarningKind::JobsStranded, cause, stranded::next_step(group))
        });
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
        newest = upper_bound(newest, reply.routing_version);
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
    // A group that was restored, or that has amended its table, may have another table with the
    // same or a higher version. This one is up to date, so it gets a version above theirs.
    if groups != table.groups || has_diverged {
        let rules = table.rules().cloned().collect();
        let newest = RoutingTable::new(newest, Vec::new(), []);
        commit_table(context, &newest, groups, rules).await?;
    }
    Ok(())
}
