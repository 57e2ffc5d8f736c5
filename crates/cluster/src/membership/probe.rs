//! Probes members, so that guards know whether they are running, and so that `trellis status` and
//! error messages can say why they are unreachable.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::sleep_until;
use trellis_consensus::{Member, time};
use trellis_rpc::pb;
use trellis_types::{NodeId, manual_link};

use crate::{
    ClusterContext,
    health::member_table::MemberProbe,
    peer_client::{self, CallError, NO_RESPONSE, describe_rpc_error},
    timeouts::STATUS_REPORT_AGE_MAX,
};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

const GREETING_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a hello to `member`, and returns its reply or why there is none. Unlike [`is_live`], this
/// notices a member that stopped a moment ago.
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
    match result {
        Ok(reply) if reply.from == member.id.0 => Ok(reply),
        // A node that has lost its data responds at the same address with a new ID.
        Ok(_) => Err("another node responds at its address".to_owned()),
        Err(CallError::Failed(status)) => Err(describe_rpc_error(&status)),
        Err(CallError::TimedOut) => Err(NO_RESPONSE.to_owned()),
    }
}

/// Whether `member` is live. The leader judges by replies to its pings, and other nodes by the age
/// of the member's report. A node always considers itself live.
pub(crate) fn is_live(context: &ClusterContext, member: NodeId) -> bool {
    if member == context.id() {
        return true;
    }
    if context.leader_term().is_some() {
        let data_plane = context.data_plane.get();
        return data_plane.is_some_and(|data_plane| data_plane.is_live(member));
    }
    context
        .member_table
        .has_report_within(member, STATUS_REPORT_AGE_MAX)
}

/// Periodically probes the members that are not live, and stores the results in the context. Never
/// returns.
pub(crate) async fn probe_unreachable_members(context: Arc<ClusterContext>) {
    loop {
        sleep_until(time::next_tick(PROBE_INTERVAL)).await;
        let members = context.membership().members.into_values();
        let unreachable = members.filter(|member| !is_live(&context, member.id));
        let probes =
            unreachable.map(async |member| (member.id, probe_member(&context, &member).await));
        let results: BTreeMap<NodeId, MemberProbe> = join_all(probes).await.into_iter().collect();
        *context.member_probes.lock() = results;
    }
}

async fn probe_member(context: &ClusterContext, member: &Member) -> MemberProbe {
    let call = peer_client::call(
        &context.peers,
        member.id,
        &member.address,
        PROBE_TIMEOUT,
        |mut peer| async move { peer.lifeline(pb::LifelineRequest {}).await },
    );
    let unresponsive = |reason: String| MemberProbe {
        reason,
        responds: false,
    };
    match call.await {
        Ok(_) => MemberProbe {
            reason: "it responds but serves no clients, as after a drain; run `trellis status` on it for the reason"
                .to_owned(),
            responds: true,
        },
        Err(CallError::Failed(status)) => {
            let reported_version = context.member_table.get(member.id).map(|(report, _)| report.version);
            let (reason, own_version) = (describe_rpc_error(&status), &context.version);
            unresponsive(match reported_version.filter(|version| !version.is_empty() && version != own_version) {
                Some(version) => format!("{reason}; it last ran version {version}, and this node runs {own_version}"),
                None => reason,
            })
        }
        Err(CallError::TimedOut) => unresponsive(NO_RESPONSE.to_owned()),
    }
}

/// Explains why this node knows no leader and what to do, for an operator whose request needs one.
pub(crate) fn no_leader_reason(context: &ClusterContext) -> String {
    let (name, membership) = (context.name(), context.membership());
    let probes = context.member_probes.lock().clone();
    let reachable = membership.all_voters().into_iter();
    let reachable = reachable.filter(|id| probes.get(id).is_none_or(|probe| probe.responds));
    if !context.has_log() {
        format!(
            "{name} is not part of a cluster yet; `trellis status` on that node shows what it is waiting for"
        )
    } else if membership.is_majority(&reachable.collect()) {
        format!("{name} currently has no leader; try again in a few seconds")
    } else {
        let unresponsive = probes.iter().filter(|(_, probe)| !probe.responds);
        let unresponsive = unresponsive.filter_map(|(id, probe)| {
            let Member { name, address, .. } = membership.members.get(id)?;
            Some(format!("{name} at {address} ({})", probe.reason))
        });
        format!(
            "no majority of voters is reachable, so there is no leader and membership cannot change: start {}; if \
             their disks are permanently lost, empty nodes cannot replace them: see {}",
            unresponsive.collect::<Vec<_>>().join(" and "),
            manual_link("docs/operations/backup.md#recover")
        )
    }
}
