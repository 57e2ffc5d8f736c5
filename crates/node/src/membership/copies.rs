//! Two processes under one node id: one of them runs on a copy of the other's data folder, because
//! somebody cloned a machine, restored its snapshot beside it, or started a replaced one again.
//!
//! Who is present stays, and the other one stops: see `docs/adr/0010-who-comes-first-is-the-node.md`.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::{MissedTickBehavior, interval, timeout};
use tracing::{info, warn};
use trellis_consensus::blocking;
use trellis_rpc::{Lane, Reach, Start, pb};
use trellis_types::{
    NodeId,
    seeded::{Bug, planted},
};

use super::{HelloStop, SharedState, Stage, changes::REPORT_COUNTS_FOR, convert, successor};

/// How long whoever is asked may take to say who it is.
const LOOK_TIMEOUT: Duration = Duration::from_millis(500);

/// A node that is started elsewhere looks for so long whether it comes back where it was: longer than
/// a supervisor waits before it starts a process again.
const COMES_BACK_WITHIN: Duration = Duration::from_secs(5);

/// How often a node that moved looks whether it runs where it was, too.
const LOOK_BACK: Duration = Duration::from_secs(2);

/// Between two looks at nodes that were doubted.
const DOUBT_PAUSE: Duration = Duration::from_millis(50);

/// How often a node that hears no leader is asked by its copy, which serves, before it gives way.
const IN_VAIN_MAX: u32 = 3;

/// The last copy of this node that asked.
#[derive(Debug, Default)]
pub(crate) struct Met {
    start: Start,
    /// How often it has asked since this node heard a leader.
    in_vain: u32,
}

impl Met {
    /// The copy `other` asks, which has taken part for `its`. This process has for `mine`, `None` if it
    /// has not begun; both are zero while no leader is heard. Whether this process gives way.
    fn gives_way(&mut self, other: Start, mine: Option<Duration>, its: Duration) -> bool {
        let serves = mine.is_some_and(|mine| mine > Duration::ZERO);
        if self.start != other || serves {
            (self.start, self.in_vain) = (other, 0);
        }
        if !serves {
            self.in_vain += 1;
        }
        match mine {
            Some(mine) if serves => its > mine,
            // It may have been frozen together with all others that it knows: they are about to
            // elect a leader.
            Some(_) => its > Duration::ZERO && self.in_vain > IN_VAIN_MAX,
            None => its > Duration::ZERO,
        }
    }
}

/// Who is at an address where a node should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// That node.
    Node {
        /// Which process of it.
        start: Start,
        /// How long it has taken part; zero while it hears no leader.
        serving: Duration,
    },
    /// Somebody else.
    Other,
    /// Nobody, and the host says so.
    Nobody,
    /// Something takes connections and does not answer: a process that hangs, or still starts.
    Mute,
    /// No connection comes about, and nobody says why.
    Unreachable,
}

/// Whether a started node may say that it is the one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// Nobody else is.
    Free,
    /// Nobody can tell yet; the text says why.
    Unclear(String),
    /// The node runs at this address.
    Taken(String),
}

/// Decides from what was found at the addresses where the node is said to be: the one that it says
/// itself, and the one that its log has. It has looked for `looked`.
pub(crate) fn claim(
    own: Start,
    says: &str,
    found: &BTreeMap<String, Found>,
    looked: Duration,
) -> Claim {
    let mut empty = None;
    for (address, found) in found {
        match found {
            // An older version does not say who it is; this one would have.
            Found::Node { start, .. } if *start == Start::UNKNOWN || start.is_other_than(own) => {
                return Claim::Taken(address.clone());
            }
            Found::Mute => {
                return Claim::Unclear(format!(
                    "this node is registered at {address}, which accepts connections but does not respond: if that \
                     is another process of this node, stop it"
                ));
            }
            // Not every network leads a node's own address back to it.
            Found::Node { .. } => {}
            Found::Unreachable if address == says => {}
            Found::Other | Found::Nobody | Found::Unreachable => empty = Some(address),
        }
    }
    match empty {
        Some(address) if looked < COMES_BACK_WITHIN => Claim::Unclear(format!(
            "this node was previously at {address}: waiting {} s in case it restarts there",
            COMES_BACK_WITHIN.as_secs()
        )),
        _ => Claim::Free,
    }
}

