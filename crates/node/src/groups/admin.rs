//! Administrative commands that add, replace and remove groups, and place tubes.
//!
//! Any node accepts a change and forwards it to the leader of group 0, which executes it. The
//! exception is a replacement of group 0, which the leader of the receiving node's own group
//! executes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tokio::{sync::MutexGuard, time::timeout};
use tonic::{Code, Status};
use trellis_cluster::{
    AdminError, ClusterContext, HOPS_MAX, change_reply, forward_target, no_leader_reply,
};
use trellis_queue::{GroupEntry, RoutingRule, RoutingTable};
use trellis_rpc::pb::{
    self,
    group_change_request::{self, GroupChange},
};
use trellis_types::{GroupId, QueuePattern, limits, shell_word};

use super::{
    adopt::{
        absent_group_advice, adopt, adopt_in_group, check_admission, stranded_in_group,
        wait_for_feature_level,
    },
    replace::replace,
    reunion::{AWAITS_SHARDS, reunite},
    rollout, stranded,
    table::{commit_table, current_table, format_groups, link_client, rules, with_machine},
};
use crate::tasks::unrouted::RECONNECT_GRACE;

/// The timeout for a forwarded change.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(40);

/// The longest wait of a placement. With the calls to the other groups, it must end within
/// [`FORWARD_TIMEOUT`].
const PLACEMENT_WAIT_MAX_S: u32 = 20;

/// A description of the completed change for the operator, or the reason why it failed.
type ChangeResult = Result<String, AdminError>;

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
        Err(status) => Err(AdminError::retryable(status.message())),
    }
}

/// Executes a change if this node is the responsible leader. Otherwise forwards it to group 0 or to
/// this group's leader.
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
                return Ok(change_reply(Err(AdminError::permanent(
                    "this version does not support the requested change; upgrade the node",
                ))));
            };
            return Ok(change_reply(execute_change(context, change).await));
        }
        None => match forward_target(context, request.hops_left) {
            Some((_, address)) => vec![address],
            None => return Ok(no_leader_reply(context)),
        },
    };
    let Some(hops_left) = request.hops_left.checked_sub(1) else {
        return Ok(change_reply(Err(AdminError::retryable(
            "shard 0 currently has no leader",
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
            Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
                return Ok(change_reply(Err(AdminError::permanent(format!(
                    "shard 0 at {address} does not accept this shard; after a restore or recovery, send `trellis group \
                     replace` to a node of shard 0, unless it is only a test"
                )))));
            }
            Ok(Err(_)) => {}
            // The change may have been applied, so it is not sent to the next address.
            Err(_) => break,
        }
    }
    Ok(change_reply(Err(AdminError::retryable(format!(
        "no node of shard 0 responds at {}; {}",
        addresses.join(", "),
        absent_group_advice(GroupId(0))
    )))))
}

async fn execute_change(context: &Arc<ClusterContext>, change: GroupChange) -> ChangeResult {
    wait_for_feature_level(context).await?;
    match change {
        GroupChange::Add(address) => add(context, &address).await,
        GroupChange::Remove(number) => remove(context, group_id(number)?).await,
        GroupChange::Replace(group_change_request::Replace {
            number,
            address,
            empty,
            force,
        }) => replace(context, group_id(number)?, &address, empty, force).await,
        GroupChange::Place(group_change_request::Place {
            pattern,
            to,
            wait_s,
            force,
        }) => {
            let to = to.into_iter().map(group_id).collect::<Result<_, _>>()?;
            place(context, pattern, to, wait_s, force).await
        }
    }
}

fn group_id(number: u32) -> Result<GroupId, AdminError> {
    let number = u16::try_from(number).ok();
    let number = number.filter(|number| *number < limits::GROUPS_MAX);
    number.map(GroupId).ok_or_else(|| {
        AdminError::permanent(format!(
            "shard numbers range from 0 to {}",
            limits::GROUPS_MAX - 1
        ))
    })
}

/// Takes `change_lock`, unless the table is a restored one that cannot be updated yet.
async fn lock_current_table(context: &ClusterContext) -> Result<MutexGuard<'_, ()>, AdminError> {
    let guard = context.change_lock.lock().await;
    reunite(context).await.map_err(|error| AdminError {
        reason: format!("{AWAITS_SHARDS}: {error}"),
        retryable: error.retryable,
    })?;
    Ok(guard)
}

async fn add(context: &Arc<ClusterContext>, address: &str) -> ChangeResult {
    let _guard = lock_current_table(context).await?;
    let target = adopt(context, address, GroupId(0), None).await?;
    let cluster_id = [target.cluster_high, target.cluster_low];
    let table = current_table(context)?;
    if let Some(existing) = table
        .groups
        .iter()
        .find(|group| group.cluster_id == cluster_id)
    {
        return Err(AdminError::permanent(match existing.number {
            GroupId(0) => {
                format!("{address} is a node of shard 0; a new shard must be a separate cluster")
            }
            number if existing.addresses.is_empty() => format!(
                "{address} is a node of the removed shard {number}, which cannot be added again: restart its nodes \
                 with empty data directories"
            ),
            number => format!("{address} is already a node of shard {number}"),
        }));
    }
    if target.routing_version > 0 {
        return Err(AdminError::permanent(format!(
            "the cluster at {address} is or was a shard: reconnect a restored shard with `trellis group replace`, and \
             start a new one with empty data directories"
        )));
    }
    if !target.is_fresh {
        return Err(AdminError::permanent(format!(
            "the cluster at {address} has or had jobs whose IDs clients may know: a new shard must start with empty \
             data directories"
        )));
    }
    let last = table.groups.iter().map(|group| group.number.0).max();
    let number = group_id(u32::from(last.unwrap_or_default()) + 1)?;
    check_admission(context, address).await?;
    let mut groups = table.groups.clone();
    let nodes = match target.addresses.len() {
        1 => "1 node".to_owned(),
        count => format!("{count} nodes"),
    };
    groups.push(GroupEntry {
        number,
        cluster_id,
        addresses: target.addresses,
    });
    let table = commit_table(context, &table, groups, rules(&table)).await?;
    adopt(context, address, number, Some(&table)).await?;
    // Clients that connected before there was a routing table see only their own group. Wait until
    // those without a running job have been disconnected.
    tokio::time::sleep(RECONNECT_GRACE + Duration::from_millis(500)).await;
    Ok(format!(
        "added shard {number} with {nodes}; when the running jobs have finished, assign tubes to it with `trellis tubes place`"
    ))
}

