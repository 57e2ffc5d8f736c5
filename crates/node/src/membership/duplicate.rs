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
use trellis_rpc::{BootId, ChannelKind, Reachability, pb};
use trellis_types::{
    NodeId,
    seeded::{Bug, planted},
};

use super::{ClusterContext, HelloError, Stage, admin::LIVE_REPORT_AGE_MAX, convert, replacement};

/// How long whoever is asked may take to say who it is.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// A node that is started elsewhere looks for so long whether it comes back where it was: longer than
/// a supervisor waits before it starts a process again.
const RESTART_WAIT: Duration = Duration::from_secs(5);

/// How often a node that moved looks whether it runs where it was, too.
const FORMER_ADDRESS_PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Between two looks at nodes that were doubted.
const VERIFY_DELAY: Duration = Duration::from_millis(50);

/// How often a node that hears no leader is asked by its copy, which serves, before it gives way.
const LEADERLESS_HELLOS_MAX: u32 = 3;

/// The last copy of this node that asked.
#[derive(Debug, Default)]
pub(crate) struct DuplicateTracker {
    boot_id: BootId,
    /// How often it has asked since this node heard a leader.
    leaderless_hellos: u32,
}

impl DuplicateTracker {
    /// The copy `other` asks, which has taken part for `its`. This process has for `mine`, `None` if it
    /// has not begun; both are zero while no leader is heard. Whether this process gives way.
    fn should_stop(
        &mut self,
        other: BootId,
        own_serving: Option<Duration>,
        other_serving: Duration,
    ) -> bool {
        let is_serving = own_serving.is_some_and(|own_serving| own_serving > Duration::ZERO);
        if self.boot_id != other || is_serving {
            (self.boot_id, self.leaderless_hellos) = (other, 0);
        }
        if !is_serving {
            self.leaderless_hellos += 1;
        }
        match own_serving {
            Some(own_serving) if is_serving => other_serving > own_serving,
            // It may have been frozen together with all others that it knows: they are about to
            // elect a leader.
            Some(_) => {
                other_serving > Duration::ZERO && self.leaderless_hellos > LEADERLESS_HELLOS_MAX
            }
            None => other_serving > Duration::ZERO,
        }
    }
}

/// Who is at an address where a node should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddressProbe {
    /// That node.
    Node {
        /// Which process of it.
        boot_id: BootId,
        /// How long it has taken part; zero while it hears no leader.
        serving_time: Duration,
    },
    /// Somebody else.
    OtherNode,
    /// Nobody, and the host says so.
    Refused,
    /// Something takes connections and does not answer: a process that hangs, or still starts.
    Unresponsive,
    /// No connection comes about, and nobody says why.
    Unreachable,
}

/// Whether a started node may say that it is the one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum IdClaim {
    /// Nobody else is.
    Free,
    /// Nobody can tell yet; the text says why.
    Undecided(String),
    /// The node runs at this address.
    Taken(String),
}

/// Decides from what was found at the addresses where the node is said to be: the one that it says
/// itself, and the one that its log has. It has looked for `looked`.
pub(crate) fn decide_claim(
    own_boot_id: BootId,
    advertised: &str,
    results: &BTreeMap<String, AddressProbe>,
    elapsed: Duration,
) -> IdClaim {
    let mut vacated = None;
    for (address, results) in results {
        match results {
            // An older version does not say who it is; this one would have.
            AddressProbe::Node { boot_id, .. }
                if *boot_id == BootId::UNKNOWN || boot_id.conflicts_with(own_boot_id) =>
            {
                return IdClaim::Taken(address.clone());
            }
            AddressProbe::Unresponsive => {
                return IdClaim::Undecided(format!(
                    "this node is registered at {address}, which accepts connections but does not respond: if that \
                     is another process of this node, stop it"
                ));
            }
            // Not every network leads a node's own address back to it.
            AddressProbe::Node { .. } => {}
            AddressProbe::Unreachable if address == advertised => {}
            AddressProbe::OtherNode | AddressProbe::Refused | AddressProbe::Unreachable => {
                vacated = Some(address)
            }
        }
    }
    match vacated {
        Some(address) if elapsed < RESTART_WAIT => IdClaim::Undecided(format!(
            "this node was previously at {address}: waiting {} s in case it restarts there",
            RESTART_WAIT.as_secs()
        )),
        _ => IdClaim::Free,
    }
}

