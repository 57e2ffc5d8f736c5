//! The way of a started node into its cluster: forming or joining, hello, then Raft.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use trellis_consensus::{Consensus, Member};
use trellis_rpc::{BootId, ChannelKind, is_sender_removed};
use trellis_types::NodeId;

use super::{
    ClusterContext, FatalError, HelloDecision, HelloError, HelloResponse, LocalProgress,
    ParticipateReason, Stage,
    bootstrap_task::{InitialCluster, bootstrap_or_join, join_if_cluster_exists},
    convert, decide_hello,
    duplicate::{self, IdClaim, SelfCheck},
    hello::stop_reason,
    probe::describe_rpc_error,
    replacement,
};

/// How long one question to another node may take.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Pauses between two rounds of questions: short at first, so that nodes started together form
/// quickly, then gentle.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// How often a member that hears no leader asks whether it was removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Times between rounds, doubling up to a bound.
pub(super) struct Backoff(Duration);

impl Backoff {
    pub(super) fn new() -> Self {
        Self(BACKOFF_MIN)
    }

    pub(super) async fn wait(&mut self, context: &ClusterContext) {
        // Being bound or invited is worth a look at once.
        tokio::select! {
            () = sleep(self.0) => self.0 = (self.0 * 2).min(BACKOFF_MAX),
            () = context.bound_or_invited.notified() => {}
        }
    }
}

/// Takes the node as far as it may go. Returns when it takes part in Raft.
///
/// # Errors
///
/// Why it never will.
pub(crate) async fn start_participating(
    context: Arc<ClusterContext>,
    consensus: Consensus,
) -> Result<(), FatalError> {
    if context.has_log() && !context.bootstrap.join.is_empty() {
        info!(cluster = %context.cluster_label(), "already a member; ignoring `join`");
    }
    // Where else to ask, beside the members: who formed or invited this node.
    let mut extra_addresses: Vec<String> = Vec::new();
    let initial_cluster = loop {
        let initial_cluster = if context.has_log() {
            None
        } else {
            bootstrap_or_join(&context, &mut extra_addresses).await
        };
        if handshake(&context, &consensus, &extra_addresses).await? {
            break initial_cluster;
        }
    };
    consensus.run();
    context.has_participated.store(true, Ordering::Relaxed);
    // Set once, here.
    let _ = context.participating_since.set(crate::now());
    context.set_stage(Stage::Running);
    if let Some(InitialCluster { members, level }) = initial_cluster {
        if let Some(data_plane) = context.data_plane.get() {
            data_plane.set_initial_level(level);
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
            // Right for a first node, and a trap for one that was to come to others.
            warn!(
                %cluster,
                "formed a NEW single-node cluster, because initial_members and join list no other node; to join an \
                 existing cluster, list its nodes in one of these settings"
            );
        }
    }
    Ok(())
}

