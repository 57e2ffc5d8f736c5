//! Both ends of the `Adopt` call, which gives a group a routing table and reads its status.

use std::time::Duration;

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;
use tonic::{Code, Status};
use trellis_cluster::{AdminError, ClusterContext, HOPS_MAX, forward_target, propose};
use trellis_queue::{
    GroupEntry, LeaderCommand, Machine, MisplacedTube, RoutingTable, SERVING_LEVEL, TubeCursor,
};
use trellis_rpc::{
    is_not_admitted,
    pb::{self, adopt_reply},
};
use trellis_types::{GroupId, limits, manual_link};

use super::{
    stranded,
    table::{decode_table, link_client, member_addresses, with_machine},
};

/// How long a group may take to respond. It is short because puts to a tube that is being placed
/// wait for it.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to wait for a newly bootstrapped cluster to set its feature level. This must be less
/// than [`ADOPT_TIMEOUT`].
const FEATURE_LEVEL_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends `table` to the cluster at `address`, as group `number`, and returns that cluster's status.
/// Without a table, it only queries the status.
pub(super) async fn adopt(
    context: &ClusterContext,
    address: &str,
    number: GroupId,
    table: Option<&RoutingTable>,
) -> Result<pb::AdoptReply, AdminError> {
    // An operator has typed this address, and may have given the client or admin port.
    let advice = "; expected a peer address (port 11301 by default)";
    call_adopt(context, address, adopt_request(number, table), advice).await
}

pub(super) fn adopt_request(number: GroupId, table: Option<&RoutingTable>) -> pb::AdoptRequest {
    pb::AdoptRequest {
        group: number.0.into(),
        table: table.map(Into::into),
        hops_left: HOPS_MAX,
        skip_ids: 0,
        find_stranded: false,
        requires_admission: false,
    }
}

/// Fails unless the cluster at `address` admits this node, as it must before it accepts a table.
pub(super) async fn check_admission(
    context: &ClusterContext,
    address: &str,
) -> Result<(), AdminError> {
    let request = pb::AdoptRequest {
        requires_admission: true,
        ..adopt_request(GroupId(0), None)
    };
    send_adopt(context, address, request).await.map(drop)
}

/// Says how to make the cluster at `address` admit this one.
pub(super) fn describe_not_admitted(context: &ClusterContext, address: &str) -> String {
    let own = context.membership().members.remove(&context.id());
    let own = own.map_or_else(|| "HOST:PORT".to_owned(), |member| member.address);
    format!(
        "the cluster at {address} has not admitted this one: run `trellis member trust {own}` on one of its nodes"
    )
}

/// Sends `request` to an address at which a node has responded before.
pub(super) async fn send_adopt(
    context: &ClusterContext,
    address: &str,
    request: pb::AdoptRequest,
) -> Result<pb::AdoptReply, AdminError> {
    call_adopt(context, address, request, "").await
}

