//! Looks for *siblings*: clusters that were restored or recovered from a common ancestor.
//!
//! A restored node is a majority by itself, so the handshake cannot hold it back. It therefore
//! probes its configured peers before its first start, and stops if it must yield to one. Later,
//! every member keeps probing the configured addresses at which no member is live, and reports a
//! fork. The sender and the receiver of a probe make the same decision, so it is enough that one
//! lists the other. See ADR 0038.

use futures::future::join_all;
use trellis_rpc::{Reachability, pb};
use trellis_types::{NodeId, manual_link};

use super::{
    ancestry::Ancestry,
    replacement::{absent_former_members, lacks_members, note_waiting_node, record_fork},
};
use crate::{
    ClusterContext, HelloError,
    lifecycle::Stage,
    peer_client::{self, CallError, classify_failed_hello},
    startup::requests::{Backoff, REQUEST_TIMEOUT},
};

/// Before the first start of a restored or recovered cluster, waits until each configured peer has
/// responded or is absent. Returns at once on any other start.
///
/// The caller must start Raft without awaiting anything else. Otherwise a sibling could be told
/// that this node has not started, and count on it to yield.
///
/// # Errors
///
/// Returns the reason if this node must yield to another cluster.
pub(crate) async fn check_first_start(context: &ClusterContext) -> Result<(), HelloError> {
    if context.unstarted_data_ms().is_none() {
        return Ok(());
    }
    let addresses = configured_addresses(context);
    let mut backoff = Backoff::new();
    loop {
        let probes = addresses.iter().map(|address| identify(context, address));
        let results = join_all(probes).await;
        if let Some(error) = context.replaced_by.get() {
            return Err(error.clone());
        }
        let unknown: Vec<String> = results.into_iter().filter_map(Result::err).collect();
        if unknown.is_empty() {
            return Ok(());
        }
        context.set_stage(Stage::Hello(format!(
            "cannot tell whether another cluster has the same jobs: {}; check the process there and the TLS \
             settings of both nodes; to start anyway, stop that process, or remove its address from \
             initial_members and join ({})",
            unknown.join("; "),
            manual_link("docs/operations/troubleshooting.md#a-cluster-does-not-form")
        )));
        backoff.wait(context).await;
    }
}

/// Probes `address`. Fails if it accepts connections, but does not say which node it is.
async fn identify(context: &ClusterContext, address: &str) -> Result<(), String> {
    let Err(error) = probe(context, address).await else {
        return Ok(());
    };
    let failure = classify_failed_hello(&context.peers, address, error).await;
    // A local rule that fences off the old machines must not keep the node from ever starting.
    if failure.reachability == Reachability::Connected {
        return Err(format!("{address} {}", failure.reason));
    }
    Ok(())
}

/// Returns the addresses at which a running node looks for siblings (`health::greetings`). Only a
/// restored or recovered cluster has any.
pub(crate) fn addresses_to_watch(context: &ClusterContext) -> Vec<String> {
    // A node that joins learns of the ancestors only when it has received the state.
    if context.ancestors().is_empty() {
        return Vec::new();
    }
    let mut addresses = configured_addresses(context);
    let former = absent_former_members(context).into_iter();
    addresses.extend(former.map(|member| member.address));
    addresses
}

/// Returns the addresses to probe. A clone has the ancestors of its original, so it must not probe
/// the original. Only its `initial_members` is new: its membership, and perhaps `join`, still have
/// the original's addresses.
fn configured_addresses(context: &ClusterContext) -> Vec<String> {
    let mut config = context.bootstrap.clone();
    if config.initial_voters().contains(context.name()) {
        config.join.clear();
    }
    config.addresses()
}

/// Asks the node at `address` where its data comes from, and records a conflict.
pub(crate) async fn probe(context: &ClusterContext, address: &str) -> Result<(), CallError> {
    let anyone = NodeId::default();
    let former =
        (absent_former_members(context).into_iter()).find(|member| member.address == address);
    let request = pb::HelloRequest {
        is_sibling_probe: true,
        lacks_members: lacks_members(context),
        expected_member: former.as_ref().map(Into::into),
        ..context.hello_request(anyone)
    };
    let reply =
        peer_client::hello(&context.peers, anyone, address, REQUEST_TIMEOUT, request).await?;
    if let Some(other) = Ancestry::from_reply(&reply) {
        record_conflict(context, &other, address);
    }
    if !reply.has_log && lacks_members(context) {
        note_waiting_node(context, &reply.name, address);
    }
    Ok(())
}

/// Handles a hello from a node that expects a member of its own cluster at this address. Returns
/// whether the caller has the same jobs as this node.
pub(crate) fn on_hello(context: &ClusterContext, request: &pb::HelloRequest) -> bool {
    Ancestry::from_request(request)
        .is_some_and(|other| record_conflict(context, &other, &request.address))
}

/// Records that this node must yield to `other`, or that both are serving. Returns whether they
/// have the same jobs.
fn record_conflict(context: &ClusterContext, other: &Ancestry, address: &str) -> bool {
    let own = Ancestry::from_request(&context.hello_request(NodeId::default()));
    let Some(own) = own.filter(|own| own.conflicts_with(other)) else {
        return false;
    };
    let reported_by = format!("{} at {address}", other.name);
    let cluster = other.cluster;
    if own.yields_to(other) {
        // Any one report is enough, so later ones are ignored.
        let _ = context.replaced_by.set(HelloError::Sibling {
            cluster,
            reported_by,
            may_be_newer: own.may_be_newer_than(other),
        });
    } else if own.is_serving && other.is_serving {
        record_fork(
            context,
            &format!(
                "{reported_by} serves cluster {cluster}, whose data has the same origin as this node's"
            ),
        );
    }
    true
}
