//! Dials the expected addresses, and the address that an operator names, to learn who runs there.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use tokio::time::sleep;
use tracing::info;
use trellis_consensus::{Membership, time};
use trellis_queue::Machine;
use trellis_rpc::{ClusterId, Fingerprint, KnownPeer, pb};
use trellis_types::NodeId;

use super::{
    store::save,
    table::{LocalView, Reply},
};
use crate::{
    AdminError, ClusterContext, bootstrap::replacement::awaited_members,
    convert::decode_cluster_id, membership::addresses, peer_client::anonymous_hello,
};

/// The least time between two hellos to one address, however many unknown nodes call.
const REDIAL_INTERVAL: Duration = Duration::from_millis(200);

/// How often the task checks whether an address that is due may be dialed again.
const REDIAL_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// How often the task looks for new addresses, and dials the nodes without a known fingerprint.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often every address is dialed, so that the nodes that other shards have removed are dropped.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// How long a named node stays admitted without becoming a member or a shard, and a member without
/// a known fingerprint.
const PROVISIONAL_TTL: Duration = Duration::from_hours(24);

/// Why the task has woken up.
enum Wakeup {
    Reply,
    UnknownCaller,
    Check,
    Redial,
}

/// Keeps the table up to date. An address that does not respond delays no other. Never returns.
pub(crate) async fn search_for_peers(context: Arc<ClusterContext>) {
    let admission = &context.admission;
    let mut dialed_at: BTreeMap<String, Instant> = BTreeMap::new();
    let mut due: BTreeSet<String> = BTreeSet::new();
    let mut awaited: BTreeSet<String> = BTreeSet::new();
    let mut calls = FuturesUnordered::new();
    let mut checks = time::ticker(CHECK_INTERVAL);
    loop {
        let mut results: Vec<(String, Option<Reply>)> = Vec::new();
        let wakeup = tokio::select! {
            biased;
            Some(result) = calls.next() => {
                results.push(result);
                Wakeup::Reply
            }
            _ = checks.tick() => Wakeup::Check,
            () = admission.search_requested.notified() => Wakeup::UnknownCaller,
            () = sleep(REDIAL_POLL_INTERVAL), if !due.is_subset(&awaited) => Wakeup::Redial,
        };
        while let Some(Some(result)) = calls.next().now_or_never() {
            results.push(result);
        }

        let view = local_view(&context);
        let has_expired = time::since(*admission.named_at.lock()) > PROVISIONAL_TTL;
        admission.update(|table| {
            for (address, reply) in results {
                awaited.remove(&address);
                if let Some(reply) = reply {
                    table.record(&address, &reply, &view);
                }
            }
            if has_expired {
                table.end_provisional();
            }
            table.prune(&view);
        });
        let mut expected = admission.table.lock().expected(&view);
        expected.remove(&context.address);
        match wakeup {
            Wakeup::Check => due.extend(admission.table.lock().unresolved(&view)),
            Wakeup::UnknownCaller => {
                let wanted = std::mem::take(&mut *admission.wanted.lock());
                for cluster in wanted {
                    let elsewhere = view.shard_addresses(cluster);
                    let candidates = expected
                        .iter()
                        .filter(|address| !elsewhere.contains(*address));
                    due.extend(candidates.cloned());
                }
            }
            Wakeup::Reply | Wakeup::Redial => {}
        }
        due.retain(|address| expected.contains(address));
        dialed_at.retain(|address, _| expected.contains(address));

        for address in expected {
            let is_unused = is_unused_pod(&context, &view, &address);
            let interval = if due.contains(&address) {
                REDIAL_INTERVAL
            } else if is_unused {
                // DNS servers cache a failed lookup, which would delay the pod when it is created.
                continue;
            } else {
                REFRESH_INTERVAL
            };
            let last = dialed_at.get(&address);
            let may_dial = last.is_none_or(|at| time::since(*at) >= interval);
            if may_dial && awaited.insert(address.clone()) {
                due.remove(&address);
                dialed_at.insert(address.clone(), time::now());
                if is_unused {
                    // A failed lookup would fall back to the IP address of a deleted pod.
                    admission.network.forget_address(&address);
                }
                calls.push(identify(&context, address));
            }
        }
    }
}

/// Whether `address` is expected only because the StatefulSet could grow, so that its pod probably
/// does not exist.
fn is_unused_pod(context: &ClusterContext, view: &LocalView, address: &str) -> bool {
    let mut listed = view.members.values().chain(&context.bootstrap.join);
    context.numbered_peers.iter().any(|pod| pod == address) && !listed.any(|other| other == address)
}

