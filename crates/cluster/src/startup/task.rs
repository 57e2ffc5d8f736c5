//! Takes a node from process start to participating in Raft, and then watches for reasons to stop
//! it.
//!
//! 1. A node without a log entry first bootstraps or joins a cluster ([`bootstrap_or_join`]).
//! 2. Every node then repeats the hello handshake until [`decide_hello`] lets it proceed and its
//!    [`IdCheck`] finds no duplicate. Until then it neither votes nor accepts entries.
//! 3. A node that was just restored or recovered looks for another cluster with the same jobs.
//! 4. The node starts Raft. The initializer of a new cluster also writes the first log entry.
//!
//! See design 12.3 and 12.5.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use tokio::time::sleep;
use tracing::{info, warn};
use trellis_consensus::{Consensus, time};
use trellis_queue::Setting;
use trellis_types::NodeId;

use super::{
    duplicate::{self, IdCheck, IdClaim},
    hello::{
        HelloDecision, HelloResponse, LocalProgress, ParticipateReason, decide_hello, stop_reason,
    },
    requests::{Backoff, send_hello},
};
use crate::{
    ClusterContext, FatalError,
    bootstrap::{
        siblings,
        task::{InitialCluster, bootstrap_or_join, join_if_cluster_exists},
    },
    lifecycle::Stage,
    membership::addresses::current_members,
};

/// How often a member without a leader asks its peers whether it has been removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Runs the startup sequence, and returns once the node participates in Raft.
///
/// # Errors
///
/// Returns the reason if the node must stop instead.
pub(crate) async fn start_participating(
    context: Arc<ClusterContext>,
    consensus: Consensus,
) -> Result<(), FatalError> {
    if context.has_log() && !context.bootstrap.join.is_empty() {
        info!(cluster = %context.cluster_label(), "already a member; ignoring `join`");
    }
    // Further addresses to send hellos to: those of the nodes through which this one joined.
    let mut extra_addresses: Vec<String> = Vec::new();
    let initial_cluster = loop {
        let initial_cluster = if context.has_log() {
            None
        } else {
            bootstrap_or_join(&context, &mut extra_addresses).await?
        };
        if handshake(&context, &consensus, &extra_addresses).await? {
            break initial_cluster;
        }
    };
    siblings::check_first_start(&context).await?;
    consensus.run();
    context.has_participated.store(true, Ordering::Relaxed);
    // This is the only place that sets it, so the call cannot fail.
    let _ = context.participating_since.set(time::now());
    context.set_stage(Stage::Running);
    if let Some(InitialCluster { members, level }) = initial_cluster {
        if let Some(data_plane) = context.data_plane.get() {
            let mut settings = vec![Setting::FeatureLevel(level)];
            let messages_max = context.default_messages_max;
            if messages_max > 0 {
                settings.push(Setting::DefaultMessagesMax(messages_max));
            }
            data_plane.set_initial_settings(settings);
        }
        let names: Vec<String> = members.iter().map(|member| member.name.clone()).collect();
        consensus
            .initialize(members)
            .await
            .map_err(|error| FatalError::Failed(format!("cannot form the cluster: {error}")))?;
        let cluster = context.cluster_label();
        if names.len() > 1 {
            info!(%cluster, members = names.join(", "), "formed a new cluster");
        } else {
            // This is correct for a cluster's first node, but a trap if the operator meant it to
            // join other nodes.
            warn!(
                %cluster,
                "formed a NEW single-node cluster, because initial_members and join list no other node; to join an \
                 existing cluster, list its nodes in one of these settings"
            );
        }
    }
    Ok(())
}

/// Repeats the hello handshake until the node may participate, and then returns `true`.
///
/// Returns `false` if this node has no log entry, and its cluster exists but does not list it. The
/// caller then tries to join again. This happens if a joining node was bound but not yet added, and
/// then reached no peer for a while, which looks like an unfinished bootstrap.
async fn handshake(
    context: &Arc<ClusterContext>,
    consensus: &Consensus,
    extra_addresses: &[String],
) -> Result<bool, FatalError> {
    let mut backoff = Backoff::new();
    let mut responses: BTreeMap<NodeId, HelloResponse> = BTreeMap::new();
    let id_check = IdCheck::new();
    loop {
        let Some(local) = local_progress(context, consensus) else {
            return Err(FatalError::Unbound);
        };
        let claim = id_check.run(context).await;
        if let IdClaim::Taken(address) = &claim {
            return Err(duplicate::duplicate_error(context, address).into());
        }
        context
            .claims_id
            .store(claim == IdClaim::Free, Ordering::Relaxed);
        // Earlier responses only supply more addresses. The decision uses a single round, because a
        // peer that had no leader earlier may have one now.
        let (latest, failures) = hello_round(context, &responses, extra_addresses).await;
        responses = latest;
        let not_a_member = !context.has_log() && is_not_a_member(&local, &responses);
        let decision = decide_hello(&local, &responses);
        let leader_responded = matches!(
            decision,
            HelloDecision::Participate(ParticipateReason::LeaderResponded(_))
        );
        if let Some(error) = context.replaced_by.get().filter(|_| !leader_responded) {
            return Err(error.clone().into());
        }
        match (decision, claim) {
            (HelloDecision::Participate(_), _) if not_a_member => return Ok(false),
            (HelloDecision::Participate(_), IdClaim::Undecided(reason)) => {
                context.set_stage(Stage::Hello(reason))
            }
            (HelloDecision::Participate(reason), _) => {
                info!(why = %reason, "startup handshake completed");
                duplicate::record_move(context).await;
                return Ok(true);
            }
            (HelloDecision::Stop(error), _) => return Err(error.into()),
            (HelloDecision::Wait(reason), _) if failures.is_empty() => {
                context.set_stage(Stage::Hello(reason));
            }
            (HelloDecision::Wait(reason), _) => {
                context.set_stage(Stage::Hello(format!("{reason} ({})", failures.join("; "))));
            }
        }
        backoff.wait(context).await;
        if not_a_member {
            return Ok(false);
        }
    }
}

