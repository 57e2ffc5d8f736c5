//! The only loop that calls members which seem to be missing.
//!
//! One hello serves several purposes:
//!
//! - Its result tells an operator why the member is absent (`contact`).
//! - A member that has lost its disk learns that a cluster expects it (`startup::missing`).
//! - The reply has the member's wall clock, which calendar time needs even without a leader.
//! - The reply shows whether another cluster has the same jobs (`bootstrap`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tokio::time::sleep_until;
use trellis_consensus::{Member, time};
use trellis_rpc::pb;
use trellis_types::NodeId;

use super::{contact::Contacts, member_table::Greeting};
use crate::{
    ClusterContext,
    bootstrap::{replacement, siblings},
    convert::decode_cluster_id,
    lifecycle::Stage,
    membership::addresses::current_members,
    peer_client::{self, CallError, describe_other_cluster},
    timeouts::MISSING_REPORT_AGE,
};

/// The interval for a member whose reports are missing. If it has lost its disk, it listens for
/// only twice this time before it starts a cluster of its own.
const SILENT_INTERVAL: Duration = Duration::from_millis(200);

/// The interval where nothing depends on a prompt hello.
const RELAXED_INTERVAL: Duration = Duration::from_secs(1);

/// The interval for an address at which a restored cluster may have a sibling.
const SIBLING_INTERVAL: Duration = Duration::from_secs(2);

const PERIODIC_TIMEOUT: Duration = Duration::from_secs(1);

const GREETING_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Member(NodeId),
    /// A configured or former address at which no member is heard from.
    PossibleSibling(String),
}

/// Greets each target at its interval. A target that does not respond delays no other. Never
/// returns.
pub(crate) async fn greet_missing_members(context: Arc<ClusterContext>) {
    let mut greeted_at: BTreeMap<Target, Instant> = BTreeMap::new();
    let mut awaited = BTreeSet::new();
    let mut calls = FuturesUnordered::new();
    let mut next_round = time::next_tick(SILENT_INTERVAL);
    loop {
        tokio::select! {
            biased;
            Some(target) = calls.next() => {
                awaited.remove(&target);
                continue;
            }
            () = sleep_until(next_round) => {}
        }
        let round = next_round.into_std();
        next_round = time::next_tick(SILENT_INTERVAL);
        let targets = targets(&context);
        greeted_at.retain(|target, _| targets.contains_key(target));
        context
            .member_table
            .retain_greetings(|node| targets.contains_key(&Target::Member(node)));
        for (target, interval) in targets {
            let last = greeted_at.get(&target);
            // Half a round of slack keeps the jitter of the ticks from skipping a round.
            let is_due = last.is_none_or(|at| round + SILENT_INTERVAL / 2 >= *at + interval);
            if is_due && awaited.insert(target.clone()) {
                greeted_at.insert(target.clone(), round);
                calls.push(call(&context, target));
            }
        }
    }
}

/// Returns whom to greet, and how often.
fn targets(context: &ClusterContext) -> BTreeMap<Target, Duration> {
    let is_participating = is_participating(context);
    let contacts = Contacts::now(context);
    let mut members = context.membership().members;
    let mut targets = BTreeMap::new();
    if is_participating {
        for address in siblings::addresses_to_watch(context) {
            // A former founder may be starting there with an empty disk.
            let interval = if replacement::lacks_members(context) {
                SILENT_INTERVAL
            } else {
                SIBLING_INTERVAL
            };
            let is_there = |member: &Member| contacts.with(member.id).stores();
            let mut at_address = members.values().filter(|member| member.address == address);
            if !at_address.any(is_there) {
                targets.insert(Target::PossibleSibling(address), interval);
            }
        }
    }
    members.remove(&context.id());
    for node in members.into_keys() {
        let contact = contacts.with(node);
        let is_silent = !contact.has_reported_within(MISSING_REPORT_AGE);
        if is_silent && (is_participating || is_in_handshake(context)) {
            targets.insert(Target::Member(node), SILENT_INTERVAL);
        } else if is_silent || !contact.serves() {
            targets.insert(Target::Member(node), RELAXED_INTERVAL);
        }
    }
    targets
}

fn is_participating(context: &ClusterContext) -> bool {
    *context.stage.borrow() == Stage::Running
}