/// `advice` ends the error if the call fails.
async fn call_adopt(
    context: &ClusterContext,
    address: &str,
    request: pb::AdoptRequest,
    advice: &str,
) -> Result<pb::AdoptReply, AdminError> {
    let response = async { link_client(context, address)?.adopt(request).await };
    let reply = match timeout(ADOPT_TIMEOUT, response).await {
        Ok(Ok(reply)) => reply.into_inner(),
        Ok(Err(status)) if is_not_admitted(&status) => {
            return Err(AdminError::retryable(describe_not_admitted(
                context, address,
            )));
        }
        Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
            return Err(AdminError::retryable(format!(
                "the cluster at {address} does not accept this one: {}",
                status.message()
            )));
        }
        Ok(Err(status)) => {
            return Err(AdminError::retryable(format!(
                "no node of a shard responds at {address}: {}{advice}",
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
    send_to_group(context, group, &adopt_request(group.number, table)).await
}

/// Asks a group for its stranded tubes.
pub(super) async fn stranded_in_group(
    context: &ClusterContext,
    group: &GroupEntry,
) -> Result<pb::StrandedTubes, AdminError> {
    let request = pb::AdoptRequest {
        find_stranded: true,
        ..adopt_request(group.number, None)
    };
    let reply = send_to_group(context, group, &request).await?;
    reply.stranded.ok_or_else(|| {
        AdminError::permanent(format!(
            "shard {} has not looked for stranded jobs",
            group.number
        ))
    })
}

async fn send_to_group(
    context: &ClusterContext,
    group: &GroupEntry,
    request: &pb::AdoptRequest,
) -> Result<pb::AdoptReply, AdminError> {
    // A node may be unable to connect to its own advertised address.
    let is_local = context
        .cluster()
        .is_some_and(|cluster| cluster.halves() == group.cluster_id);
    if is_local && context.leader_term().is_some() {
        let reply = serve_adopt(context, request.clone()).await;
        return reply.map_err(|status| AdminError::retryable(status.message()));
    }
    let addresses = group.addresses.iter();
    let mut responses: FuturesUnordered<_> = addresses
        .map(|address| async move {
            let reply = send_adopt(context, address, request.clone()).await?;
            if [reply.cluster_high, reply.cluster_low] == group.cluster_id {
                Ok(reply)
            } else {
                Err(AdminError::retryable(format!(
                    "{address} belongs to another cluster"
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
        "shard {} does not respond: {last_error}; {}",
        group.number,
        absent_group_advice(group.number)
    )))
}

/// Says what to do about a group that does not respond.
pub(super) fn absent_group_advice(number: GroupId) -> String {
    let manual = manual_link("docs/operations/sharding.md#give-up-a-lost-shard");
    if number == GroupId(0) {
        return format!(
            "start it, or restore it and send `trellis group replace 0 HOST:PORT` to each other shard; if it has \
             no backup, see {manual}"
        );
    }
    format!(
        "start it, or connect its restored copy with `trellis group replace {number} HOST:PORT`; to give it up, \
         start one empty node and run that command with --empty (see {manual})"
    )
}

/// Serves the `Adopt` call: installs the table, if there is one, and returns this group's status. A
/// follower forwards the call to its leader.
pub(super) async fn serve_adopt(
    context: &ClusterContext,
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
    let stranded = if request.find_stranded {
        stranded::find(context).await
    } else {
        None
    };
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
        stranded,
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
pub(super) async fn first_misplaced_tube(
    context: &ClusterContext,
) -> Option<Option<MisplacedTube>> {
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

fn job_count(machine: &Machine) -> u64 {
    let server = machine.server();
    server.ready + server.reserved + server.delayed + server.buried
}

/// Waits until the cluster has reached the serving level, below which `apply` may ignore changes to
/// the groups. A cluster that has just been bootstrapped does so shortly afterwards.
pub(super) async fn wait_for_feature_level(context: &ClusterContext) -> Result<(), AdminError> {
    let mut level = context.watch_level();
    let result = timeout(
        FEATURE_LEVEL_TIMEOUT,
        level.wait_for(|level| *level >= SERVING_LEVEL),
    )
    .await;
    match result {
        Ok(Ok(_)) => Ok(()),
        _ => Err(AdminError::retryable(
            "that cluster is still being formed or upgraded; see `trellis health` on its nodes",
        )),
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
        (is_new, machine.is_fresh(), machine.routing_version())
    });
    let Some((is_new, is_fresh, version)) = local else {
        return Err(AdminError::retryable("this node is still starting"));
    };
    if is_new && !is_fresh {
        return Err(AdminError::permanent(
            "that cluster has or had jobs: a new shard must start with empty data directories",
        ));
    }
    // A cluster that starts with empty disks at a lost group's addresses must not take that group's
    // place unnoticed.
    let own_id = context.cluster().map(|cluster| cluster.halves());
    if version == 0 && table.group(number).map(|entry| entry.cluster_id) != own_id {
        return Err(AdminError::permanent(format!(
            "another cluster runs at its addresses: restore the shard's backup there, or give up its jobs with \
             `trellis group replace {number} HOST:PORT --empty`"
        )));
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