/// Whether a peer has a log, and the latest membership among the responses does not list this node.
fn is_not_a_member(local: &LocalProgress, responses: &BTreeMap<NodeId, HelloResponse>) -> bool {
    let existing = responses.values().filter(|response| response.has_log);
    existing
        .map(|response| &response.membership)
        .max_by_key(|membership| membership.position)
        .is_some_and(|newest| !newest.members.contains_key(&local.id))
}

/// Returns what this node's disk records, or `None` if the node is not bound to a cluster.
fn local_progress(context: &ClusterContext, consensus: &Consensus) -> Option<LocalProgress> {
    let metrics = consensus.metrics();
    Some(LocalProgress {
        id: context.id(),
        name: context.name().to_owned(),
        epoch: context.identity.get().epoch,
        term: metrics.term,
        flushed: metrics.last_log.unwrap_or_default(),
        membership: consensus.membership(),
        cluster: context.cluster()?,
        initial_voters: context.bootstrap.initial_voters(),
    })
}

/// Sends one hello to each other member, configured address and extra address. A member is also
/// called where an `earlier` response lists it. Returns the responses, and a message for each
/// failure.
async fn hello_round(
    context: &ClusterContext,
    earlier: &BTreeMap<NodeId, HelloResponse>,
    extra_addresses: &[String],
) -> (BTreeMap<NodeId, HelloResponse>, Vec<String>) {
    let mut targets: BTreeMap<String, NodeId> = BTreeMap::new();
    let configured = context.bootstrap.addresses();
    for address in extra_addresses.iter().chain(&configured) {
        targets.insert(address.clone(), NodeId::default());
    }
    // Without a leader, no membership records the address to which a member has moved.
    let current = current_members(context);
    let listed = earlier
        .values()
        .map(|response| &response.membership.members);
    let members = listed.chain([&current]).flat_map(BTreeMap::values);
    for member in members.filter(|member| member.id != context.id()) {
        targets.insert(member.address.clone(), member.id);
    }
    let calls = targets.iter().map(async |(address, id)| {
        let result = send_hello(context, *id, address).await;
        result.map_err(|reason| format!("{address}: {reason}"))
    });
    let mut responses = BTreeMap::new();
    let mut failures = Vec::new();
    for result in join_all(calls).await {
        match result {
            Ok(response) => drop(responses.insert(response.from, response)),
            Err(reason) => failures.push(reason),
        }
    }
    (responses, failures)
}

/// Stops the node if the cluster's feature level exceeds what this binary supports. The level rises
/// only when every member supports it, so this means that the binary was downgraded.
pub(crate) async fn watch_feature_level(context: Arc<ClusterContext>, consensus: Consensus) {
    context.stop(consensus.wait_for_unsupported_level().await.into());
}

/// While the node has no leader, periodically announces it to its peers, and asks them whether it
/// has been removed or superseded by another process. If so, it stops the node and returns. A node
/// that still has no log entry tries to join its cluster instead.
pub(crate) async fn watch_for_removal(context: Arc<ClusterContext>, consensus: Consensus) {
    let mut responses = BTreeMap::new();
    loop {
        sleep(REMOVAL_CHECK_INTERVAL).await;
        if context.active_leader().is_some() {
            continue;
        }
        if !context.has_log() {
            join_if_cluster_exists(&context).await;
            continue;
        }
        let Some(local) = local_progress(&context, &consensus) else {
            continue;
        };
        (responses, _) = hello_round(&context, &responses, &[]).await;
        // Raft is running, so the term and index may advance during the round and cannot be
        // compared. The epoch is read again: it is on disk before any peer learns of it.
        let local = LocalProgress {
            epoch: context.identity.get().epoch,
            term: u64::MAX,
            flushed: u64::MAX,
            ..local
        };
        let ours = responses
            .values()
            .filter(|response| response.cluster == Some(local.cluster));
        if let Some(error) = ours
            .filter_map(|response| stop_reason(&local, response))
            .next()
        {
            context.stop(error.into());
            return;
        }
    }
}
