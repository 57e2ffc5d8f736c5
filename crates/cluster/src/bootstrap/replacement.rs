//! Handles a *replacement cluster*: one that a restore from a backup, or a recovery from one
//! surviving node, has created in place of an old cluster.
//!
//! The replacement has a new cluster ID and starts with a single node. That node lists the other
//! initial members as *awaited* in its hello responses, so they join without an invitation when
//! they start with empty disks.
//!
//! Its responses also name the cluster that it replaced. A node of the old cluster that sees this
//! during startup stops, unless its own leader responds. If both clusters are already serving
//! clients, they have *forked*. Neither can tell which should stop, so they only alert the
//! operator.

use std::{
    collections::BTreeSet,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::sleep;
use tracing::{error, info, warn};
use trellis_api::assessment::{Warning, WarningKind};
use trellis_consensus::{Member, time};
use trellis_rpc::{ClusterId, pb};
use trellis_types::manual_link;

use super::{ancestry::Ancestry, plan::Seed};
use crate::{ClusterContext, HelloError, IdentityChange, startup::calls::Call};

/// How often the first node checks whether all initial members are voters.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a fork is logged.
const FORK_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long the status shows a fork after it was last logged. This exceeds the log interval by
/// more than a round of probes, so the warning stays while the fork lasts.
const FORK_WARNING_TTL: Duration = Duration::from_secs(15);

/// The initial members that have yet to join this replacement cluster. Empty on any node but its
/// first.
pub(crate) fn awaited_members(context: &ClusterContext) -> Vec<&Seed> {
    if !context.identity.get().awaits_initial_members {
        return Vec::new();
    }
    let membership = context.membership();
    let is_missing = |seed: &&Seed| !membership.has_name(&seed.name);
    (context.bootstrap.initial_members.iter().filter(is_missing)).collect()
}

/// The members that a recovery has dropped, and that have not returned. Those in `initial_members`
/// are left to that setting, in which the operator may have changed their addresses.
pub(crate) fn absent_former_members(context: &ClusterContext) -> Vec<Member> {
    let membership = context.membership();
    let seeds = &context.bootstrap.initial_members;
    let mut former = context.identity.get().former_members;
    former.retain(|former| {
        !membership.has_name(&former.name) && seeds.iter().all(|seed| seed.name != former.name)
    });
    former
}

/// Whether this replacement cluster may still be smaller than the one that it replaced.
pub(crate) fn lacks_members(context: &ClusterContext) -> bool {
    context.membership().members.len() < 3 || context.identity.get().awaits_initial_members
}

/// Stops awaiting the former member `name`. Returns `None` if there is no such member.
pub(crate) async fn give_up(context: &ClusterContext, name: &str) -> Option<io::Result<()>> {
    let mut former = absent_former_members(context).into_iter();
    let member = former.find(|member| member.name == name || member.id.to_string() == name)?;
    let change = IdentityChange::ForgetFormerMember(member.name);
    Some(context.update_identity(change).await)
}

/// Records an empty node that has called or answered, if this is a replacement cluster.
pub(crate) fn note_waiting_node(context: &ClusterContext, name: &str, address: &str) {
    if !address.is_empty() && !context.ancestors().is_empty() {
        let call = Call {
            name: name.to_owned(),
            address: address.to_owned(),
            ..Call::default()
        };
        context.waiting_nodes.lock().record(call, time::now());
    }
}

/// Returns a warning while initial or former members are missing, or other empty nodes wait to
/// join.
pub(crate) fn warning(context: &ClusterContext) -> Option<Warning> {
    let membership = context.membership();
    let waiting = context.waiting_nodes.lock().at(time::now()).into_iter();
    let mut names: BTreeSet<String> = waiting.map(|call| call.name).collect();
    names.retain(|name| !membership.has_name(name));
    let awaited = awaited_members(context).into_iter();
    names.extend(awaited.map(|seed| seed.name.clone()));
    let former = absent_former_members(context).into_iter();
    names.extend(former.map(|member| member.name));
    let names = Vec::from_iter(names).join(", ");
    (!names.is_empty()).then(|| {
        Warning::new(
            WarningKind::MembersAwaited,
            format!("this restored or recovered cluster still awaits {names}"),
            format!(
                "start each with an empty data directory; if it waits, `trellis status` on it says what to do; one \
                 that serves may have the same jobs, which shows only if its peer TLS settings match: back it up, \
                 stop it and run `trellis rebuild` on its directory; if one will not return, stop it, and remove it \
                 from initial_members or else run `trellis member remove NAME` on the recovered node ({})",
                manual_link("docs/runbooks/alerts.md#members_awaited")
            ),
        )
    })
}

/// Waits until all initial members are voters and all former members have returned, and then
/// records that none is awaited. Returns at once unless this node started a replacement cluster.
pub(crate) async fn await_initial_members(context: Arc<ClusterContext>) {
    while context.identity.get().awaits_initial_members {
        let membership = context.membership();
        let is_voter = |seed: &Seed| {
            let mut members = membership.members.values();
            members.any(|member| member.name == seed.name && membership.is_voter(member.id))
        };
        let absent = absent_former_members(&context);
        let mut former = context.identity.get().former_members.into_iter();
        if let Some(returned) = former.find(|member| !absent.contains(member)) {
            // A member that has returned must not be awaited again after its removal.
            let change = IdentityChange::ForgetFormerMember(returned.name);
            if let Err(error) = context.update_identity(change).await {
                warn!(%error, "cannot record which members are awaited");
            }
        } else if absent.is_empty() && context.bootstrap.initial_members.iter().all(is_voter) {
            match context
                .update_identity(IdentityChange::InitialMembersJoined)
                .await
            {
                Ok(()) => info!("all initial members have joined the new cluster"),
                Err(error) => warn!(%error, "cannot record that all initial members have joined"),
            }
            return;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Checks whether a hello response comes from a cluster that has replaced this node's cluster.
pub(crate) fn on_hello_reply(context: &ClusterContext, reply: &pb::HelloReply, address: &str) {
    let (Some(old), Some(other)) = (context.cluster(), Ancestry::from_reply(reply)) else {
        return;
    };
    if !other.descends_from(old) {
        return;
    }
    let new = other.cluster;
    let reported_by = format!("{} at {address}", reply.name);
    if context.serving_time() > Duration::ZERO {
        if reply.leader.is_some() {
            record_fork(
                context,
                &format!("{reported_by} serves cluster {new}, which replaced this cluster"),
            );
        }
        return;
    }
    // Any one report is enough, so later ones are ignored.
    let _ = context.replaced_by.set(HelloError::ClusterReplaced {
        old,
        new,
        reported_by,
    });
}

/// Handles a hello from a node of a cluster that this one replaced, and records a fork if that
/// node is serving. A starting node without a leader stops by itself when it reads the response.
pub(crate) fn on_hello_from_old_cluster(
    context: &ClusterContext,
    old: ClusterId,
    request: &pb::HelloRequest,
) {
    if request.serving_ms > 0 {
        let (name, address) = (&request.name, &request.address);
        record_fork(
            context,
            &format!("{name} at {address} serves cluster {old}, which this cluster replaced"),
        );
    }
}

/// Logs that two clusters with the same jobs are both serving clients, at most once per
/// [`FORK_LOG_INTERVAL`].
pub(super) fn record_fork(context: &ClusterContext, detail: &str) {
    let mut warning = context.fork_warning.lock();
    let now = time::now();
    let is_due = |since: Instant| now.saturating_duration_since(since) >= FORK_LOG_INTERVAL;
    if warning
        .as_ref()
        .is_none_or(|(logged_at, _)| is_due(*logged_at))
    {
        let cause = format!("two clusters have the same jobs: {detail}");
        error!(why = describe_fork(&cause));
        *warning = Some((now, cause));
    }
}

/// Returns the cause of a fork, if one was logged within [`FORK_WARNING_TTL`].
pub(crate) fn fork_cause(context: &ClusterContext) -> Option<String> {
    let warning = context.fork_warning.lock();
    let (logged_at, cause) = warning.as_ref()?;
    (time::since(*logged_at) < FORK_WARNING_TTL).then(|| cause.clone())
}

/// Says how to end a fork.
pub(crate) fn fork_next_step() -> String {
    format!(
        "choose one to keep, and save a backup of the other; then stop the other's nodes, run \
         `trellis rebuild --force --data-dir DIR` on each, and start them again ({})",
        manual_link("docs/operations/troubleshooting.md#two-clusters-have-the-same-jobs")
    )
}

/// Returns the [`fork_cause`] together with the next step.
pub(crate) fn fork_warning(context: &ClusterContext) -> Option<String> {
    fork_cause(context).as_deref().map(describe_fork)
}

fn describe_fork(cause: &str) -> String {
    format!("{cause}; {}", fork_next_step())
}
