//! Replaces a group with a restored or recovered copy of it, or with an empty cluster
//! (`trellis group replace`).

use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::timeout;
use trellis_cluster::{AdminError, ClusterContext, propose};
use trellis_queue::{GroupEntry, LeaderCommand, Machine, RoutingTable};
use trellis_rpc::{Reachability, pb};
use trellis_types::{GroupId, limits, manual_link};

use super::{
    adopt::{adopt, adopt_in_group, adopt_request, check_admission, send_adopt},
    lineage::Lineage,
    merge::{GroupView, Views},
    replace_report::report,
    reunion::{MERGE_LOG_MESSAGE, Survey},
    table::{commit_replacement, current_table, lists, local_group_entry, set_entry, with_machine},
    version::{AMENDMENT, upper_bound},
};

/// An empty cluster that replaces a lost group skips up to this many job IDs, and at least half as
/// many, because clients may still know those of the lost group. No state survives to show how many
/// that group had assigned.
const LOST_IDS_MAX: u64 = limits::JOB_ID_MAX / 2;

/// How long a connection attempt may take, including the name resolution.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes the cluster at `address` the group `number` in this group's routing table. It needs no
/// consent from that cluster, so groups that were all restored can be reunited in any order.
pub(super) async fn replace(
    context: &ClusterContext,
    number: GroupId,
    address: &str,
    is_empty: bool,
    force: bool,
) -> Result<String, AdminError> {
    let guard = context.change_lock.lock().await;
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
    // A new leader may not have applied the latest table yet, and an amendment would overwrite it.
    propose(context, vec![LeaderCommand::Tick])
        .await
        .map_err(AdminError::retryable)?;
    let local = local_group_entry(context, local_group)?;
    let ours = GroupView::new(local_group, &adopt_in_group(context, &local, None).await?);
    let target = adopt(context, address, number, None).await?;
    let theirs = GroupView::new(number, &target);
    // An earlier attempt may have turned the empty cluster into this group already.
    let has_joined = lists(&theirs.table, number, theirs.entry.cluster_id)
        && theirs.lineage.trusts(local.cluster_id);
    let replacement = Replacement {
        context,
        address,
        target: &target,
        ours: &ours,
        theirs: &theirs,
        is_empty: is_empty && !has_joined,
        force,
    };
    let (group_0, other) = if number == GroupId(0) {
        replacement.accept_group_0().await?;
        (&theirs, &ours)
    } else {
        replacement.accept_other_group().await?;
        (&ours, &theirs)
    };
    // The rollout needs the lock to distribute the table.
    drop(guard);
    let mut done =
        format!("shard {local_group} now uses the cluster at {address} as shard {number}");
    // The merge can happen before or after this command, and can change the rules of a third group.
    if group_0.lineage.parent().is_some() {
        done.push_str(&format!(
            "\nshard 0 merges the routing tables in the background once all shards have accepted it; for every rule \
             that this drops, search the logs of its nodes for \"{MERGE_LOG_MESSAGE}\""
        ));
    }
    Ok(match report(context, group_0, other).await {
        Ok(lines) => format!("{done}\n{}", lines.join("\n")),
        Err(error) => format!(
            "{done}\nnot finished: repeat this command, because its result could not be checked: {error}"
        ),
    })
}

/// This cluster, and the one at `address` that it is to accept.
struct Replacement<'a> {
    context: &'a ClusterContext,
    address: &'a str,
    target: &'a pb::AdoptReply,
    ours: &'a GroupView,
    theirs: &'a GroupView,
    is_empty: bool,
    force: bool,
}

