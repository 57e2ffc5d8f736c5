//! Has the other voters scrub their data before a node gives up its own in a rebuild.
//!
//! The request is an anonymous hello, because a node with a damaged log cannot read its identity.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use trellis_consensus::{Membership, time};
use trellis_rpc::{BootId, ClusterId, Identity, Network, Peers, SharedIdentity, pb};
use trellis_types::NodeId;

use crate::{
    ClusterContext,
    convert::decode_cluster_id,
    peer_client::{self, classify_failed_hello},
};

const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A scrub that ended this shortly before the request counts, to allow for the delay of a hello.
const AGE_MARGIN: Duration = Duration::from_secs(2);

/// A running node from which a rebuilt node might copy the data.
#[derive(Clone, Debug, Default)]
pub struct RebuildSource {
    pub name: String,
    pub node: NodeId,
    pub cluster: Option<ClusterId>,
    /// The clusters from which restores and recoveries have led to this node's cluster.
    pub ancestors: Vec<ClusterId>,
    pub membership: Membership,
    /// Why the node's data is unusable.
    pub problem: Option<String>,
}

/// Asks the voters at the peer `addresses` to scrub their data, and waits for the results. That
/// takes as long as their data needs, so the caller sets the limit. Each error describes an address
/// without a result.
///
/// A caller that resumes a verification passes how long it has `waited`, so that the scrubs that
/// have ended meanwhile are not repeated.
pub async fn verify_rebuild_source(
    network: Arc<dyn Network>,
    addresses: Vec<String>,
    waited: Duration,
) -> Vec<Result<RebuildSource, String>> {
    let anonymous = Identity {
        cluster: ClusterId::NONE,
        node: NodeId::default(),
    };
    let identity = SharedIdentity::with_boot_id(anonymous, BootId::UNKNOWN);
    let peers = Peers::with_network(identity, network);
    let mut scrubs = Vec::new();
    for address in &addresses {
        scrubs.push(scrub_at(&peers, address, waited));
    }
    // Wait for all, so that a damaged leader notices and hands over before it is asked for data.
    join_all(scrubs).await
}

/// Returns the result for the voter at `address` alone.
async fn scrub_at(peers: &Peers, address: &str, waited: Duration) -> Result<RebuildSource, String> {
    let started_at = time::now();
    loop {
        let request = pb::HelloRequest {
            scrub_age_max_ms: Some(time::millis(time::since(started_at) + waited + AGE_MARGIN)),
            ..pb::HelloRequest::default()
        };
        let hello = peer_client::hello(peers, NodeId::default(), address, HELLO_TIMEOUT, request);
        let reply = match hello.await {
            Ok(reply) => reply,
            Err(error) => {
                let failure = classify_failed_hello(peers, address, error).await;
                return Err(if failure.reachability.may_be_running() {
                    format!("{address} {}", failure.reason)
                } else {
                    format!("{address} is stopped or unreachable: {}", failure.reason)
                });
            }
        };
        let Some(scrub) = reply.scrub else {
            return Err(format!("{address} does not verify its data"));
        };
        if !scrub.is_pending {
            let ancestors = reply.ancestors.iter();
            return Ok(RebuildSource {
                name: reply.name,
                node: NodeId(reply.from),
                cluster: reply.cluster.as_deref().and_then(decode_cluster_id),
                ancestors: ancestors.filter_map(|id| decode_cluster_id(id)).collect(),
                membership: reply.membership.map(Membership::from).unwrap_or_default(),
                problem: scrub.problem,
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Responds to the request for a scrub in a hello, if it has one.
pub(crate) fn answer(context: &ClusterContext, age_max_ms: Option<u64>) -> Option<pb::ScrubResult> {
    let age_max = Duration::from_millis(age_max_ms?);
    if !context.membership().is_voter(context.id()) {
        return Some(pb::ScrubResult {
            is_pending: false,
            problem: Some("it is not a voter".to_owned()),
        });
    }
    match context.faults.quarantine_reason.get() {
        Some(reason) => Some(pb::ScrubResult {
            is_pending: false,
            problem: Some(format!("it is quarantined: {reason}")),
        }),
        None => {
            let record = context.disk.scrub_record();
            Some(context.scrub_schedule.lock().request(record, age_max))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_peer_is_not_taken_for_a_stopped_one() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let verify = || {
            let network = Arc::new(trellis_rpc::TcpNetwork::default());
            verify_rebuild_source(network, vec![address.clone()], Duration::ZERO)
        };
        let stopped = verify().await.remove(0).unwrap_err();
        assert!(stopped.contains("is stopped"), "{stopped}");
        let _listener = socket.listen(16).unwrap();
        let silent = verify().await.remove(0).unwrap_err();
        assert!(silent.contains("does not answer"), "{silent}");
    }
}
