//! Keeps members that have lost their disks from silently starting a second cluster.
//!
//! Empty nodes cannot tell from their configuration whether their cluster has since grown beyond
//! it. Members therefore keep sending hellos to the address of each member whose reports are
//! missing (`health::greetings`), and a node listens briefly before it founds a cluster.
//!
//! A hello that is meant for a member with this node's name has two effects:
//!
//! - An empty node founds no cluster while such hellos arrive. It may still join one, because the
//!   members look for every node that is being replaced.
//! - A node without configured peers could never join, so it tells the operator to set `join`. If
//!   it has already bootstrapped, it refuses clients.
//!
//! See ADR 0055.

use std::time::Duration;

use futures::future::join_all;
use tracing::error;
use trellis_consensus::{Member, time};
use trellis_rpc::{ClusterId, pb};
use trellis_types::{NodeId, manual_link};

use super::requests::REQUEST_TIMEOUT;
use crate::{ClusterContext, convert, peer_client};

/// How long an empty node listens before it founds a cluster. This spans several Raft heartbeats.
const LISTEN_TIME: Duration = Duration::from_millis(400);

/// The listening time if a node of another cluster has already sent a request here. The node waits
/// longer for the hello that says which member is expected.
const EXTENDED_LISTEN_TIME: Duration = Duration::from_secs(4);

/// How often a listening node checks whether it may proceed.
pub(crate) const LISTEN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whether this node could found a cluster, but must first give an existing one the time to call.
pub(crate) fn is_listening(context: &ClusterContext) -> bool {
    let listen_time = if context.peer_identity().saw_foreign_request() {
        EXTENDED_LISTEN_TIME
    } else {
        LISTEN_TIME
    };
    let since = *context.listening_since.get_or_init(time::now);
    time::since(since) <= listen_time
        && context.bootstrap.join.is_empty()
        && context.cluster().is_none()
        && survivor_obstacle(context).is_none()
}

/// Returns why this node must not be a founder of a new cluster now. A node with a log has no such
/// reason, because it is never asked to be one.
pub(crate) fn founding_obstacle(context: &ClusterContext) -> Option<String> {
    if context.has_log() {
        return None;
    }
    if is_listening(context) {
        let name = context.name();
        return Some(format!("{name} is listening for an existing cluster"));
    }
    survivor_obstacle(context)
}

/// Returns the message for the operator if members of a cluster are looking for this node's name.
pub(crate) fn survivor_obstacle(context: &ClusterContext) -> Option<String> {
    let survivors = context.survivors.lock().names(time::now());
    describe_survivors(context.name(), &survivors)
}

/// Records the caller if this node is empty, and the caller expects another node with its name.
pub(crate) fn note_survivor(context: &ClusterContext, request: &pb::HelloRequest) {
    if let Some(member) = &request.expected_member
        && is_predecessor(context, &Member::from(member.clone()))
        && !context.has_log()
    {
        context.survivors.lock().record(&request.name, time::now());
    }
}

/// Asks the other pods of a StatefulSet whether their cluster has a member with this node's name.
/// Their own hellos may not arrive, because DNS can still give them the address of its former pod.
///
/// # Errors
///
/// Returns the message for the operator if one has.
pub(crate) async fn ask_numbered_peers(context: &ClusterContext) -> Result<(), String> {
    let calls = context.numbered_peers.iter().map(|address| {
        let request = pb::HelloRequest::default();
        let anyone = NodeId::default();
        peer_client::hello(&context.peers, anyone, address, REQUEST_TIMEOUT, request)
    });
    let mut survivors = Vec::new();
    for reply in join_all(calls).await.into_iter().flatten() {
        let response = convert::decode_hello(reply);
        let mut members = response.membership.members.values();
        if members.any(|member| is_predecessor(context, member)) {
            survivors.push(response.name);
        }
    }
    // A hello may have arrived during the calls.
    let obstacle = survivor_obstacle(context);
    let obstacle = obstacle.or_else(|| describe_survivors(context.name(), &survivors));
    obstacle.map_or(Ok(()), Err)
}

/// Whether `member` had this node's name on an earlier disk.
fn is_predecessor(context: &ClusterContext, member: &Member) -> bool {
    member.name == context.name() && member.id != context.id()
}

fn describe_survivors(name: &str, survivors: &[String]) -> Option<String> {
    if survivors.is_empty() {
        return None;
    }
    Some(format!(
        "{name} is empty, but is a member of a cluster that still runs on {}, so it forms no new one; if that cluster \
         has a majority, run `trellis member add` there; otherwise stop the empty nodes first, and then use `trellis \
         recover` on a survivor, or `trellis backup save --stale` and `trellis restore`; to give up its jobs, stop all \
         of its nodes ({})",
        survivors.join(", "),
        manual_link("docs/errors/forming.md#empty-nodes-beside-survivors")
    ))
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