/// Asks who is at `address`, where `node` should be.
pub(crate) async fn probe_address(
    context: &ClusterContext,
    node: NodeId,
    address: &str,
) -> AddressProbe {
    // Connections are kept by node: one to this very node is asked for at several addresses.
    let channel_key = if node == context.id() {
        NodeId::default()
    } else {
        node
    };
    let call = async {
        let mut peer = context
            .peers
            .peer_client(channel_key, address, ChannelKind::Control)?;
        peer.hello(context.hello_request(node)).await
    };
    if let Ok(Ok(reply)) = timeout(PROBE_TIMEOUT, call).await {
        let reply = reply.into_inner();
        replacement::on_hello_reply(context, &reply, address);
        let cluster = reply
            .cluster
            .as_deref()
            .and_then(convert::decode_cluster_id);
        return if NodeId(reply.from) == node && cluster == context.cluster() {
            AddressProbe::Node {
                boot_id: BootId(reply.boot_id),
                serving_time: Duration::from_millis(reply.serving_ms),
            }
        } else {
            AddressProbe::OtherNode
        };
    }
    match context.peers.probe(address).await {
        Reachability::Connected => AddressProbe::Unresponsive,
        Reachability::Refused => AddressProbe::Refused,
        Reachability::Unreachable => AddressProbe::Unreachable,
    }
}

/// What a started node looks at before it says that it is the one.
pub(crate) struct SelfCheck {
    started_at: Instant,
}

impl SelfCheck {
    pub(crate) fn new() -> Self {
        Self {
            started_at: crate::now(),
        }
    }

    /// Looks around once.
    pub(crate) async fn run(&self, context: &ClusterContext) -> IdClaim {
        let (own_id, advertised) = (context.id(), context.address.as_str());
        let recorded = context.membership().members.remove(&own_id);
        let Some(recorded) = recorded.map(|member| member.address) else {
            // Without a log entry there is nothing to be copied.
            return IdClaim::Free;
        };
        let (at_advertised, at_recorded) =
            futures::join!(probe_address(context, own_id, advertised), async {
                if recorded == advertised {
                    None
                } else {
                    Some(probe_address(context, own_id, &recorded).await)
                }
            });
        let mut results = BTreeMap::from([(advertised.to_owned(), at_advertised)]);
        results.extend(at_recorded.map(|at_recorded| (recorded, at_recorded)));
        let own_boot_id = context.peer_identity().boot_ids().own();
        decide_claim(
            own_boot_id,
            advertised,
            &results,
            crate::since(self.started_at),
        )
    }
}

/// Looks who is `node`, where it is known to be: that process counts from now on.
async fn verify_boot_id(context: &ClusterContext, node: NodeId) -> AddressProbe {
    if !context.verifying.lock().insert(node) {
        // Whoever is asked may ask back before it answers.
        return AddressProbe::Unresponsive;
    }
    let probe = probe_and_accept(context, node).await;
    context.verifying.lock().remove(&node);
    probe
}

async fn probe_and_accept(context: &ClusterContext, node: NodeId) -> AddressProbe {
    let consensus = context.consensus.get();
    let Some(address) = consensus.and_then(|consensus| consensus.address_of(node)) else {
        // One of the two nodes is still joining, so there is no address to check. If the first process kept
        // counting, a restart would lock the node out for ever. Members that know it still detect a copy.
        context
            .peer_identity()
            .boot_ids()
            .accept(node, BootId::UNKNOWN);
        return AddressProbe::Refused;
    };
    match probe_address(context, node, &address).await {
        probe @ AddressProbe::Node { boot_id, .. } => {
            context.peer_identity().boot_ids().accept(node, boot_id);
            probe
        }
        // It may still reach this node.
        AddressProbe::Unreachable if has_recent_contact(context, node) => {
            AddressProbe::Unresponsive
        }
        probe => probe,
    }
}

/// Whether the node was heard a moment ago, whoever can reach it now.
fn has_recent_contact(context: &ClusterContext, node: NodeId) -> bool {
    let is_leader = context.leader_term().is_some();
    let is_live =
        |data_plane: &Arc<dyn super::DataPlaneControl>| is_leader && data_plane.is_live(node);
    context.data_plane.get().is_some_and(is_live)
        || context
            .member_table
            .has_report_within(node, LIVE_REPORT_AGE_MAX)
}