/// A survivor that has restarted stays in its handshake for as long as it lacks a majority.
fn is_in_handshake(context: &ClusterContext) -> bool {
    matches!(*context.stage.borrow(), Stage::Hello(_))
}

async fn call(context: &ClusterContext, target: Target) -> Target {
    match &target {
        Target::Member(node) => {
            if let Some(member) = current_members(context).remove(node) {
                let greeting = greet_and_pass_on(context, &member).await;
                context.member_table.record_greeting(*node, greeting);
            }
        }
        // An address without a response has no sibling that could be reported.
        Target::PossibleSibling(address) => drop(siblings::probe(context, address).await),
    }
    target
}

/// Sends one hello to `member`, and passes the reply to everything that has a use for it.
async fn greet_and_pass_on(context: &ClusterContext, member: &Member) -> Greeting {
    // Until the node participates, only its handshake may introduce it and act on the replies.
    let is_participating = is_participating(context);
    let request = if is_participating {
        context.hello_request(member.id)
    } else if is_in_handshake(context) {
        pb::HelloRequest {
            name: context.name().to_owned(),
            expected_member: Some(member.into()),
            ..pb::HelloRequest::default()
        }
    } else {
        pb::HelloRequest::default()
    };
    let Member { id, address, .. } = member;
    let call = peer_client::hello(&context.peers, *id, address, PERIODIC_TIMEOUT, request);
    let result = call.await;
    if is_participating && let Ok(reply) = &result {
        replacement::on_hello_reply(context, reply, address);
        if reply.from == id.0
            && let Some(clock) = reply.clock
            && let Some(data_plane) = context.data_plane.get()
        {
            data_plane.on_wall_clock(*id, clock.wall_ms, Duration::ZERO);
        }
    }
    match reply_of(context, member, result) {
        Ok(reply) if reply.caller_refused => Greeting::Refusing(format!(
            "it has not admitted this node; if that lasts, run `trellis member trust {}` on it",
            context.address
        )),
        Ok(_) => Greeting::Answered,
        Err(reason) => Greeting::Failed(with_version_hint(context, *id, reason)),
    }
}

/// Another version may be why a member cannot be reached, or does not start.
fn with_version_hint(context: &ClusterContext, node: NodeId, reason: String) -> String {
    let own_version = &context.version;
    match context.member_table.get(node) {
        Some((report, _)) if !report.version.is_empty() && report.version != *own_version => {
            let version = report.version;
            format!("{reason}; it last ran version {version}, and this node runs {own_version}")
        }
        _ => reason,
    }
}

/// Sends a hello to `member` now, and returns its reply or why there is none. Unlike [`Contacts`],
/// this notices a member that stopped a moment ago.
pub(crate) async fn greet(
    context: &ClusterContext,
    member: &Member,
) -> Result<pb::HelloReply, String> {
    let send = || {
        peer_client::hello(
            &context.peers,
            member.id,
            &member.address,
            GREETING_TIMEOUT,
            pb::HelloRequest::default(),
        )
    };
    let mut result = send().await;
    // The connection may date from before a restart of the member.
    if matches!(result, Err(CallError::Failed(_))) {
        result = send().await;
    }
    reply_of(context, member, result)
}

/// Greets again each member that counts as running because of a hello. That hello may be a second
/// old, and the member may since have started to serve, and crashed.
pub(crate) async fn confirm_answers(context: &ClusterContext) {
    let contacts = Contacts::now(context);
    let members = context.membership().members.into_values();
    let answered = members.filter(|member| contacts.with(member.id).answers_hello());
    let calls = answered.map(|member| async move {
        if let Err(reason) = greet(context, &member).await {
            let greeting = Greeting::Failed(reason);
            context.member_table.record_greeting(member.id, greeting);
        }
    });
    join_all(calls).await;
}

/// Any node answers a hello. This returns the reply only if it comes from `member`.
fn reply_of(
    context: &ClusterContext,
    member: &Member,
    result: Result<pb::HelloReply, CallError>,
) -> Result<pb::HelloReply, String> {
    let reply = result.map_err(|error| error.to_string())?;
    let cluster = reply.cluster.as_deref().and_then(decode_cluster_id);
    if cluster != context.cluster() {
        return Err(describe_other_cluster(cluster));
    }
    // A node that has lost its data responds at the same address with a new ID.
    if reply.from != member.id.0 {
        return Err("another node responds at its address".to_owned());
    }
    Ok(reply)
}
