//! Detects two processes that use the same node ID, and stops one of them.
//!
//! A data directory holds a node's whole identity. If an operator clones a machine or restarts one
//! that was replaced, two processes compete for one vote, and the copy looks like a node that has
//! moved. Each process therefore generates a random *boot ID*, and every node accepts only one boot
//! ID per member. The process that was there first wins:
//!
//! - Before a starting node advertises its address, it probes that address and the one in its log
//!   ([`IdCheck`]). It stops if it finds another process with its ID.
//! - A node that receives a hello with an unexpected boot ID probes the member's known address
//!   ([`find_duplicate`]). If another process responds there, the caller is told to stop. If that
//!   process is gone, the caller is accepted.
//! - A participating node that is contacted by its copy increments its epoch, so that its peers
//!   later reject the copy as stale ([`on_hello_from_duplicate`]).
//! - A node that has moved keeps probing its former address. If both processes are running, the one
//!   with the longer *serving time* continues. That is the time since it started Raft, or zero
//!   while it has no leader.
//!
//! See ADR 0010.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::{MissedTickBehavior, interval};
use tracing::{info, warn};
use trellis_consensus::time;
use trellis_rpc::{BootId, Reachability, pb};
use trellis_types::NodeId;

use super::{hello::HelloError, requests::REQUEST_TIMEOUT};
use crate::{
    ClusterContext, IdentityChange,
    bootstrap::replacement,
    convert,
    health::contact::Contacts,
    lifecycle::Stage,
    peer_client::{self, CONNECT_TIMEOUT, classify_failed_hello_within},
};

/// How long [`probe_address`] waits for a hello response.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long it then waits for a connection to another node's address. That node's hello is waiting
/// for the result, and would never get a response if its former address drops packets.
const PEER_CONNECT_TIMEOUT: Duration = Duration::from_millis(250);

const _: () = assert!(
    PROBE_TIMEOUT.as_millis() + PEER_CONNECT_TIMEOUT.as_millis() < REQUEST_TIMEOUT.as_millis()
);

/// How long a node that starts at a new address waits for the original to restart at the old one.
/// This exceeds the restart delay of a supervisor.
const RESTART_WAIT: Duration = Duration::from_secs(5);

const FORMER_ADDRESS_PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The delay between two passes over the nodes whose requests were rejected.
const VERIFY_DELAY: Duration = Duration::from_millis(50);

/// What a probe found at an address where a node is expected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AddressProbe {
    /// The expected node responded.
    Node {
        /// Identifies the process that responded.
        boot_id: BootId,
        /// How long that process has participated, or zero if it has no leader.
        serving_time: Duration,
    },
    /// A different node, or a node of another cluster, responded.
    OtherNode,
    /// The host refused the connection, so no process is listening.
    Refused,
    /// The connection was accepted, but the hello got no response. The process may be frozen or
    /// still starting.
    Unresponsive,
    /// The connection attempt failed without being refused.
    Unreachable,
}

/// Whether a starting process may claim its node ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum IdClaim {
    /// No other process with this ID was found.
    Free,
    /// The check must be repeated. The message says why.
    Undecided(String),
    /// Another process with this ID is running at this address.
    Taken(String),
}