/// Who counts as the asker's node instead of the asker, which says that it is at `says`; nothing
/// while it does not say.
pub(crate) async fn find_duplicate(
    context: &Arc<ClusterContext>,
    caller: NodeId,
    boot_id: BootId,
    advertised: &str,
) -> Option<pb::DuplicateNode> {
    let boot_ids = context.peer_identity().boot_ids();
    let address = context.consensus.get()?.address_of(caller)?;
    let elsewhere = !advertised.is_empty() && advertised != address;
    let accepted = boot_ids.get(caller);
    if boot_id.conflicts_with(accepted) || (elsewhere && accepted != boot_id) {
        // It goes on if the asker has no patience, and its next question is answered at once.
        let (context, node) = (context.clone(), caller);
        let verification = tokio::spawn(async move { verify_boot_id(&context, node).await });
        let unresponsive = match verification.await.unwrap_or(AddressProbe::Unresponsive) {
            AddressProbe::Node {
                boot_id: found_boot_id,
                ..
            } if boot_id == found_boot_id => None,
            // An older version does not say who it is, and may have two addresses.
            AddressProbe::Node {
                boot_id: found_boot_id,
                ..
            } if found_boot_id == BootId::UNKNOWN => None,
            AddressProbe::Node { .. } => Some(false),
            AddressProbe::Unresponsive => Some(true),
            AddressProbe::OtherNode | AddressProbe::Refused | AddressProbe::Unreachable => None,
        };
        if let Some(unresponsive) = unresponsive.filter(|_| !planted(Bug::CopyTakesPart)) {
            return Some(pb::DuplicateNode {
                address,
                unresponsive,
            });
        }
    }
    // Only who has looked itself says where it is.
    if !advertised.is_empty() {
        boot_ids.accept(caller, boot_id);
    }
    None
}

/// Another process says that it is this very node. The one that has taken part for longer stays.
pub(crate) async fn on_hello_from_duplicate(
    context: &Arc<ClusterContext>,
    request: &pb::HelloRequest,
) {
    let other = BootId(request.boot_id);
    if other == context.peer_identity().boot_ids().own() {
        return;
    }
    let running = *context.stage.borrow() == Stage::Running;
    let (own_serving, other_serving) = (
        context.serving_time(),
        Duration::from_millis(request.serving_ms),
    );
    let is_new = context.duplicate_tracker.lock().boot_id != other;
    let should_stop = (context.duplicate_tracker.lock()).should_stop(
        other,
        running.then_some(own_serving),
        other_serving,
    );
    if should_stop {
        context.stop(duplicate_error(context, &request.address).into());
        return;
    }
    if !running || !is_new {
        return;
    }
    warn!(
        node = %context.id(),
        address = request.address,
        "a process was started from a copy of this node's data directory; it is ignored and has been told to stop"
    );
    // The others hear of this run, and the copy does not have it: it can't come back while this
    // node is away.
    let identity = context.identity.clone();
    if let Err(error) = blocking(move || identity.next_epoch()).await {
        warn!(%error, "cannot increment the run counter");
    }
}

pub(crate) fn duplicate_error(context: &ClusterContext, address: &str) -> HelloError {
    HelloError::Duplicate {
        id: context.id(),
        address: address.to_owned(),
    }
}

/// A node that takes part at another address than its log has remembers the old one.
pub(crate) async fn record_move(context: &ClusterContext) {
    let recorded = context.membership().members.remove(&context.id());
    let Some(former) = recorded.map(|member| member.address) else {
        return;
    };
    if former != context.address {
        info!(
            from = former,
            to = context.address,
            "this node's address has changed"
        );
        store_former_address(context, Some(former)).await;
    }
}

async fn store_former_address(context: &ClusterContext, address: Option<String>) {
    let identity = context.identity.clone();
    if let Err(error) = blocking(move || identity.set_former_address(address)).await {
        warn!(%error, "cannot record the previous address");
    }
}

/// While the node takes part: looks at nodes whose requests were refused, and at the address that it
/// has left. Never returns.
pub(crate) async fn watch_duplicates(context: Arc<ClusterContext>) {
    tokio::join!(
        verify_rejected_nodes(&context),
        probe_former_address(&context)
    );
}

async fn verify_rejected_nodes(context: &ClusterContext) {
    let boot_ids = context.peer_identity().boot_ids();
    loop {
        for (node, sent_by_other) in boot_ids.wait_for_suspects().await {
            let before = boot_ids.get(node);
            let probe = verify_boot_id(context, node).await;
            if sent_by_other && boot_ids.get(node) == before {
                info!(%node, found = ?probe, "refusing requests from another process with this node ID");
            }
        }
        tokio::time::sleep(VERIFY_DELAY).await;
    }
}

async fn probe_former_address(context: &ClusterContext) {
    let mut ticks = interval(FORMER_ADDRESS_PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(former) = context.identity.former_address() else {
            continue;
        };
        match probe_address(context, context.id(), &former).await {
            AddressProbe::Node {
                boot_id,
                serving_time,
            } if boot_id.conflicts_with(context.peer_identity().boot_ids().own())
                && serving_time > context.serving_time() =>
            {
                context.stop(duplicate_error(context, &former).into());
            }
            // The address is another node's now.
            AddressProbe::OtherNode => store_former_address(context, None).await,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
