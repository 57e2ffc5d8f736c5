//! Holds the request of an unknown caller while this node searches for it, and then refuses it.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tokio::time::timeout;
use tonic::Status;
use tracing::warn;
use trellis_consensus::time;
use trellis_rpc::{Admission, Caller, ClusterId, NOT_SHARDED, not_admitted};
use trellis_types::manual_link;

use crate::ClusterContext;

/// How long a request waits for the search. It is below the timeout of the shortest control calls,
/// so that their senders learn the reason for a refusal.
const HOLD_TIME: Duration = Duration::from_millis(500);

/// The least time between two log messages about refusals, which anyone can cause.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The admission of the peer server.
pub struct PeerAdmission(pub Arc<ClusterContext>);

impl Admission for PeerAdmission {
    fn is_admitted(&self, caller: &Caller) -> bool {
        self.0.admission.admits(caller)
    }

    fn wait_for(&self, caller: Caller) -> BoxFuture<'static, Result<(), Status>> {
        let context = self.0.clone();
        Box::pin(async move {
            // Admission would not help such a caller, so it gets the error that says what does.
            if context.has_log() && related_cluster(&context, &caller).is_none() {
                return Err(Status::failed_precondition(NOT_SHARDED));
            }
            require_admission(&context, caller).await
        })
    }
}

/// Succeeds if `caller` is admitted, or is found within a short time. The handler of an open method
/// calls this before it changes anything.
pub async fn require_admission(context: &ClusterContext, caller: Caller) -> Result<(), Status> {
    let admission = &context.admission;
    let mut changes = admission.known.subscribe();
    if admission.admits(&caller) {
        return Ok(());
    }
    admission.request_search(related_cluster(context, &caller));
    let found = async { while changes.changed().await.is_ok() && !admission.admits(&caller) {} };
    if timeout(HOLD_TIME, found).await.is_ok() && admission.admits(&caller) {
        return Ok(());
    }
    log_refusal(context, &caller);
    let name = context.name();
    Err(not_admitted(format!(
        "{name} has not found the caller at any address that it expects; admit a new member with `trellis member \
         add`, and any other node with `trellis member trust HOST:PORT` on {name}"
    )))
}

/// Returns the caller's cluster if it is this node's, or is in its routing table.
fn related_cluster(context: &ClusterContext, caller: &Caller) -> Option<ClusterId> {
    let cluster = caller.cluster?;
    if context.cluster() == Some(cluster) {
        return Some(cluster);
    }
    let is_shard = context.consensus.get()?.with_machine(|machine| {
        machine.routing().is_some_and(|table| {
            let mut groups = table.groups.iter();
            groups.any(|group| group.cluster_id == cluster.halves())
        })
    });
    is_shard.then_some(cluster)
}

fn log_refusal(context: &ClusterContext, caller: &Caller) {
    let mut logged_at = context.admission.refusal_logged_at.lock();
    if logged_at.is_none_or(|at| time::since(at) >= REFUSAL_LOG_INTERVAL) {
        *logged_at = Some(time::now());
        warn!(
            node = %caller.node,
            from = caller.source.map(display),
            "refusing calls from a node that is not admitted ({})",
            manual_link("docs/operations/troubleshooting.md#a-node-is-not-admitted")
        );
    }
}