/// Asks who is at `address`, where `node` should be.
pub(crate) async fn look(state: &SharedState, node: NodeId, address: &str) -> Found {
    // Connections are kept by node: one to this very node is asked for at several addresses.
    let keep = if node == state.id() {
        NodeId::default()
    } else {
        node
    };
    let asked = async {
        let mut peer = state.peers.peer(keep, address, Lane::Control)?;
        peer.hello(state.greeting(node)).await
    };
    if let Ok(Ok(reply)) = timeout(LOOK_TIMEOUT, asked).await {
        let reply = reply.into_inner();
        successor::hear(state, &reply, address);
        let cluster = reply.cluster.as_deref().and_then(convert::cluster_id);
        return if NodeId(reply.from) == node && cluster == state.cluster() {
            Found::Node {
                start: Start(reply.start),
                serving: Duration::from_millis(reply.serving_ms),
            }
        } else {
            Found::Other
        };
    }
    match state.peers.reach(address).await {
        Reach::Connected => Found::Mute,
        Reach::Refused => Found::Nobody,
        Reach::Silent => Found::Unreachable,
    }
}

/// What a started node looks at before it says that it is the one.
pub(crate) struct Claiming {
    since: Instant,
}

impl Claiming {
    pub(crate) fn new() -> Self {
        Self {
            since: crate::now(),
        }
    }

    /// Looks around once.
    pub(crate) async fn look(&self, state: &SharedState) -> Claim {
        let (me, says) = (state.id(), state.address.as_str());
        let recorded = state.membership().members.remove(&me);
        let Some(recorded) = recorded.map(|member| member.address) else {
            // Without a log entry there is nothing to be copied.
            return Claim::Free;
        };
        let (here, there) = futures::join!(look(state, me, says), async {
            if recorded == says {
                None
            } else {
                Some(look(state, me, &recorded).await)
            }
        });
        let mut found = BTreeMap::from([(says.to_owned(), here)]);
        found.extend(there.map(|there| (recorded, there)));
        let own = state.shared().starts().own();
        claim(own, says, &found, crate::since(self.since))
    }
}

/// Looks who is `node`, where it is known to be: that process counts from now on.
async fn settle(state: &SharedState, node: NodeId) -> Found {
    if !state.settling.lock().insert(node) {
        // Whoever is asked may ask back before it answers.
        return Found::Mute;
    }
    let found = settle_alone(state, node).await;
    state.settling.lock().remove(&node);
    found
}

async fn settle_alone(state: &SharedState, node: NodeId) -> Found {
    let consensus = state.consensus.get();
    let Some(address) = consensus.and_then(|consensus| consensus.whereabouts(node)) else {
        // One of the two nodes is still joining, so there is no address to check. If the first process kept
        // counting, a restart would lock the node out for ever. Members that know it still detect a copy.
        state.shared().starts().admit(node, Start::UNKNOWN);
        return Found::Nobody;
    };
    match look(state, node, &address).await {
        found @ Found::Node { start, .. } => {
            state.shared().starts().admit(node, start);
            found
        }
        // It may still reach this node.
        Found::Unreachable if is_heard(state, node) => Found::Mute,
        found => found,
    }
}

/// Whether the node was heard a moment ago, whoever can reach it now.
fn is_heard(state: &SharedState, node: NodeId) -> bool {
    let leads = state.leads().is_some();
    let present = |core: &Arc<dyn super::CoreView>| leads && core.is_present(node);
    state.core.get().is_some_and(present) || state.table.is_heard_within(node, REPORT_COUNTS_FOR)
}