impl Replacement<'_> {
    async fn accept_group_0(&self) -> Result<(), AdminError> {
        let Self {
            context,
            ours,
            theirs,
            ..
        } = *self;
        let mut table = ours.table.clone();
        self.check(&table, ours.lineage.has_replaced(theirs.entry.cluster_id))
            .await?;
        set_entry(&mut table.groups, theirs.entry.clone());
        if table == ours.table {
            return Ok(());
        }
        table.version += AMENDMENT;
        let replaced = ours.lineage.replaced_by(&theirs.lineage, GroupId(0));
        commit_replacement(context, table, replaced).await
    }

    async fn accept_other_group(&self) -> Result<(), AdminError> {
        let Self {
            context,
            ours,
            theirs,
            ..
        } = *self;
        let number = theirs.entry.number;
        // The other groups may know of clusters that a restored table lacks.
        let mut views = if ours.is_up_to_date() {
            Views {
                group_0: ours.clone(),
                others: Vec::new(),
            }
        } else {
            Survey::take(context, &ours.entry).await?.views
        };
        self.check(&views.merged(), views.is_replaced(theirs.entry.cluster_id))
            .await?;
        // A copy that does not accept this cluster yet will admit it when it does.
        if theirs.lineage.trusts(ours.entry.cluster_id) {
            check_admission(context, self.address).await?;
        }
        views.others.push(theirs.clone());
        let mut table = current_table(context)?;
        // A group that the table lacks was added after the backup, which may even precede the first
        // table. Naming the parent as group 0 marks the table as outdated.
        if table.group(number).is_none()
            && let Some(cluster_id) = ours.lineage.parent()
        {
            set_entry(
                &mut table.groups,
                GroupEntry {
                    cluster_id,
                    ..ours.entry.clone()
                },
            );
        }
        set_entry(&mut table.groups, theirs.entry.clone());
        if lists(&table, GroupId(0), ours.entry.cluster_id) {
            // The other group ignores a table unless its version is above its own.
            table.version = upper_bound(table.version, self.target.routing_version) + 1;
        } else {
            table.version += AMENDMENT;
        }
        // An empty cluster must skip the lost group's job IDs before the table is committed. From
        // then on, it would also accept the table from the periodic rollout, which skips none.
        if self.is_empty {
            self.initialize_empty(table.clone()).await?;
        }
        commit_replacement(context, table, views.predecessors(&theirs.entry)).await
    }

    async fn initialize_empty(&self, mut table: RoutingTable) -> Result<(), AdminError> {
        if !self.ours.is_up_to_date() {
            set_entry(&mut table.groups, self.ours.entry.clone());
            // Revision 0 keeps these restored rules from passing for those of a surviving group.
            table.version = AMENDMENT;
        }
        let request = pb::AdoptRequest {
            skip_ids: LOST_IDS_MAX - self.target.cluster_low % (LOST_IDS_MAX / 2),
            ..adopt_request(self.theirs.entry.number, Some(&table))
        };
        send_adopt(self.context, self.address, request).await?;
        Ok(())
    }

    /// Checks that the cluster may take its place in `table`. `is_replaced` says whether a group
    /// has recorded a successor of it.
    async fn check(&self, table: &RoutingTable, is_replaced: bool) -> Result<(), AdminError> {
        let number = self.theirs.entry.number;
        if self.is_empty {
            check_empty_replacement(table, number, self.address, self.target)?;
        } else {
            check_copy(
                &self.ours.lineage,
                table,
                number,
                self.address,
                self.target,
                is_replaced,
            )?;
        }
        if let Some(current) = table.group(number)
            && current.cluster_id != self.theirs.entry.cluster_id
        {
            let mut checks = Vec::new();
            for address in &current.addresses {
                checks.push(self.check_not_serving(current, address));
            }
            try_join_all(checks).await?;
        }
        Ok(())
    }

    /// Refuses if the group `current` is serving at `address`, or may be.
    async fn check_not_serving(
        &self,
        current: &GroupEntry,
        address: &str,
    ) -> Result<(), AdminError> {
        let number = current.number;
        let reason = match adopt(self.context, address, number, None).await {
            Ok(reply) => {
                let is_current = [reply.cluster_high, reply.cluster_low] == current.cluster_id;
                // The original of a test restore responds too, but does not trust this copy.
                if !is_current || !Lineage::remote(&reply).trusts(self.ours.entry.cluster_id) {
                    return Ok(());
                }
                format!(
                    "shard {number} is still serving at {} (jobs: {}): check the shard number and --addr; to give up \
                     those jobs, stop its nodes and repeat this command",
                    reply.addresses.join(", "),
                    reply.jobs
                )
            }
            Err(error) => {
                let is_reused = self.target.addresses.iter().any(|new| new == address);
                if self.force || is_reused || !may_be_running(self.context, address).await {
                    return Ok(());
                }
                format!(
                    "cannot tell whether shard {number} is still serving, because {address} accepts connections but \
                     gives no usable answer ({error}): check the process there and the TLS settings of both shards; if \
                     it is a node of the old shard, stop it; if you are sure that it is not, pass --force"
                )
            }
        };
        Err(AdminError::permanent(reason))
    }
}

async fn may_be_running(context: &ClusterContext, address: &str) -> bool {
    let result = timeout(CONNECT_TIMEOUT, context.peers.probe(address)).await;
    result.is_ok_and(Reachability::may_be_running)
}

/// Checks that `target` is a copy of the group `number` of this sharded cluster, and has not been
/// replaced itself.
fn check_copy(
    ours: &Lineage,
    table: &RoutingTable,
    number: GroupId,
    address: &str,
    target: &pb::AdoptReply,
    is_replaced: bool,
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
    } else if !ours.is_related_to(&Lineage::remote(target)) {
        format!(
            "the cluster at {address} is not a copy of shard {number} of this cluster, but of an unrelated one"
        )
    } else if is_replaced {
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
        format!(
            "shard 0 stores the routing table, so an empty cluster cannot replace it: restore any backup of it, or \
             import backups of the other shards into a new cluster (see {})",
            manual_link("docs/operations/sharding.md#give-up-a-lost-shard")
        )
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
