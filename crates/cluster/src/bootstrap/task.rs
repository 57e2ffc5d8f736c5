//! Brings a node without a log entry into a cluster, by carrying out the decisions of
//! `BootstrapConfig::next_step`.
//!
//! In each round the node sends a hello to its configured peers, and then does one of the
//! following:
//!
//! - As the initializer, it binds itself to a cluster ID and sends a `Bind` request to every other
//!   initial member. The responses supply their node IDs for the first membership.
//! - As another initial member, it waits until that request has bound it.
//! - If the cluster already exists, it binds itself and, unless it is already a member, sends a
//!   `Join` request. This is how both a new node and the replacement for a dead one become
//!   learners.
//!
//! A failed round is repeated, and its reason appears in `trellis status`. See design 12.3 and
//! 12.4.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::join_all;
use tokio::time::sleep;
use tracing::info;
use trellis_consensus::Member;
use trellis_queue::FEATURE_LEVEL;
use trellis_rpc::{ClusterId, is_not_admitted, is_sender_removed, pb};
use trellis_types::NodeId;

use super::plan::{BootstrapStep, DiscoveryRound, Seed};
use crate::{
    ClusterContext, HOPS_MAX, HelloError, convert,
    lifecycle::Stage,
    peer_client::{self, CallError, describe_rpc_error},
    startup::{
        hello::check_version,
        missing,
        requests::{Backoff, REQUEST_TIMEOUT, send_hello},
    },
    timeouts::CHANGE_TIMEOUT,
};

/// The members of a new cluster, all of which are bound to it.
pub(crate) struct InitialCluster {
    pub(crate) members: Vec<Member>,
    /// The highest feature level that all members support.
    pub(crate) level: u32,
}

/// Repeats discovery until this node is bound to a cluster that it is, or will be, a member of.
/// Returns the initial membership if this node must initialize the cluster.
///
/// When the node joins an existing cluster, `extra_addresses` receives the addresses of the members
/// that responded.
///
/// # Errors
///
/// Fails if a peer runs too old a release. The node has then not joined that peer's cluster.
pub(crate) async fn bootstrap_or_join(
    context: &Arc<ClusterContext>,
    extra_addresses: &mut Vec<String>,
) -> Result<Option<InitialCluster>, HelloError> {
    let mut backoff = Backoff::new();
    // A node with peers asks them while it listens, so that a replacement joins without delay.
    while context.bootstrap.is_alone() && missing::is_listening(context) {
        sleep(missing::LISTEN_POLL_INTERVAL).await;
    }
    loop {
        let outcome = match discover(context).await? {
            BootstrapStep::Initialize(bound) => {
                bind_initial_members(context, bound).await.map(Some)
            }
            BootstrapStep::AwaitFirstEntry(cluster) | BootstrapStep::AlreadyMember(cluster) => {
                bind(context, cluster).await.map(|()| None)
            }
            BootstrapStep::Join { cluster, via } => {
                extra_addresses.clone_from(&via);
                join(context, cluster, &via).await.map(|()| None)
            }
            BootstrapStep::Wait(reason) => Err(reason),
        };
        match outcome {
            Ok(initial_cluster) => return Ok(initial_cluster),
            Err(reason) => context.set_stage(Stage::Bootstrapping(reason)),
        }
        if missing::is_listening(context) {
            sleep(missing::LISTEN_POLL_INTERVAL).await;
        } else {
            backoff.wait(context).await;
        }
    }
}

/// Sends a hello to every configured or inviting address, and decides on the next step.
async fn discover(context: &ClusterContext) -> Result<BootstrapStep, HelloError> {
    let mut config = context.bootstrap.clone();
    config
        .join
        .extend(context.invited_via.lock().iter().cloned());
    let addresses = config.addresses();
    let calls = addresses.into_iter().map(async |address| {
        let responses = send_hello(context, NodeId::default(), &address).await;
        (address, responses)
    });
    let responses: BTreeMap<_, _> = join_all(calls).await.into_iter().collect();
    responses.values().flatten().try_for_each(check_version)?;
    Ok(config.next_step(&DiscoveryRound {
        bound_cluster: context.cluster(),
        responses,
        founding_obstacle: missing::founding_obstacle(context),
    }))
}

/// Asks to join if the cluster exists without this node, which is already running Raft and waiting
/// for its first entry.
///
/// This can happen after a restore. The empty nodes are a majority of the initial members, so they
/// can pass the handshake while the restored node is unreachable.
pub(crate) async fn join_if_cluster_exists(context: &Arc<ClusterContext>) {
    if let Ok(BootstrapStep::Join { cluster, via }) = discover(context).await
        && let Err(reason) = join(context, cluster, &via).await
    {
        info!(%cluster, why = reason, "cannot join the cluster yet");
    }
}

