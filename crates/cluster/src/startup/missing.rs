//! Keeps a member that has lost its disk from silently starting a second cluster.
//!
//! A node with an empty disk and no configured peers would bootstrap a single-node cluster. That is
//! wrong if it was the first node of a cluster that has since grown. Members therefore keep sending
//! hellos to the address of each member whose reports are missing (`health::greetings`), and a node
//! without peers listens briefly before it bootstraps.
//!
//! If it receives a hello that is meant for a member with its name, it does not bootstrap, and
//! tells the operator to set `join`. If it has already bootstrapped, it refuses clients.

use std::time::Duration;

use tokio::time::sleep;
use tracing::error;
use trellis_consensus::{Member, time};
use trellis_rpc::{ClusterId, pb};
use trellis_types::manual_link;

use crate::ClusterContext;

/// How long an empty node without configured peers listens before it bootstraps. This spans several
/// Raft heartbeats.
const LISTEN_TIME: Duration = Duration::from_millis(400);

/// The listening time if a node of another cluster has already sent a request here. The node waits
/// longer for the hello that says which member is expected.
const EXTENDED_LISTEN_TIME: Duration = Duration::from_secs(4);

/// Waits until a cluster has looked for this node, or the listening time has passed.
pub(crate) async fn listen_for_cluster(context: &ClusterContext) {
    let start = time::now();
    while context.faults.expected_elsewhere.get().is_none() {
        let was_contacted = context.peer_identity().saw_foreign_request();
        if time::since(start)
            > if was_contacted {
                EXTENDED_LISTEN_TIME
            } else {
                LISTEN_TIME
            }
        {
            return;
        }
        sleep(LISTEN_TIME / 8).await;
    }
}

/// Returns the member that a node of another cluster expects at this address, if this node is alone
/// and has taken that member's place.
pub(crate) fn displaced_member(
    context: &ClusterContext,
    request: &pb::HelloRequest,
) -> Option<Member> {
    let member = Member::from(request.expected_member.clone()?);
    if member.name != context.name() {
        return None;
    }
    if !context.has_log() {
        return context.bootstrap.is_alone().then_some(member);
    }
    // A clone has the node IDs of its original, and probes its former address. A member that has
    // lost its disk has a new ID, and no ancestors.
    let is_from_clone = member.id == context.id()
        || (member.id.0 == request.from && !context.ancestors().is_empty());
    // The advice needs the caller's address, which it sends once it has passed its ID check.
    let has_address = !request.address.is_empty();
    let is_alone = context.membership().members.len() == 1;
    (is_alone && has_address && !is_from_clone).then_some(member)
}

/// Records that `cluster` expects the [`displaced_member`] at this address, and refuses clients.
pub(crate) fn on_hello_for_member(
    context: &ClusterContext,
    cluster: ClusterId,
    member: &Member,
    caller_address: &str,
) {
    let has_log = context.has_log();
    let advice = if has_log {
        "this node has formed a separate cluster: stop it, move its data directory aside (it has the only copy \
             of any jobs put since then), and start it"
    } else {
        "this node is not configured with any of its members: start it"
    };
    let reason = format!(
        "cluster {cluster} has a member {:?} at this address, but {advice} with `join = [{caller_address:?}]`; if that member is \
         obsolete, run `trellis member remove {}` on that cluster and restart this node ({})",
        member.name,
        member.id,
        manual_link("docs/errors/forming.md")
    );
    if context
        .faults
        .expected_elsewhere
        .set(reason.clone())
        .is_ok()
        && has_log
    {
        error!(why = reason, "refusing all clients");
    }
    context.update_client_block();
}
