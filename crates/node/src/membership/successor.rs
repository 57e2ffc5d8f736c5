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

use super::{HelloStop, Seed, SharedState, convert, shown};

/// How often a node looks whether all initial members are in.
const LOOK: Duration = Duration::from_secs(1);

/// How often it is said that two clusters serve, and for how long it counts that they did.
const SAY_AGAIN: Duration = Duration::from_secs(10);
const COUNTS_FOR: Duration = Duration::from_secs(60);

/// The names of initial members that are to come.
pub(crate) fn awaited(state: &SharedState) -> Vec<String> {
    if !state.identity.takes_in() {
        return Vec::new();
    }
    let members = state.membership().members;
    let is_missing = |seed: &&Seed| members.values().all(|member| member.name != seed.name);
    let missing = state.forming.initial.iter().filter(is_missing);
    missing.map(|seed| seed.name.clone()).collect()
}

/// While the node takes part: ends the taking in when all initial members vote.
pub(crate) async fn take_in_initial(state: Arc<SharedState>) {
    while state.identity.takes_in() {
        let membership = state.membership();
        let votes = |seed: &Seed| {
            let mut members = membership.members.values();
            members.any(|member| member.name == seed.name && membership.is_voter(member.id))
        };
        if state.forming.initial.iter().all(votes) {
            let identity = state.identity.clone();
            match blocking(move || identity.set_complete()).await {
                Ok(()) => info!("all initial members have joined the new cluster"),
                Err(error) => warn!(%error, "cannot record that all initial members have joined"),
            }
            return;
        }
        sleep(LOOK).await;
    }
}

/// What another node has answered: perhaps that it took the place of this one's cluster.
pub(crate) fn hear(state: &SharedState, reply: &pb::HelloReply, address: &str) {
    let succeeds = reply.succeeds.as_deref().and_then(convert::cluster_id);
    let new = reply.cluster.as_deref().and_then(convert::cluster_id);
    let (Some(old), Some(new)) = (succeeds, new) else {
        return;
    };
    if state.cluster() != Some(old) {
        return;
    }
    let by = format!("{} at {address}", reply.name);
    if state.serving() > Duration::ZERO {
        if reply.leader.is_some() {
            fork(
                state,
                &format!("{by} serves cluster {new}, which replaced this cluster"),
            );
        }
        return;
    }
    // The first one is as good as any.
    let _ = state.successor.set(HelloStop::Succeeded { old, new, by });
}

/// A node of the cluster whose place this one has taken asks for somebody. If it hears no leader it stops
/// by itself when it is answered.
pub(crate) fn asked(state: &SharedState, request: &pb::HelloRequest) {
    if request.serving_ms > 0 {
        let old = shown(state.identity.succeeds());
        let (name, address) = (&request.name, &request.address);
        fork(
            state,
            &format!("{name} at {address} serves cluster {old}, which this cluster replaced"),
        );
    }
}

/// Two clusters that come from one serve clients, and nobody can say which one should stop.
fn fork(state: &SharedState, what: &str) {
    let mut forked = state.forked.lock();
    let now = crate::now();
    let is_news = |since: Instant| now.saturating_duration_since(since) >= SAY_AGAIN;
    if forked.as_ref().is_none_or(|(said, _)| is_news(*said)) {
        let why = format!(
            "two clusters have the same jobs: {what}; stop one of them, and see docs/errors/succeeded.md to move \
             the jobs that only it has"
        );
        error!(why);
        *forked = Some((now, why));
    }
}

/// That, for as long as it counts.
pub(crate) fn forked(state: &SharedState) -> Option<String> {
    let forked = state.forked.lock();
    let (said, why) = forked.as_ref()?;
    (crate::since(*said) < COUNTS_FOR).then(|| why.clone())
}
