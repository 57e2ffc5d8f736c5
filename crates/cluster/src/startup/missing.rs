//! Keeps members that have lost their disks from silently starting a second cluster.
//!
//! Empty nodes cannot tell from their configuration whether their cluster has since grown beyond
//! it. Members therefore keep sending hellos to the address of each member whose reports are
//! missing (`health::greetings`), and a node listens briefly before it founds a cluster.
//!
//! One rule applies while a node of another cluster calls for this one: an empty node founds
//! nothing, a lone node refuses clients, and a larger cluster warns. An empty node may still join.
//! See ADR 0055.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::sleep;
use tracing::error;
use trellis_consensus::time;
use trellis_rpc::pb;
use trellis_types::{NodeId, manual_link, shell_word};

use super::calls::Call;
use crate::{ClusterContext, bootstrap::siblings, convert, peer_client::anonymous_hello};

/// How long an empty node listens before it founds a cluster. This spans several Raft heartbeats.
const LISTEN_TIME: Duration = Duration::from_millis(400);

/// The listening time if a node of another cluster has already sent a request here. The node waits
/// longer for the hello that says which member is expected.
const EXTENDED_LISTEN_TIME: Duration = Duration::from_secs(4);

/// How often a listening node checks whether it may proceed.
pub(crate) const LISTEN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a node does while another cluster calls for it.
enum Response {
    RefuseToFound(Vec<Call>),
    RefuseClients(Call),
    Warn(Call),
}

/// Applies the rule to a node whose log lists `member_count` members.
fn decide(member_count: usize, calls: Vec<Call>) -> Option<Response> {
    if member_count == 0 {
        return (!calls.is_empty()).then_some(Response::RefuseToFound(calls));
    }
    let call = calls.into_iter().find(|call| call.displaced.is_some())?;
    Some(match member_count {
        1 => Response::RefuseClients(call),
        _ => Response::Warn(call),
    })
}

fn response(context: &ClusterContext) -> Option<Response> {
    let calls = context.calls_from_elsewhere.lock().at(time::now());
    decide(context.membership().members.len(), calls)
}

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

/// Records a hello in which a node of another cluster calls for this one.
pub(crate) fn on_hello(context: &Arc<ClusterContext>, request: &pb::HelloRequest) {
    // A clone has the node IDs of its original. A member that has lost its disk has a new one.
    let member = (request.expected_member.as_ref())
        .filter(|member| member.name == context.name() && member.id != context.id().0);
    let has_log = context.has_log();
    let counts = if has_log {
        member.is_some_and(|member| is_from_unrelated_cluster(context, request, member))
    } else {
        // A restored cluster does not know its former members, but probes the nodes that it lists.
        member.is_some() || request.lacks_members
    };
    if !counts {
        return;
    }
    let call = Call {
        name: request.name.clone(),
        address: request.address.clone(),
        has_majority: request.serving_ms > 0 || request.unstarted_data_ms.is_some(),
        displaced: member.filter(|_| has_log).map(|member| NodeId(member.id)),
    };
    let was_refusing = client_refusal(context).is_some();
    (context.calls_from_elsewhere.lock()).record(call, time::now());
    if !was_refusing && let Some(why) = client_refusal(context) {
        error!(why, "refusing all clients");
        context.update_client_block();
        tokio::spawn(unblock_when_calls_end(context.clone()));
    }
}

async fn unblock_when_calls_end(context: Arc<ClusterContext>) {
    while client_refusal(&context).is_some() {
        sleep(LISTEN_POLL_INTERVAL).await;
    }
    context.update_client_block();
}

/// A cluster with the same jobs must not make this node refuse the clients that it already serves.
fn is_from_unrelated_cluster(
    context: &ClusterContext,
    request: &pb::HelloRequest,
    expected: &pb::Member,
) -> bool {
    let theirs = request.cluster.as_deref();
    let Some(theirs) = theirs.and_then(convert::decode_cluster_id) else {
        return false;
    };
    let ancestors = context.ancestors();
    // A clone probes its former address, where its original may have been restored since.
    let is_from_clone = expected.id == request.from && !ancestors.is_empty();
    // The advice needs the caller's address, which it sends once it has passed its ID check.
    Some(theirs) != context.cluster()
        && !request.address.is_empty()
        && !is_from_clone
        && !ancestors.contains(&theirs)
        && !siblings::on_hello(context, request)
}

/// Asks the other pods of a StatefulSet whether their cluster has a member with this node's name.
/// Their own hellos may not arrive, because DNS can still give them the address of its former pod.
pub(crate) async fn ask_numbered_peers(context: &ClusterContext) {
    let pods = context.numbered_peers.iter();
    let calls = pods.map(|address| anonymous_hello(context, address));
    for reply in join_all(calls).await.into_iter().flatten() {
        let call = Call {
            name: reply.name.clone(),
            address: reply.address.clone(),
            has_majority: reply.leader.is_some(),
            displaced: None,
        };
        let members = convert::decode_hello(reply).membership.members;
        let mut others = members.values().filter(|member| member.id != context.id());
        if others.any(|member| member.name == context.name()) {
            (context.calls_from_elsewhere.lock()).record(call, time::now());
        }
    }
}

/// Returns the message for the operator while this node is empty, and another cluster calls for it.
pub(crate) fn survivor_obstacle(context: &ClusterContext) -> Option<String> {
    let Response::RefuseToFound(calls) = response(context)? else {
        return None;
    };
    let name = context.name();
    let names: Vec<&str> = calls.iter().map(|call| call.name.as_str()).collect();
    let advice = match calls.iter().find(|call| call.has_majority) {
        Some(Call { address, .. }) => format!(
            "run `trellis member trust {}` on {name} and then `trellis member add {}` on that cluster, or restart \
             {name} with `join = [{address:?}]`",
            shell_word(address),
            context.address
        ),
        None => "that cluster has no leader, so start its other members; if most have lost their data, stop the \
                 empty nodes first, and then use `trellis recover` on a survivor, or `trellis backup save --stale` \
                 and `trellis restore`"
            .to_owned(),
    };
    Some(format!(
        "{name} is empty, but is a member of a cluster that still runs on {}, so it forms no new one; {advice}; to \
         give up its jobs, stop all of its nodes ({})",
        names.join(", "),
        manual_link("docs/operations/troubleshooting.md#empty-nodes-beside-survivors")
    ))
}

/// Returns the message for the operator while this node is alone, and another cluster calls for it.
pub(crate) fn client_refusal(context: &ClusterContext) -> Option<String> {
    let Response::RefuseClients(call) = response(context)? else {
        return None;
    };
    Some(format!(
        "{}, but this node has formed a separate cluster: stop it, move its data directory aside (it has the only \
         copy of any jobs put since then), and start it with `join = [{:?}]`; if that member is obsolete, run \
         `trellis member remove {}` on that cluster ({})",
        describe_displacement(context, &call),
        call.address,
        call.displaced?,
        manual_link("docs/operations/troubleshooting.md#a-cluster-does-not-form")
    ))
}

/// Returns the cause of a warning while another cluster calls for this member of a larger one.
pub(crate) fn warning_cause(context: &ClusterContext) -> Option<String> {
    match response(context)? {
        Response::Warn(call) => Some(describe_displacement(context, &call)),
        Response::RefuseToFound(_) | Response::RefuseClients(_) => None,
    }
}

fn describe_displacement(context: &ClusterContext, call: &Call) -> String {
    let (caller, address, name) = (&call.name, &call.address, context.name());
    format!("the cluster of {caller} at {address} has another member named {name} at this address")
}