async fn remove(context: &Arc<ClusterContext>, number: GroupId) -> ChangeResult {
    let _guard = lock_current_table(context).await?;
    let table = current_table(context)?;
    let existing = table.group(number).filter(|_| number != GroupId(0));
    let Some(entry) = existing.filter(|group| !group.addresses.is_empty()) else {
        return Err(AdminError::permanent(match number {
            GroupId(0) => "shard 0 stores the routing table and cannot be removed".to_owned(),
            _ => format!("shard {number} does not exist"),
        }));
    };
    if let Some(rule) = table.rules().find(|rule| rule.to.contains(&number)) {
        return Err(AdminError::permanent(format!(
            "{} belongs to shard {number}: assign it to another shard first, with `trellis tubes place` or `unplace`",
            rule.pattern
        )));
    }
    let target = adopt_in_group(context, entry, None).await?;
    if target.jobs > 0 {
        // The group owns no tubes, so no worker would finish these jobs.
        let tubes = stranded_in_group(context, entry).await.unwrap_or_default();
        let advice = stranded::describe(number, &tubes).unwrap_or_else(|| {
            "assign their tubes to it again, and let workers finish them".to_owned()
        });
        return Err(AdminError::permanent(format!(
            "shard {number} still has jobs ({}); {advice}",
            target.jobs
        )));
    }
    let mut groups = table.groups.clone();
    // The number stays allocated, because clients may still refer to the group's job IDs.
    for group in groups.iter_mut().filter(|group| group.number == number) {
        group.addresses.clear();
    }
    commit_table(context, &table, groups, rules(&table)).await?;
    Ok(format!("removed shard {number}; its nodes can be stopped"))
}

/// Assigns the tubes that match `pattern` to the groups in `to`. An empty `to` removes the rule, so
/// that the other rules apply. For up to `wait_s` seconds, it holds back puts to these tubes while
/// it waits for them to become empty. With `force`, a stranded tube need not be empty.
async fn place(
    context: &Arc<ClusterContext>,
    pattern: String,
    to: Vec<GroupId>,
    wait_s: u32,
    force: bool,
) -> ChangeResult {
    if wait_s > PLACEMENT_WAIT_MAX_S {
        return Err(AdminError::permanent(format!(
            "a placement can wait for at most {PLACEMENT_WAIT_MAX_S} s"
        )));
    }
    if !QueuePattern::new(&pattern).is_valid_in_rule() {
        return Err(AdminError::permanent(format!(
            "invalid pattern {pattern:?}; expected a tube name, or a prefix followed by *"
        )));
    }
    let _guard = lock_current_table(context).await?;
    // First complete or roll back any placement that a previous leader started.
    let previous_placement = rollout::finish_placement(context, Duration::ZERO, false).await;
    let table = current_table(context)?;
    if table.rules().any(|rule| rule.from.is_some()) {
        return Err(previous_placement
            .err()
            .unwrap_or_else(|| AdminError::retryable("another placement is in progress")));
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
        return Err(AdminError::permanent(
            "the shard does not exist; see `trellis group list`",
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
        return Err(AdminError::permanent(format!(
            "{pattern} has no placement rule; see `trellis group list`"
        )));
    }
    if rules.len() >= limits::ROUTING_RULES_MAX {
        return Err(AdminError::permanent(format!(
            "the limit of {} placement rules has been reached; replace several with one prefix rule",
            limits::ROUTING_RULES_MAX
        )));
    }
    let mut remaining_step = String::new();
    if force {
        let owner = check_forced_placement(context, &table, &pattern, &to).await?;
        remaining_step = format!(
            "; its jobs in shard {owner} wait until you have emptied the tube, or deleted the queue, and run \
             `trellis tubes place {word} --group {owner}`",
            word = shell_word(&pattern)
        );
    }
    rules.push(RoutingRule {
        pattern: pattern.clone(),
        to: to.clone(),
        from: Some(old_rule.map(|rule| rule.to).unwrap_or_default()),
    });
    commit_table(context, &table, table.groups.clone(), rules).await?;
    rollout::finish_placement(context, Duration::from_secs(wait_s.into()), force).await?;
    Ok(if to.is_empty() {
        format!("removed the rule for {pattern}; the remaining rules now apply to its tubes")
    } else {
        format!(
            "{pattern} now belongs to {}{remaining_step}",
            format_groups(&to)
        )
    })
}

/// Checks that `pattern` is one tube, which is stranded in the one group `to`. Returns its owner.
async fn check_forced_placement(
    context: &ClusterContext,
    table: &RoutingTable,
    pattern: &str,
    to: &[GroupId],
) -> Result<u32, AdminError> {
    if let [number] = to
        && let Some(group) = table.group(*number)
    {
        let tubes = stranded_in_group(context, group).await?;
        if let Some(tube) = tubes.named.iter().find(|tube| tube.name == pattern) {
            return Ok(tube.owner);
        }
    }
    Err(AdminError::permanent(
        "--force requires one shard, and one tube that the status of that shard names as stranded",
    ))
}
