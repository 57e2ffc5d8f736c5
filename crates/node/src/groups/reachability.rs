//! Checks regularly whether this node can reach each other group, for its status and metrics.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use tokio::time::{sleep_until, timeout};
use tonic::Code;
use trellis_api::admin::UnreachableGroup;
use trellis_consensus::time;
use trellis_queue::GroupEntry;
use trellis_rpc::pb;
use trellis_types::GroupId;

use super::Groups;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps [`Groups::unreachable`] and the groups' feature levels up to date, once the cluster is
/// sharded.
pub(crate) async fn check_other_groups(groups: Groups) {
    let mut tables = groups.data_plane.0.sharding.subscribe();
    if tables.wait_for(Option::is_some).await.is_err() {
        return;
    }
    loop {
        sleep_until(time::next_tick(CHECK_INTERVAL)).await;
        let Some((home, table)) = groups.routing() else {
            continue;
        };
        let others: Vec<_> = (table.groups.iter())
            .filter(|group| group.number != home && !group.addresses.is_empty())
            .collect();
        let checks = others.iter().map(|group| check_group(&groups, home, group));
        let results = join_all(checks.collect::<Vec<_>>()).await;
        let mut levels = BTreeMap::new();
        let mut unreachable = Vec::new();
        for (group, result) in others.iter().zip(results) {
            match result {
                Ok(level) => levels.extend(level.map(|level| (group.number, level))),
                Err(failure) => unreachable.push(failure),
            }
        }
        *groups.levels.lock() = levels;
        *groups.unreachable.lock() = unreachable;
    }
}

/// Probes the group's nodes in turn until one serves clients, and returns its feature level.
async fn check_group(
    groups: &Groups,
    home: GroupId,
    group: &GroupEntry,
) -> Result<Option<u32>, UnreachableGroup> {
    let number = group.number;
    let mut reason = None;
    for address in groups.addresses(group) {
        let probe = async {
            let mut client = groups.client(number, address)?;
            client.probe(pb::ProbeRequest {}).await
        };
        match timeout(CHECK_TIMEOUT, probe).await {
            Ok(Ok(reply)) => {
                let reply = reply.into_inner();
                let cluster_id = [reply.cluster_high, reply.cluster_low];
                reason = Some(if cluster_id != [0, 0] && cluster_id != group.cluster_id {
                    format!(
                        "another copy of it runs at {address}; to use that copy, run `trellis group replace {number} \
                         {address}`"
                    )
                } else if reply.node == 0 {
                    format!(
                        "{address} responds, but serves no clients; the shard may have lost its quorum"
                    )
                } else {
                    return Ok(reply.feature_level);
                });
            }
            // A node that supports only feature level 2 has no `Probe` call.
            Ok(Err(status)) if status.code() == Code::Unimplemented => return Ok(None),
            Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
                reason = Some(format!(
                    "the cluster at {address} does not accept this one as shard {home}; after a restore or recovery, \
                     run `trellis group replace`"
                ));
            }
            _ => {}
        }
    }
    let addresses = group.addresses.join(", ");
    Err(UnreachableGroup {
        group: number,
        reason: reason.unwrap_or_else(|| format!("no node responds at {addresses}")),
    })
}