/// Asks until the answers allow taking part. `false` if this node, which has no log entry, turns out
/// to be bound to a cluster that exists without it: one that was to join had bound itself before it
/// was taken in, and then heard nobody for a moment, as if the cluster were still to be formed.
async fn handshake(
    context: &Arc<ClusterContext>,
    consensus: &Consensus,
    extra_addresses: &[String],
) -> Result<bool, FatalError> {
    let mut backoff = Backoff::new();
    let mut responses: BTreeMap<NodeId, HelloResponse> = BTreeMap::new();
    let self_check = SelfCheck::new();
    loop {
        let Some(local) = local_progress(context, consensus) else {
            return Err(FatalError::Unbound);
        };
        let claim = self_check.run(context).await;
        if let IdClaim::Taken(address) = &claim {
            return Err(duplicate::duplicate_error(context, address).into());
        }
        context
            .claims_id
            .store(claim == IdClaim::Free, Ordering::Relaxed);
        // Only answers of one round decide: who heard no leader a while ago may hear one now.
        let members: Vec<Member> = local
            .membership
            .members
            .values()
            .chain(
                responses
                    .values()
                    .flat_map(|response| response.membership.members.values()),
            )
            .cloned()
            .collect();
        let (latest, failures) = hello_round(context, &local, &members, extra_addresses).await;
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

/// Whether there is a cluster and the newest of its memberships does not have this node.
fn is_not_a_member(local: &LocalProgress, responses: &BTreeMap<NodeId, HelloResponse>) -> bool {
    let existing = responses.values().filter(|response| response.has_log);
    existing
        .map(|response| &response.membership)
        .max_by_key(|membership| membership.position)
        .is_some_and(|newest| !newest.members.contains_key(&local.id))
}

/// What the own disk says; `None` if the node is bound to no cluster (any more).
fn local_progress(context: &ClusterContext, consensus: &Consensus) -> Option<LocalProgress> {
    let metrics = consensus.metrics();
    Some(LocalProgress {
        id: context.id(),
        name: context.name().to_owned(),
        epoch: context.identity.epoch(),
        term: metrics.term,
        flushed: metrics.last_log.unwrap_or_default(),
        membership: consensus.membership(),
        cluster: context.cluster()?,
        initial_voters: context.bootstrap.initial_voters(),
    })
}

/// One hello to everybody who is known by id, by configuration or by having formed this node:
/// who answered, and why the others did not.
async fn hello_round(
    context: &ClusterContext,
    local: &LocalProgress,
    members: &[Member],
    extra_addresses: &[String],
) -> (BTreeMap<NodeId, HelloResponse>, Vec<String>) {
    let mut targets: BTreeMap<String, NodeId> = BTreeMap::new();
    let configured = context.bootstrap.addresses();
    for address in extra_addresses.iter().chain(&configured) {
        targets.insert(address.clone(), NodeId::default());
    }
    for member in members.iter().filter(|member| member.id != local.id) {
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

/// Asks who stands at `address`; `id` only says which connection to use.
pub(super) async fn send_hello(
    context: &ClusterContext,
    id: NodeId,
    address: &str,
) -> Result<HelloResponse, String> {
    let cluster = context.cluster();
    let request = context.hello_request(id);
    let call = async {
        let mut peer = context
            .peers
            .peer_client(id, address, ChannelKind::Control)?;
        peer.hello(request).await
    };
    match timeout(REQUEST_TIMEOUT, call).await {
        Ok(Ok(reply)) => {
            let reply = reply.into_inner();
            if let (Some(clock), Some(data_plane)) = (reply.clock, context.data_plane.get()) {
                data_plane.on_clock_report(NodeId(reply.from), clock);
            }
            if NodeId(reply.from) == id {
                context
                    .peer_identity()
                    .boot_ids()
                    .accept(id, BootId(reply.boot_id));
            }
            replacement::on_hello_reply(context, &reply, address);
            let response = convert::decode_hello(reply);
            if let (Some(ours), Some(theirs)) = (cluster, response.cluster)
                && ours != theirs
            {
                warn!(%ours, %theirs, node = response.name, address, "the peer belongs to another cluster");
                return Err(format!("belongs to cluster {theirs}, this node to {ours}"));
            }
            if response.from == context.id() {
                return Err("is this node, or a copy of its data directory".to_owned());
            }
            Ok(response)
        }
        Ok(Err(status)) if is_sender_removed(&status) => {
            // The guard of a node of the same cluster: ids are random, so it is this one.
            context.stop(
                HelloError::Removed {
                    id: context.id(),
                    reported_by: address.to_owned(),
                }
                .into(),
            );
            Err(status.message().to_owned())
        }
        Ok(Err(status)) => Err(describe_rpc_error(&status)),
        Err(_) => Err("does not respond".to_owned()),
    }
}

/// While the node takes part: stops it when the cluster goes beyond what it understands. The level
/// is raised only while every member can follow; so this is a binary that was replaced by an older
/// one.
pub(crate) async fn watch_feature_level(context: Arc<ClusterContext>, consensus: Consensus) {
    context.stop(consensus.wait_for_unsupported_level().await.into());
}

/// While the node takes part: whoever hears no leader asks whether it was removed, or another process
/// has taken its place meanwhile. Never returns.
pub(crate) async fn watch_for_removal(context: Arc<ClusterContext>, consensus: Consensus) {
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
        let members: Vec<Member> = local.membership.members.values().cloned().collect();
        let (responses, _) = hello_round(&context, &local, &members, &[]).await;
        // Its log goes on while it asks, and a run is on disk before anybody hears of it.
        let local = LocalProgress {
            epoch: context.identity.epoch(),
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
