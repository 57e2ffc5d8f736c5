//! A cluster that took the place of another one: one node began it, from a backup or with what it had left.
//! Its other nodes come with empty folders and are taken in unasked; those of the old one must not go on.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::sleep;
use tracing::{error, info, warn};
use trellis_consensus::blocking;
use trellis_rpc::pb;

use super::{ClusterContext, HelloError, Seed, convert, format_cluster_id};

/// How often a node looks whether all initial members are in.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often it is said that two clusters serve, and for how long it counts that they did.
const FORK_LOG_INTERVAL: Duration = Duration::from_secs(10);
const FORK_WARNING_TTL: Duration = Duration::from_secs(60);

/// The names of initial members that are to come.
pub(crate) fn awaited_members(context: &ClusterContext) -> Vec<String> {
    if !context.identity.awaits_initial_members() {
        return Vec::new();
    }
    let members = context.membership().members;
    let is_missing = |seed: &&Seed| members.values().all(|member| member.name != seed.name);
    let missing = context.bootstrap.initial_members.iter().filter(is_missing);
    missing.map(|seed| seed.name.clone()).collect()
}

/// While the node takes part: ends the taking in when all initial members vote.
pub(crate) async fn await_initial_members(context: Arc<ClusterContext>) {
    while context.identity.awaits_initial_members() {
        let membership = context.membership();
        let is_voter = |seed: &Seed| {
            let mut members = membership.members.values();
            members.any(|member| member.name == seed.name && membership.is_voter(member.id))
        };
        if context.bootstrap.initial_members.iter().all(is_voter) {
            let identity = context.identity.clone();
            match blocking(move || identity.mark_initial_members_joined()).await {
                Ok(()) => info!("all initial members have joined the new cluster"),
                Err(error) => warn!(%error, "cannot record that all initial members have joined"),
            }
            return;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// What another node has answered: perhaps that it took the place of this one's cluster.
pub(crate) fn on_hello_reply(context: &ClusterContext, reply: &pb::HelloReply, address: &str) {
    let replaced = reply
        .replaced_cluster
        .as_deref()
        .and_then(convert::decode_cluster_id);
    let new = reply
        .cluster
        .as_deref()
        .and_then(convert::decode_cluster_id);
    let (Some(old), Some(new)) = (replaced, new) else {
        return;
    };
    if context.cluster() != Some(old) {
        return;
    }
    let reported_by = format!("{} at {address}", reply.name);
    if context.serving_time() > Duration::ZERO {
        if reply.leader.is_some() {
            record_fork(
                context,
                &format!("{reported_by} serves cluster {new}, which replaced this cluster"),
            );
        }
        return;
    }
    // The first one is as good as any.
    let _ = context.replaced_by.set(HelloError::ClusterReplaced {
        old,
        new,
        reported_by,
    });
}

/// A node of the cluster whose place this one has taken asks for somebody. If it hears no leader it stops
/// by itself when it is answered.
pub(crate) fn on_hello_from_old_cluster(context: &ClusterContext, request: &pb::HelloRequest) {
    if request.serving_ms > 0 {
        let old = format_cluster_id(context.identity.replaced_cluster());
        let (name, address) = (&request.name, &request.address);
        record_fork(
            context,
            &format!("{name} at {address} serves cluster {old}, which this cluster replaced"),
        );
    }
}

/// Two clusters that come from one serve clients, and nobody can say which one should stop.
fn record_fork(context: &ClusterContext, detail: &str) {
    let mut warning = context.fork_warning.lock();
    let now = crate::now();
    let is_due = |since: Instant| now.saturating_duration_since(since) >= FORK_LOG_INTERVAL;
    if warning
        .as_ref()
        .is_none_or(|(logged_at, _)| is_due(*logged_at))
    {
        let reason = format!(
            "two clusters have the same jobs: {detail}; stop one of them, and see docs/errors/succeeded.md to move \
             the jobs that only it has"
        );
        error!(why = reason);
        *warning = Some((now, reason));
    }
}

/// That, for as long as it counts.
pub(crate) fn fork_warning(context: &ClusterContext) -> Option<String> {
    let warning = context.fork_warning.lock();
    let (logged_at, reason) = warning.as_ref()?;
    (crate::since(*logged_at) < FORK_WARNING_TTL).then(|| reason.clone())
}
