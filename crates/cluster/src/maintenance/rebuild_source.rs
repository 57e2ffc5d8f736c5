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
/// A scrub that ended this shortly before the request counts, so that a request that is repeated
/// after a timeout does not start over.
const RETRY_GAP: Duration = Duration::from_secs(2);

/// Whether a rebuilt node would have an intact voter to copy from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RebuildSource {
    /// The voter with this name has just passed a scrub.
    Intact(String),
    /// No voter that responded is intact. The text gives the problem of each.
    Damaged(String),
    /// No voter responded, or only those of an earlier release.
    Unknown,
}

/// Asks the voters at the peer `addresses` to scrub their data, and waits for the results. That
/// takes as long as their data needs, so the caller sets the limit.
pub async fn verify_rebuild_source(
    network: Arc<dyn Network>,
    addresses: Vec<String>,
) -> RebuildSource {
    let anonymous = Identity {
        cluster: ClusterId::NONE,
        node: NodeId::default(),
    };
    let identity = SharedIdentity::with_boot_id(anonymous, BootId::UNKNOWN);
    let peers = Peers::with_network(identity, network);
    let mut scrubs = Vec::new();
    for address in &addresses {
        scrubs.push(scrub_at(&peers, address));
    }
    let mut problems = Vec::new();
    // Wait for all, so that a damaged leader notices and hands over before it is asked for data.
    for (name, problem) in join_all(scrubs).await.into_iter().flatten() {
        match problem {
            None => return RebuildSource::Intact(name),
            Some(problem) => problems.push(format!("{name}: {problem}")),
        }
    }
    if problems.is_empty() {
        RebuildSource::Unknown
    } else {
        RebuildSource::Damaged(problems.join("; "))
    }
}

/// Returns the name of the voter at `address` and its problem, or `None` if it does not scrub.
async fn scrub_at(peers: &Peers, address: &str) -> Option<(String, Option<String>)> {
    let started_at = time::now();
    let mut unfinished = None;
    loop {
        let request = pb::HelloRequest {
            scrub_age_max_ms: Some(time::millis(time::since(started_at) + RETRY_GAP)),
            ..pb::HelloRequest::default()
        };
        let hello = peer_client::hello(peers, NodeId::default(), address, HELLO_TIMEOUT, request);
        let Ok(pb::HelloReply {
            name,
            scrub: Some(scrub),
            ..
        }) = hello.await
        else {
            return unfinished;
        };
        if !scrub.is_pending {
            return Some((name, scrub.problem));
        }
        unfinished = Some((
            name,
            Some("it stopped responding during its scrub".to_owned()),
        ));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Responds to the request for a scrub in a hello, if it has one.
pub(crate) fn answer(context: &ClusterContext, age_max_ms: Option<u64>) -> Option<pb::ScrubResult> {
    let age_max = Duration::from_millis(age_max_ms?);
    if !context.membership().is_voter(context.id()) {
        return None;
    }
    match context.quarantine_reason.get() {
        Some(reason) => Some(pb::ScrubResult {
            is_pending: false,
            problem: Some(format!("it is quarantined: {reason}")),
        }),
        None => context.disk.request_scrub(age_max),
    }
}