/// Who counts as the asker's node instead of the asker, which says that it is at `says`; nothing
/// while it does not say.
pub(crate) async fn twin(
    state: &Arc<SharedState>,
    asker: NodeId,
    start: Start,
    says: &str,
) -> Option<pb::Twin> {
    let starts = state.shared().starts();
    let address = state.consensus.get()?.whereabouts(asker)?;
    let elsewhere = !says.is_empty() && says != address;
    let counts = starts.of(asker);
    if start.is_other_than(counts) || (elsewhere && counts != start) {
        // It goes on if the asker has no patience, and its next question is answered at once.
        let (state, node) = (state.clone(), asker);
        let settling = tokio::spawn(async move { settle(&state, node).await });
        let silent = match settling.await.unwrap_or(Found::Mute) {
            Found::Node { start: there, .. } if start == there => None,
            // An older version does not say who it is, and may have two addresses.
            Found::Node { start: there, .. } if there == Start::UNKNOWN => None,
            Found::Node { .. } => Some(false),
            Found::Mute => Some(true),
            Found::Other | Found::Nobody | Found::Unreachable => None,
        };
        if let Some(silent) = silent.filter(|_| !planted(Bug::CopyTakesPart)) {
            return Some(pb::Twin { address, silent });
        }
    }
    // Only who has looked itself says where it is.
    if !says.is_empty() {
        starts.admit(asker, start);
    }
    None
}

/// Another process says that it is this very node. The one that has taken part for longer stays.
pub(crate) async fn meet(state: &Arc<SharedState>, request: &pb::HelloRequest) {
    let other = Start(request.start);
    if other == state.shared().starts().own() {
        return;
    }
    let running = *state.stage.borrow() == Stage::Running;
    let (mine, its) = (state.serving(), Duration::from_millis(request.serving_ms));
    let is_new = state.met.lock().start != other;
    let gives_way = (state.met.lock()).gives_way(other, running.then_some(mine), its);
    if gives_way {
        state.stop(copied(state, &request.address).into());
        return;
    }
    if !running || !is_new {
        return;
    }
    warn!(
        node = %state.id(),
        address = request.address,
        "a process was started from a copy of this node's data directory; it is ignored and has been told to stop"
    );
    // The others hear of this run, and the copy does not have it: it can't come back while this
    // node is away.
    let identity = state.identity.clone();
    if let Err(error) = blocking(move || identity.next_run()).await {
        warn!(%error, "cannot increment the run counter");
    }
}

pub(crate) fn copied(state: &SharedState, address: &str) -> HelloStop {
    HelloStop::Copied {
        id: state.id(),
        address: address.to_owned(),
    }
}

/// A node that takes part at another address than its log has remembers the old one.
pub(crate) async fn remember_move(state: &SharedState) {
    let recorded = state.membership().members.remove(&state.id());
    let Some(former) = recorded.map(|member| member.address) else {
        return;
    };
    if former != state.address {
        info!(
            from = former,
            to = state.address,
            "this node's address has changed"
        );
        note_former(state, Some(former)).await;
    }
}

async fn note_former(state: &SharedState, address: Option<String>) {
    let identity = state.identity.clone();
    if let Err(error) = blocking(move || identity.set_former_address(address)).await {
        warn!(%error, "cannot record the previous address");
    }
}

/// While the node takes part: looks at nodes whose requests were refused, and at the address that it
/// has left. Never returns.
pub(crate) async fn watch_copies(state: Arc<SharedState>) {
    tokio::join!(look_at_doubtful(&state), look_back(&state));
}

async fn look_at_doubtful(state: &SharedState) {
    let starts = state.shared().starts();
    loop {
        for (node, other_speaks) in starts.doubtful().await {
            let before = starts.of(node);
            let found = settle(state, node).await;
            if other_speaks && starts.of(node) == before {
                info!(%node, ?found, "refusing requests from another process with this node ID");
            }
        }
        tokio::time::sleep(DOUBT_PAUSE).await;
    }
}

async fn look_back(state: &SharedState) {
    let mut ticks = interval(LOOK_BACK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(former) = state.identity.former_address() else {
            continue;
        };
        match look(state, state.id(), &former).await {
            Found::Node { start, serving }
                if start.is_other_than(state.shared().starts().own())
                    && serving > state.serving() =>
            {
                state.stop(copied(state, &former).into());
            }
            // The address is another node's now.
            Found::Other => note_former(state, None).await,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
