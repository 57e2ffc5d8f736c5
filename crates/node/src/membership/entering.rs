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
use trellis_rpc::{Lane, Start, is_removed};
use trellis_types::NodeId;

use super::{
    Go, HelloAnswer, HelloStop, HelloVerdict, NodeStop, Own, SharedState, Stage,
    absence::reason,
    convert,
    copies::{self, Claim, Claiming},
    first_boot::{Founding, form_or_join, join_if_left_out},
    hello::must_stop,
    hello_verdict, successor,
};

/// How long one question to another node may take.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Pauses between two rounds of questions: short at first, so that nodes started together form
/// quickly, then gentle.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(50);
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How often a member that hears no leader asks whether it was removed.
const REMOVAL_ASK: Duration = Duration::from_secs(3);

/// Times between rounds, doubling up to a bound.
pub(super) struct Pause(Duration);

impl Pause {
    pub(super) fn new() -> Self {
        Self(ROUND_PAUSE_MIN)
    }

    pub(super) async fn wait(&mut self, state: &SharedState) {
        // Being bound or invited is worth a look at once.
        tokio::select! {
            () = sleep(self.0) => self.0 = (self.0 * 2).min(ROUND_PAUSE_MAX),
            () = state.bell.notified() => {}
        }
    }
}

/// Takes the node as far as it may go. Returns when it takes part in Raft.
///
/// # Errors
///
/// Why it never will.
pub(crate) async fn enter(state: Arc<SharedState>, consensus: Consensus) -> Result<(), NodeStop> {
    if state.formed() && !state.forming.join.is_empty() {
        info!(cluster = %state.shown_cluster(), "already a member; ignoring `join`");
    }
    // Where else to ask, beside the members: who formed or invited this node.
    let mut known: Vec<String> = Vec::new();
    let initialise = loop {
        let initialise = if state.formed() {
            None
        } else {
            form_or_join(&state, &mut known).await
        };
        if hello(&state, &consensus, &known).await? {
            break initialise;
        }
    };
    consensus.run();
    state.has_taken_part.store(true, Ordering::Relaxed);
    // Set once, here.
    let _ = state.took_part.set(crate::now());
    state.wait_in(Stage::Running);
    if let Some(Founding { members, level }) = initialise {
        if let Some(core) = state.core.get() {
            core.begin_at(level);
        }
        let names: Vec<String> = members.iter().map(|member| member.name.clone()).collect();
        consensus
            .initialize(members)
            .await
            .map_err(|error| NodeStop::Failed(format!("cannot form the cluster: {error}")))?;
        let cluster = state.shown_cluster();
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
async fn hello(
    state: &Arc<SharedState>,
    consensus: &Consensus,
    known: &[String],
) -> Result<bool, NodeStop> {
    let mut pause = Pause::new();
    let mut answers: BTreeMap<NodeId, HelloAnswer> = BTreeMap::new();
    let claiming = Claiming::new();
    loop {
        let Some(own) = own(state, consensus) else {
            return Err(NodeStop::Unbound);
        };
        let claim = claiming.look(state).await;
        if let Claim::Taken(address) = &claim {
            return Err(copies::copied(state, address).into());
        }
        state.claims.store(claim == Claim::Free, Ordering::Relaxed);
        // Only answers of one round decide: who heard no leader a while ago may hear one now.
        let members: Vec<Member> = own
            .membership
            .members
            .values()
            .chain(
                answers
                    .values()
                    .flat_map(|answer| answer.membership.members.values()),
            )
            .cloned()
            .collect();
        let (heard, silent) = round(state, &own, &members, known).await;
        answers = heard;
        let outside = !state.formed() && is_outside(&own, &answers);
        let verdict = hello_verdict(&own, &answers);
        let is_led = matches!(verdict, HelloVerdict::Go(Go::LeaderAnswered(_)));
        if let Some(stop) = state.successor.get().filter(|_| !is_led) {
            return Err(stop.clone().into());
        }
        match (verdict, claim) {
            (HelloVerdict::Go(_), _) if outside => return Ok(false),
            (HelloVerdict::Go(_), Claim::Unclear(why)) => state.wait_in(Stage::Hello(why)),
            (HelloVerdict::Go(why), _) => {
                info!(%why, "startup handshake completed");
                copies::remember_move(state).await;
                return Ok(true);
            }
            (HelloVerdict::Stop(stop), _) => return Err(stop.into()),
            (HelloVerdict::Wait(why), _) if silent.is_empty() => {
                state.wait_in(Stage::Hello(why));
            }
            (HelloVerdict::Wait(why), _) => {
                state.wait_in(Stage::Hello(format!("{why} ({})", silent.join("; "))));
            }
        }
        pause.wait(state).await;
        if outside {
            return Ok(false);
        }
    }
}

/// Whether there is a cluster and the newest of its memberships does not have this node.
fn is_outside(own: &Own, answers: &BTreeMap<NodeId, HelloAnswer>) -> bool {
    let existing = answers.values().filter(|answer| answer.formed);
    existing
        .map(|answer| &answer.membership)
        .max_by_key(|membership| membership.position)
        .is_some_and(|newest| !newest.members.contains_key(&own.id))
}

/// What the own disk says; `None` if the node is bound to no cluster (any more).
fn own(state: &SharedState, consensus: &Consensus) -> Option<Own> {
    let metrics = consensus.metrics();
    Some(Own {
        id: state.id(),
        name: state.name().to_owned(),
        run: state.identity.run(),
        term: metrics.term,
        flushed: metrics.last_log.unwrap_or_default(),
        membership: consensus.membership(),
        cluster: state.cluster()?,
        initial: state.forming.electorate(),
    })
}

/// One hello to everybody who is known by id, by configuration or by having formed this node:
/// who answered, and why the others did not.
async fn round(
    state: &SharedState,
    own: &Own,
    members: &[Member],
    known: &[String],
) -> (BTreeMap<NodeId, HelloAnswer>, Vec<String>) {
    let mut targets: BTreeMap<String, NodeId> = BTreeMap::new();
    let configured = state.forming.addresses();
    for address in known.iter().chain(&configured) {
        targets.insert(address.clone(), NodeId::default());
    }
    for member in members.iter().filter(|member| member.id != own.id) {
        targets.insert(member.address.clone(), member.id);
    }
    let asked = targets.iter().map(async |(address, id)| {
        let heard = ask_hello(state, *id, address).await;
        heard.map_err(|why| format!("{address}: {why}"))
    });
    let mut answers = BTreeMap::new();
    let mut silent = Vec::new();
    for heard in join_all(asked).await {
        match heard {
            Ok(answer) => drop(answers.insert(answer.from, answer)),
            Err(why) => silent.push(why),
        }
    }
    (answers, silent)
}

/// Asks who stands at `address`; `id` only says which connection to use.
pub(super) async fn ask_hello(
    state: &SharedState,
    id: NodeId,
    address: &str,
) -> Result<HelloAnswer, String> {
    let cluster = state.cluster();
    let request = state.greeting(id);
    let asked = async {
        let mut peer = state.peers.peer(id, address, Lane::Control)?;
        peer.hello(request).await
    };
    match timeout(ASK_TIMEOUT, asked).await {
        Ok(Ok(reply)) => {
            let reply = reply.into_inner();
            if let (Some(clock), Some(core)) = (reply.clock, state.core.get()) {
                core.learn_clock(NodeId(reply.from), clock);
            }
            if NodeId(reply.from) == id {
                state.shared().starts().admit(id, Start(reply.start));
            }
            successor::hear(state, &reply, address);
            let answer = convert::hello_answer(reply);
            if let (Some(ours), Some(theirs)) = (cluster, answer.cluster)
                && ours != theirs
            {
                warn!(%ours, %theirs, node = answer.name, address, "the peer belongs to another cluster");
                return Err(format!("belongs to cluster {theirs}, this node to {ours}"));
            }
            if answer.from == state.id() {
                return Err("is this node, or a copy of its data directory".to_owned());
            }
            Ok(answer)
        }
        Ok(Err(status)) if is_removed(&status) => {
            // The guard of a node of the same cluster: ids are random, so it is this one.
            state.stop(
                HelloStop::Removed {
                    id: state.id(),
                    by: address.to_owned(),
                }
                .into(),
            );
            Err(status.message().to_owned())
        }
        Ok(Err(status)) => Err(reason(&status)),
        Err(_) => Err("does not respond".to_owned()),
    }
}

/// While the node takes part: stops it when the cluster goes beyond what it understands. The level
/// is raised only while every member can follow; so this is a binary that was replaced by an older
/// one.
pub(crate) async fn watch_level(state: Arc<SharedState>, consensus: Consensus) {
    state.stop(consensus.too_new().await.into());
}

/// While the node takes part: whoever hears no leader asks whether it was removed, or another process
/// has taken its place meanwhile. Never returns.
pub(crate) async fn watch_for_removal(state: Arc<SharedState>, consensus: Consensus) {
    loop {
        sleep(REMOVAL_ASK).await;
        if state.leader().is_some() {
            continue;
        }
        if !state.formed() {
            join_if_left_out(&state).await;
            continue;
        }
        let Some(own) = own(&state, &consensus) else {
            continue;
        };
        let members: Vec<Member> = own.membership.members.values().cloned().collect();
        let (answers, _) = round(&state, &own, &members, &[]).await;
        // Its log goes on while it asks, and a run is on disk before anybody hears of it.
        let own = Own {
            run: state.identity.run(),
            term: u64::MAX,
            flushed: u64::MAX,
            ..own
        };
        let ours = answers
            .values()
            .filter(|answer| answer.cluster == Some(own.cluster));
        if let Some(stop) = ours.filter_map(|answer| must_stop(&own, answer)).next() {
            state.stop(stop.into());
            return;
        }
    }
}
