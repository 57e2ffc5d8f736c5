//! Replaces a group with a restored or recovered copy of it, or with an empty cluster
//! (`trellis group replace`).

use trellis_cluster::{AdminError, ClusterContext, HOPS_MAX, propose};
use trellis_queue::{Feature, GroupEntry, LeaderCommand, Machine, RoutingTable};
use trellis_rpc::pb;
use trellis_types::{GroupId, limits};

use super::{
    lineage::Lineage,
    rollout::{self, adopt},
    table::{
        commit_table, current_table, local_group_entry, member_addresses, rules, with_machine,
    },
};

/// An empty cluster that replaces a lost group skips up to this many job IDs, and at least half as
/// many, because clients may still know those of the lost group. No state survives to show how many
/// that group had assigned.
const LOST_IDS_MAX: u64 = limits::JOB_ID_MAX / 2;

/// Makes the cluster at `address` the group `number` in this group's routing table. It needs no
/// consent from that cluster, so groups that were all restored can be reunited in any order.
pub(super) async fn replace(
    context: &ClusterContext,
    number: GroupId,
    address: &str,
    is_empty: bool,
) -> Result<String, AdminError> {
    let _guard = context.change_lock.lock().await;
    let local_group = with_machine(context, Machine::group).unwrap_or_default();
    if number == local_group {
        return Err(AdminError::permanent(format!(
            "this node belongs to shard {number}: send the command to a node of another shard{}",
            match number {
                GroupId(0) =>
                    ", and repeat it for every other shard, because each has recorded the identity of shard 0",
                _ => "",
            }
        )));
    }
    let table = current_table(context)?;
    let target = adopt(context, address, number, None).await?;
    let local = context.cluster().and_then(|cluster| {
        with_machine(context, |machine| {
            (Lineage::local(machine, cluster), machine.feature_level())
        })
    });
    let (ours, level) =
        local.ok_or_else(|| AdminError::retryable("this node is still starting"))?;
    if is_empty {
        check_empty_replacement(&table, number, address, &target)?
    } else {
        check_copy(&ours, &table, number, address, &target)?
    }
    let theirs = Lineage::remote(&target);
    let replaced = ours.replaced_by(&theirs, number);
    let is_mutual = is_empty
        || is_older_shard(&target)
        || context
            .cluster()
            .is_some_and(|cluster| theirs.trusts(cluster.halves()));
    let mut groups = table.groups.clone();
    // A restored group 0 does not list the groups that were added after its backup.
    groups.retain(|group| group.number != number);
    groups.push(GroupEntry {
        number,
        cluster_id: [target.cluster_high, target.cluster_low],
        addresses: target.addresses,
    });
    groups.sort_by_key(|group| group.number);
    if Feature::ReplacedClusters.is_enabled_at(level) && !replaced.is_empty() {
        let commands = replaced.into_iter().map(LeaderCommand::RecordReplaced);
        let proposed = propose(context, commands.collect()).await;
        proposed.map_err(AdminError::retryable)?;
    }
    let done = format!("shard {local_group} now uses the cluster at {address} as shard {number}");
    if number == GroupId(0) {
        if groups != table.groups {
            commit_table(context, &table, groups, rules(&table)).await?;
        }
        return Ok(if is_mutual {
            done
        } else {
            with_remaining_step(context, &done, local_group, number)
        });
    }
    // A restored group 0 may not have recorded its new identity yet.
    groups[0] = local_group_entry(context, GroupId(0))?;
    // The other group ignores a table unless its version is above its own.
    let newest = RoutingTable::new(table.version.max(target.routing_version), Vec::new(), []);
    let request = |table: &RoutingTable, skip_ids| pb::AdoptRequest {
        group: number.0.into(),
        table: Some(table.into()),
        hops_left: HOPS_MAX,
        skip_ids,
    };
    // An empty cluster must skip the lost group's job IDs before the table is committed. From then
    // on, it would also accept the table from the periodic rollout, which skips none.
    if is_empty {
        let next = RoutingTable::new(newest.version + 1, groups.clone(), rules(&table));
        let skip_ids = LOST_IDS_MAX - target.cluster_low % (LOST_IDS_MAX / 2);
        rollout::send_adopt(context, address, request(&next, skip_ids)).await?;
    }
    let table = commit_table(context, &newest, groups, rules(&table)).await?;
    if !is_mutual {
        return Ok(with_remaining_step(context, &done, local_group, number));
    }
    rollout::send_adopt(context, address, request(&table, 0)).await?;
    Ok(done)
}

/// Whether the reply comes from a group of an older release. That reports no table, but it responds
/// only to the groups that it lists.
fn is_older_shard(reply: &pb::AdoptReply) -> bool {
    reply.table.is_none() && reply.routing_version > 0
}

/// Adds to `done` the command with which the group `other` accepts this cluster.
fn with_remaining_step(
    context: &ClusterContext,
    done: &str,
    own: GroupId,
    other: GroupId,
) -> String {
    let address = member_addresses(context)
        .into_iter()
        .next()
        .unwrap_or_default();
    format!(
        "{done}; shard {other} does not know this cluster yet: send `trellis group replace {own} {address}` to one of \
         its nodes"
    )
}

/// Checks that `target` is a copy of the group `number` of this sharded cluster, and has not been
/// replaced itself.
fn check_copy(
    ours: &Lineage,
    table: &RoutingTable,
    number: GroupId,
    address: &str,
    target: &pb::AdoptReply,
) -> Result<(), AdminError> {
    let entry = table.group(number);
    let reason = if target.group != u32::from(number.0) {
        match entry {
            None => format!("cannot replace shard {number}: it does not exist"),
            Some(_) => format!(
                "the cluster at {address} is shard {}, not a copy of shard {number}: restore a backup of the shard \
                 that you are replacing, or pass --empty to start it again without its jobs",
                target.group
            ),
        }
    } else if !is_older_shard(target) && !ours.is_related_to(&Lineage::remote(target)) {
        format!(
            "the cluster at {address} is not a copy of shard {number} of this cluster, but of an unrelated one"
        )
    } else if ours.has_replaced([target.cluster_high, target.cluster_low]) {
        format!(
            "the cluster at {address} was shard {number}, but has been replaced: stop it; to return to its data, \
             restore a backup of it"
        )
    } else {
        return Ok(());
    };
    Err(AdminError::permanent(reason))
}

fn check_empty_replacement(
    table: &RoutingTable,
    number: GroupId,
    address: &str,
    target: &pb::AdoptReply,
) -> Result<(), AdminError> {
    let reason = if number == GroupId(0) {
        "shard 0 stores the routing table, so an empty cluster cannot replace it".to_owned()
    } else if table
        .group(number)
        .is_none_or(|entry| entry.addresses.is_empty())
    {
        format!("cannot replace shard {number}: it does not exist")
    } else if !target.is_fresh || target.routing_version > 0 {
        format!("the cluster at {address} is not empty: it has or had jobs, or is a shard")
    } else {
        return Ok(());
    };
    Err(AdminError::permanent(reason))
}