/// Admits the node at `address` and the members of its cluster, and returns the message for the
/// operator.
pub(crate) async fn trust(
    context: &Arc<ClusterContext>,
    address: &str,
) -> Result<String, AdminError> {
    let reply = anonymous_hello(context, address).await.map_err(|error| {
        AdminError::retryable(format!(
            "no node responds at {address}: {error}; expected a peer address (port 11301 by default)"
        ))
    })?;
    let own_name = context.name();
    if reply.from == context.id().0 {
        return Err(AdminError::permanent(format!(
            "{address} is {own_name} itself; send the command to the node that is to accept its calls (--addr)"
        )));
    }
    let admission = &context.admission;
    let (name, advertised) = (reply.name.clone(), reply.address.clone());
    let reply = decode(reply).ok_or_else(|| {
        AdminError::permanent(format!(
            "{name} at {address} has no secret, because its release is too old; upgrade it first"
        ))
    })?;
    // If this node and that member have both moved, neither knows where to call the other.
    if reply.cluster == context.cluster() {
        addresses::on_announced(context, reply.node, &advertised);
    }
    let view = local_view(context);
    *admission.named_at.lock() = time::now();
    admission.update(|table| {
        table.name(address, &reply, &view);
        table.prune(&view);
    });
    if view.retired.contains(&reply.node) {
        return Err(AdminError::permanent(format!(
            "{name} at {address} was removed from this cluster; restart it with an empty data directory"
        )));
    }
    let saved = save(context).await;
    saved.map_err(|error| AdminError::retryable(format!("cannot store the admission: {error}")))?;
    info!(node = %reply.node, name, address, "admitted a node that an operator has named");
    Ok(format!(
        "{own_name} and its cluster now accept calls from {name} ({}) and its cluster",
        reply.node
    ))
}

/// Returns `address` with its reply. An address without one is dialed again when it is needed.
async fn identify(context: &ClusterContext, address: String) -> (String, Option<Reply>) {
    let reply = anonymous_hello(context, &address)
        .await
        .ok()
        .and_then(decode);
    (address, reply)
}

/// Returns `None` for a reply without a fingerprint, which can admit nobody.
fn decode(reply: pb::HelloReply) -> Option<Reply> {
    let membership = reply.membership.map(Membership::from).unwrap_or_default();
    let members = membership.members.into_values();
    let known = reply.known_peers.into_iter().map(KnownPeer::from);
    Some(Reply {
        node: NodeId(reply.from),
        cluster: reply.cluster.as_deref().and_then(decode_cluster_id),
        fingerprint: Fingerprint::from_bytes(&reply.fingerprint)?,
        members: members.map(|member| (member.id, member.address)).collect(),
        known: known.filter(|peer| peer.fingerprint.is_some()).collect(),
    })
}

fn local_view(context: &ClusterContext) -> LocalView {
    let consensus = context.consensus.get();
    let members = addresses::current_members(context);
    let retired = context.applied_info.retired();
    let mut configured = context.numbered_peers.clone();
    let mut fallback = Vec::new();
    if !context.has_log() {
        configured.extend(context.invited_via.lock().iter().cloned());
    }
    if context.rejoin || !members.contains_key(&context.id()) {
        configured.extend(context.bootstrap.addresses());
    } else {
        // Any other address may be that of a member which has left it. Until a member has been
        // removed, a listed node that is missing cannot be a former one.
        let awaited = awaited_members(context);
        let seeds = context.bootstrap.initial_members.iter().filter(|seed| {
            let is_member = members.values().any(|member| member.name == seed.name);
            !is_member && (retired.is_empty() || awaited.contains(seed))
        });
        configured.extend(seeds.map(|seed| seed.address.clone()));
        if context.active_leader().is_none() {
            fallback = context.bootstrap.addresses();
        }
    }
    LocalView {
        node: context.id(),
        cluster: context.cluster(),
        configured,
        fallback,
        members: (members
            .into_values()
            .map(|member| (member.id, member.address)))
        .collect(),
        shards: consensus.and_then(|consensus| consensus.with_complete_machine(other_shards)),
        retired,
    }
}

fn other_shards(machine: &Machine) -> BTreeMap<ClusterId, Vec<String>> {
    let groups = machine
        .routing()
        .into_iter()
        .flat_map(|table| &table.groups);
    groups
        .filter(|group| group.number != machine.group() && !group.addresses.is_empty())
        .map(|group| {
            (
                ClusterId::from_halves(group.cluster_id),
                group.addresses.clone(),
            )
        })
        .collect()
}
