//! Has the other voters scrub their data before a node gives up its own in a rebuild.
//!
//! The request is an anonymous hello, because a node with a damaged log cannot read its identity.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use trellis_consensus::time;
use trellis_rpc::{BootId, ClusterId, Identity, Network, Peers, SharedIdentity, pb};
use trellis_types::NodeId;

use crate::{ClusterContext, peer_client};

const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A scrub that ended this shortly before the request counts, to allow for the delay of a hello.
const AGE_MARGIN: Duration = Duration::from_secs(2);

/// Whether a rebuilt node would have an intact voter to copy from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RebuildSource {
    /// The voter with this name has just passed a scrub.
    Intact(String),
    /// No voter that responded is intact. The text gives the problem of each.
    Damaged(String),
    /// No voter is known to be intact, and this address accepts connections but does not answer.
    Unanswered(String),
    /// Every voter is stopped, or runs an earlier release.
    Unknown,
}

/// Asks the voters at the peer `addresses` to scrub their data, and waits for the results. That
/// takes as long as their data needs, so the caller sets the limit.
///
/// A caller that resumes a verification passes how long it has `waited`, so that the scrubs that
/// have ended meanwhile are not repeated.
pub async fn verify_rebuild_source(
    network: Arc<dyn Network>,
    addresses: Vec<String>,
    waited: Duration,
) -> RebuildSource {
    let anonymous = Identity {
        cluster: ClusterId::NONE,
        node: NodeId::default(),
    };
    let identity = SharedIdentity::with_boot_id(anonymous, BootId::UNKNOWN);
    let peers = Peers::with_network(identity, Arc::clone(&network));
    let mut scrubs = Vec::new();
    for address in &addresses {
        scrubs.push(scrub_at(&peers, network.as_ref(), address, waited));
    }
    let mut problems = Vec::new();
    let mut unanswered = None;
    // Wait for all, so that a damaged leader notices and hands over before it is asked for data.
    for source in join_all(scrubs).await {
        match source {
            RebuildSource::Intact(_) => return source,
            RebuildSource::Damaged(problem) => problems.push(problem),
            RebuildSource::Unanswered(address) => unanswered = Some(address),
            RebuildSource::Unknown => {}
        }
    }
    if let Some(address) = unanswered {
        RebuildSource::Unanswered(address)
    } else if problems.is_empty() {
        RebuildSource::Unknown
    } else {
        RebuildSource::Damaged(problems.join("; "))
    }
}

/// Returns the result for the voter at `address` alone.
async fn scrub_at(
    peers: &Peers,
    network: &dyn Network,
    address: &str,
    waited: Duration,
) -> RebuildSource {
    let started_at = time::now();
    let mut unfinished = RebuildSource::Unknown;
    loop {
        let request = pb::HelloRequest {
            scrub_age_max_ms: Some(time::millis(time::since(started_at) + waited + AGE_MARGIN)),
            ..pb::HelloRequest::default()
        };
        let hello = peer_client::hello(peers, NodeId::default(), address, HELLO_TIMEOUT, request);
        let Ok(pb::HelloReply { name, scrub, .. }) = hello.await else {
            return match network.probe(address).await {
                Ok(()) => RebuildSource::Unanswered(address.to_owned()),
                Err(_) => unfinished,
            };
        };
        let Some(scrub) = scrub else {
            return unfinished;
        };
        if !scrub.is_pending {
            return match scrub.problem {
                None => RebuildSource::Intact(name),
                Some(problem) => RebuildSource::Damaged(format!("{name}: {problem}")),
            };
        }
        unfinished =
            RebuildSource::Damaged(format!("{name}: it stopped responding during its scrub"));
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
    match context.quarantine_reason.get() {
        Some(reason) => Some(pb::ScrubResult {
            is_pending: false,
            problem: Some(format!("it is quarantined: {reason}")),
        }),
        None => context.disk.request_scrub(age_max),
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
        assert_eq!(verify().await, RebuildSource::Unknown);
        let _listener = socket.listen(16).unwrap();
        assert_eq!(verify().await, RebuildSource::Unanswered(address.clone()));
    }
}
