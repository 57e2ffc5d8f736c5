//! Looks for *siblings*: clusters that were restored or recovered from a common ancestor.
//!
//! A restored node is a majority by itself, so the handshake cannot hold it back. It therefore
//! probes its configured peers before its first start, and stops if it must yield to one. Later,
//! every member keeps probing the configured addresses at which no member is live, and reports a
//! fork. The sender and the receiver of a probe make the same decision, so it is enough that one
//! lists the other. See ADR 0038.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::{sleep_until, timeout};
use trellis_consensus::time;
use trellis_rpc::{Reachability, pb};
use trellis_types::{NodeId, manual_link};

use super::{lineage::Lineage, replacement::record_fork};
use crate::{
    ClusterContext, HelloError,
    lifecycle::Stage,
    peer_client::{self, CallError, NO_RESPONSE, describe_rpc_error},
    startup::requests::{Backoff, REQUEST_TIMEOUT},
    timeouts::STATUS_REPORT_AGE_MAX,
};

/// The delay between two rounds of probes on a running node.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// How long a connection attempt may take, including the name resolution.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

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
            manual_link("docs/errors/forming.md")
        )));
        backoff.wait(context).await;
    }
}

/// Probes `address`. Fails if it accepts connections, but does not say which node it is.
async fn identify(context: &ClusterContext, address: &str) -> Result<(), String> {
    let cause = match probe(context, address).await {
        Ok(()) => return Ok(()),
        Err(CallError::Failed(status)) => describe_rpc_error(&status),
        Err(CallError::TimedOut) => NO_RESPONSE.to_owned(),
    };
    match timeout(CONNECT_TIMEOUT, context.peers.probe(address)).await {
        Ok(Reachability::Connected) => Err(format!(
            "{address} accepts connections but gives no usable answer ({cause})"
        )),
        Ok(Reachability::Refused | Reachability::Unreachable) | Err(_) => Ok(()),
    }
}

/// In a restored or recovered cluster, periodically probes the configured addresses at which no
/// member is live. Never returns.
pub(crate) async fn watch_for_siblings(context: Arc<ClusterContext>) {
    loop {
        sleep_until(time::next_tick(PROBE_INTERVAL)).await;
        // A node that joins learns of the ancestors only when it has received the state.
        if context.ancestors().is_empty() {
            continue;
        }
        let mut addresses = configured_addresses(&context);
        for member in context.membership().members.into_values() {
            if context
                .member_table
                .has_report_within(member.id, STATUS_REPORT_AGE_MAX)
            {
                addresses.retain(|address| *address != member.address);
            }
        }
        let probes = addresses.iter().map(|address| probe(&context, address));
        join_all(probes).await;
    }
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

async fn probe(context: &ClusterContext, address: &str) -> Result<(), CallError> {
    let anyone = NodeId::default();
    let request = pb::HelloRequest {
        is_sibling_probe: true,
        ..context.hello_request(anyone)
    };
    let reply =
        peer_client::hello(&context.peers, anyone, address, REQUEST_TIMEOUT, request).await?;
    if let Some(other) = Lineage::from_reply(&reply) {
        record_conflict(context, &other, address);
    }
    Ok(())
}

/// Handles a hello from a node that expects a member of its own cluster at this address. Returns
/// whether the caller has the same jobs as this node.
pub(crate) fn on_hello(context: &ClusterContext, request: &pb::HelloRequest) -> bool {
    Lineage::from_request(request)
        .is_some_and(|other| record_conflict(context, &other, &request.address))
}

/// Records that this node must yield to `other`, or that both are serving. Returns whether they
/// have the same jobs.
fn record_conflict(context: &ClusterContext, other: &Lineage, address: &str) -> bool {
    let own = Lineage::from_request(&context.hello_request(NodeId::default()));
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