async fn bind(context: &Arc<ClusterContext>, cluster: ClusterId) -> Result<(), String> {
    let _guard = context.bind_lock.lock().await;
    match context.cluster() {
        // The node was bound to another cluster after the round that chose this one.
        Some(other) if other != cluster => Err(format!("bound to cluster {other} in the meantime")),
        _ => context
            .bind(cluster)
            .await
            .map_err(|error| format!("cannot bind to the cluster: {error}")),
    }
}

/// Binds the initializer, and then all other initial members. The cluster may be initialized only
/// after this has succeeded.
async fn bind_initial_members(
    context: &Arc<ClusterContext>,
    bound: Option<ClusterId>,
) -> Result<InitialCluster, String> {
    missing::ask_numbered_peers(context).await;
    missing::survivor_obstacle(context).map_or(Ok(()), Err)?;
    let cluster = bound.unwrap_or_else(|| ClusterId(rand::random::<u128>().max(1)));
    bind(context, cluster).await?;
    let config = &context.bootstrap;
    let others = config
        .initial_members
        .iter()
        .filter(|seed| seed.name != config.name);
    let bound = others.map(|seed| send_bind(context, cluster, seed));
    let mut members = vec![context.local_member()];
    let mut level = FEATURE_LEVEL;
    for other in join_all(bound).await {
        let (other, member_level) = other?;
        members.push(other);
        level = level.min(member_level);
    }
    let ids: BTreeSet<NodeId> = members.iter().map(|member| member.id).collect();
    if ids.len() < members.len() {
        return Err(
            "two initial members have the same node ID; check whether a data directory was copied"
                .to_owned(),
        );
    }
    Ok(InitialCluster { members, level })
}

/// Asks one initial member to bind itself. Returns that member and the highest feature level that
/// it supports.
async fn send_bind(
    context: &ClusterContext,
    cluster: ClusterId,
    seed: &Seed,
) -> Result<(Member, u32), String> {
    let Seed { name, address } = seed;
    let initial = context.bootstrap.initial_members.iter();
    let request = pb::BindRequest {
        cluster: convert::encode_cluster_id(cluster),
        from_name: context.name().to_owned(),
        initial_members: initial
            .map(|seed| pb::Seed {
                name: seed.name.clone(),
                address: seed.address.clone(),
            })
            .collect(),
    };
    let call = peer_client::call(
        &context.peers,
        NodeId::default(),
        address,
        REQUEST_TIMEOUT,
        |mut peer| async move { peer.bind(request).await },
    );
    let reply = match call.await {
        Ok(reply) => reply,
        Err(CallError::Failed(status)) => {
            return Err(format!(
                "{name} at {address}: {}",
                describe_rpc_error(&status)
            ));
        }
        Err(CallError::TimedOut) => return Err(format!("{name} at {address} does not respond")),
    };
    if let Some(refused) = reply.error {
        return Err(refused);
    }
    if reply.name != *name {
        return Err(format!(
            "the node at {address} is named {:?}, not {name:?}",
            reply.name
        ));
    }
    let member = Member {
        id: NodeId(reply.node),
        name: name.clone(),
        address: address.clone(),
    };
    Ok((member, reply.level))
}

/// Binds this node, and sends a join request to each address in `via` until one succeeds. On
/// success the node is a member, initially a learner.
async fn join(
    context: &Arc<ClusterContext>,
    cluster: ClusterId,
    via: &[String],
) -> Result<(), String> {
    bind(context, cluster).await?;
    let mut reason = "no node responds".to_owned();
    for address in via {
        let request = pb::JoinRequest {
            cluster: convert::encode_cluster_id(cluster),
            member: Some((&context.local_member()).into()),
            level: FEATURE_LEVEL,
            hops_left: HOPS_MAX,
        };
        // The leader responds only after the change has committed, so this needs the longer
        // timeout.
        let call = peer_client::call(
            &context.peers,
            NodeId::default(),
            address,
            CHANGE_TIMEOUT,
            |mut peer| async move { peer.join(request).await },
        );
        reason = match call.await {
            Ok(reply) => match reply {
                pb::ChangeReply {
                    error: None,
                    summary,
                    ..
                } => {
                    info!(%cluster, via = address, done = summary, "joining");
                    return Ok(());
                }
                pb::ChangeReply {
                    error: Some(refused),
                    ..
                } => refused,
            },
            Err(CallError::Failed(status)) if is_sender_removed(&status) => {
                let reported_by = address.clone();
                let error = HelloError::Removed {
                    id: context.id(),
                    reported_by,
                };
                context.stop(error.clone().into());
                error.to_string()
            }
            Err(CallError::Failed(status)) if is_not_admitted(&status) => format!(
                "{address} has not admitted this node yet; if that cluster does not list its address, run `trellis \
                 member add {}` there",
                context.address
            ),
            Err(CallError::Failed(status)) => format!("{address}: {}", describe_rpc_error(&status)),
            Err(CallError::TimedOut) => format!("{address} does not respond"),
        };
    }
    Err(reason)
}
