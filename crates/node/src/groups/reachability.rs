//! Checks regularly whether this node can reach each other group. The results decide which groups
//! are [down](super::outages), and appear in the node's status and metrics.

use std::time::Duration;

use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tokio::time::{sleep, sleep_until, timeout};
use tonic::Code;
use tracing::{info, warn};
use trellis_consensus::time;
use trellis_queue::GroupEntry;
use trellis_rpc::{is_not_admitted, pb};
use trellis_types::GroupId;

use super::{Groups, adopt::describe_not_admitted, outages::CheckFailure};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The interval after a failed check. Commands may be refused until a check succeeds.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long one node of a group may take before the next is asked too.
const NEXT_NODE_DELAY: Duration = Duration::from_millis(100);

/// Keeps the outages and the groups' feature levels up to date, once the cluster is sharded.
pub(crate) async fn check_other_groups(groups: Groups) {
    let sharding = &groups.data_plane.0.sharding;
    let mut tables = sharding.subscribe();
    let mut previous = Vec::new();
    while let Ok(routing) = tables
        .wait_for(Option::is_some)
        .await
        .map(|now| now.clone())
    {
        let Some((home, table)) = routing else {
            continue;
        };
        // What is known of a group no longer holds once it has been replaced or has moved.
        let is_unchanged = |number| {
            table
                .group(number)
                .is_some_and(|new| previous.contains(new))
        };
        sharding.outages.retain(is_unchanged);
        groups
            .levels
            .lock()
            .retain(|number, _| is_unchanged(*number));
        previous.clone_from(&table.groups);

        // Each group has its own loop, so that a frozen one does not delay the return of another.
        let is_other = |group: &&GroupEntry| group.number != home && !group.addresses.is_empty();
        let others = table.groups.iter().filter(is_other);
        let watchers: Vec<_> = others
            .map(|group| watch_group(&groups, home, group))
            .collect();
        let has_other_groups = !watchers.is_empty();
        let change =
            tables.wait_for(|new| new.as_ref().is_none_or(|(_, new)| new.groups != previous));
        tokio::select! {
            biased;
            changed = change => {
                if changed.is_err() {
                    return;
                }
            }
            _ = join_all(watchers), if has_other_groups => {}
        }
    }
}

/// Never returns.
async fn watch_group(groups: &Groups, home: GroupId, group: &GroupEntry) {
    let context = &groups.data_plane.0;
    let outages = &context.sharding.outages;
    let shard = group.number;
    let mut interval = CHECK_INTERVAL;
    loop {
        sleep_until(time::next_tick(interval)).await;
        let started_at = time::now();
        match check_group(groups, home, group).await {
            Ok(level) => {
                interval = CHECK_INTERVAL;
                groups.set_level(shard, level);
                if outages.on_successful_check(shard) {
                    info!(%shard, "the shard is reachable again");
                }
            }
            Err(failure) => {
                interval = RECHECK_INTERVAL;
                groups.set_level(shard, None);
                let why = failure.reason.clone();
                let limit = context.settings.commit_timeout;
                if outages.on_failed_check(shard, failure, started_at, time::now(), limit) {
                    warn!(%shard, why, "the shard is down; refusing its commands until it returns");
                }
            }
        }
    }
}

/// Probes the group's nodes until one serves clients, and returns its feature level.
async fn check_group(
    groups: &Groups,
    home: GroupId,
    group: &GroupEntry,
) -> Result<Option<u32>, CheckFailure> {
    let mut probes = FuturesUnordered::new();
    for (position, address) in (0..).zip(groups.addresses(group)) {
        probes.push(async move {
            sleep(NEXT_NODE_DELAY * position).await;
            check_node(groups, home, group, address).await
        });
    }
    let mut failure = None;
    while let Some(result) = probes.next().await {
        match result {
            Ok(level) => return Ok(level),
            Err(cause) => failure = failure.or(cause),
        }
    }
    Err(failure.unwrap_or_else(|| CheckFailure {
        reason: format!("no node responds at {}", group.addresses.join(", ")),
        is_other_copy: false,
    }))
}

/// The error is `None` if the node does not respond.
async fn check_node(
    groups: &Groups,
    home: GroupId,
    group: &GroupEntry,
    address: &str,
) -> Result<Option<u32>, Option<CheckFailure>> {
    let number = group.number;
    let probe = async {
        let mut client = groups.client(number, address)?;
        client.probe(pb::ProbeRequest {}).await
    };
    let reply = match timeout(CHECK_TIMEOUT, probe).await {
        Ok(Ok(reply)) => reply.into_inner(),
        Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
            return Err(Some(CheckFailure {
                reason: format!(
                    "the cluster at {address} does not accept this one as shard {home}; after a restore or recovery, \
                     run `trellis group replace`, unless it is only a test"
                ),
                is_other_copy: false,
            }));
        }
        Ok(Err(status)) if is_not_admitted(&status) => {
            return Err(Some(CheckFailure {
                reason: describe_not_admitted(&groups.context, address),
                is_other_copy: false,
            }));
        }
        Ok(Err(_)) | Err(_) => return Err(None),
    };
    let cluster_id = [reply.cluster_high, reply.cluster_low];
    let is_other_copy = cluster_id != group.cluster_id;
    let reason = if is_other_copy {
        format!(
            "another copy of it runs at {address}; to use that copy, run `trellis group replace {number} {address}`"
        )
    } else if reply.node == 0 {
        format!("{address} responds, but serves no clients; the shard may have lost its quorum")
    } else {
        return Ok(reply.feature_level);
    };
    Err(Some(CheckFailure {
        reason,
        is_other_copy,
    }))
}