/// Decides whether this process may claim its node ID. `results` holds the probes of the address
/// that it advertises and the one in its log, and `elapsed` is the time since the check started.
pub(crate) fn decide_claim(
    own_boot_id: BootId,
    advertised: &str,
    results: &BTreeMap<String, AddressProbe>,
    elapsed: Duration,
) -> IdClaim {
    let mut vacated = None;
    for (address, results) in results {
        match results {
            AddressProbe::Node { boot_id, .. } if boot_id.conflicts_with(own_boot_id) => {
                return IdClaim::Taken(address.clone());
            }
            AddressProbe::Unresponsive => {
                return IdClaim::Undecided(format!(
                    "this node is registered at {address}, which accepts connections but does not respond: if that \
                     is another process of this node, stop it"
                ));
            }
            // The node found itself. Failing to reach its own address is also harmless, because
            // some networks do not route it back.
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

/// Sends a hello to `address`, where `node` is expected, and classifies the result. Without a
/// response, a plain connection attempt distinguishes the causes.
async fn probe_address(context: &ClusterContext, node: NodeId, address: &str) -> AddressProbe {
    // Channels are cached by node ID, but this node probes its own ID at several addresses. The
    // default ID gets a new, uncached channel.
    let is_own_id = node == context.id();
    let channel_key = if is_own_id { NodeId::default() } else { node };
    let connect_timeout = if is_own_id {
        CONNECT_TIMEOUT
    } else {
        PEER_CONNECT_TIMEOUT
    };
    let call = peer_client::hello(
        &context.peers,
        channel_key,
        address,
        PROBE_TIMEOUT,
        context.hello_request(node),
    );
    let reply = match call.await {
        Ok(reply) => reply,
        Err(error) => {
            let failure =
                classify_failed_hello_within(&context.peers, address, error, connect_timeout).await;
            return match failure.reachability {
                Reachability::Connected => AddressProbe::Unresponsive,
                Reachability::Refused => AddressProbe::Refused,
                // A local firewall that rejects a former address must not keep the node from ever
                // starting. The probes continue while it runs.
                Reachability::Unreachable | Reachability::Unknown => AddressProbe::Unreachable,
            };
        }
    };
    replacement::on_hello_reply(context, &reply, address);
    let cluster = reply
        .cluster
        .as_deref()
        .and_then(convert::decode_cluster_id);
    if NodeId(reply.from) != node || cluster != context.cluster() {
        return AddressProbe::OtherNode;
    }
    AddressProbe::Node {
        boot_id: BootId(reply.boot_id),
        serving_time: Duration::from_millis(reply.serving_ms),
    }
}

/// A starting node's check that no other process uses its ID.
pub(crate) struct IdCheck {
    started_at: Instant,
}

impl IdCheck {
    pub(crate) fn new() -> Self {
        Self {
            started_at: time::now(),
        }
    }

    /// Probes the node's advertised address and the one in its log, once.
    pub(crate) async fn run(&self, context: &ClusterContext) -> IdClaim {
        let (own_id, advertised) = (context.id(), context.address.as_str());
        let recorded = context.membership().members.remove(&own_id);
        let Some(recorded) = recorded.map(|member| member.address) else {
            // The log does not list this node yet, so there is no membership that a copy could take
            // over.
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
            time::since(self.started_at),
        )
    }
}

/// Probes `node` at its known address. If it responds, the boot ID in the response becomes the
/// accepted one.
async fn verify_boot_id(context: &ClusterContext, node: NodeId) -> AddressProbe {
    if !context.verifying.lock().insert(node) {
        // A probe of this node is already in progress. The probed node may probe back before it
        // responds, and this ends the recursion.
        return AddressProbe::Unresponsive;
    }
    let probe = probe_and_accept(context, node).await;
    context.verifying.lock().remove(&node);
    probe
}

async fn probe_and_accept(context: &ClusterContext, node: NodeId) -> AddressProbe {
    let consensus = context.consensus.get();
    let Some(address) = consensus.and_then(|consensus| consensus.address_of(node)) else {
        // One of the two nodes is still joining, so there is no address to probe. Forget the
        // accepted boot ID, or a restart would lock the node out permanently. Members that know its
        // address still detect a duplicate.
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
        // The node was in contact recently, so the partition may be in one direction only.
        AddressProbe::Unreachable if Contacts::now(context).with(node).stores() => {
            AddressProbe::Unresponsive
        }
        probe => probe,
    }
}

/// Checks the sender of a hello. Returns the other process that is accepted under the caller's node
/// ID, if there is one.
///
/// `advertised` is the caller's address. A caller with a log leaves it empty until it has passed
/// its [`IdCheck`].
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
        // A separate task finishes the probe even if the caller disconnects, or else the node would
        // count as being probed forever.
        let (context, node) = (context.clone(), caller);
        let verification = tokio::spawn(async move { verify_boot_id(&context, node).await });
        let unresponsive = match verification.await.unwrap_or(AddressProbe::Unresponsive) {
            AddressProbe::Node {
                boot_id: found_boot_id,
                ..
            } if boot_id == found_boot_id => None,
            AddressProbe::Node { .. } => Some(false),
            AddressProbe::Unresponsive => Some(true),
            AddressProbe::OtherNode | AddressProbe::Refused | AddressProbe::Unreachable => None,
        };
        if let Some(unresponsive) = unresponsive {
            return Some(pb::DuplicateNode {
                address,
                unresponsive,
            });
        }
    }
    // An empty address means that the caller has not passed its ID check, so its boot ID is not
    // accepted yet.
    if !advertised.is_empty() {
        boot_ids.accept(caller, boot_id);
    }
    None
}

/// Handles a hello that carries this node's own ID. If it comes from another process that has
/// served for longer, this one stops.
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
    // The peers learn the new epoch, which the copy's directory lacks. They then reject the copy as
    // stale, even while this node is down.
    if let Err(error) = context.update_identity(IdentityChange::NextEpoch).await {
        warn!(%error, "cannot increment the run counter");
    }
}

pub(crate) fn duplicate_error(context: &ClusterContext, address: &str) -> HelloError {
    HelloError::Duplicate {
        id: context.id(),
        address: address.to_owned(),
    }
}

/// If this node's address differs from the one in its log, stores the old one for
/// [`probe_former_address`].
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
    if let Err(error) = context
        .update_identity(IdentityChange::FormerAddress(address))
        .await
    {
        warn!(%error, "cannot record the previous address");
    }
}

/// Verifies the boot IDs of nodes whose requests were rejected, and probes this node's former
/// address. Never returns.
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

/// Stops this process if a duplicate that has served for longer is running at the node's former
/// address.
async fn probe_former_address(context: &ClusterContext) {
    let mut ticks = interval(FORMER_ADDRESS_PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(former) = context.identity.get().former_address else {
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
            // The address now belongs to another node, so stop probing it.
            AddressProbe::OtherNode => store_former_address(context, None).await,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
