//! Probes unreachable members, so that `trellis status` and error messages can say why they are unreachable.

use std::{collections::BTreeMap, error::Error, io, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};
use trellis_consensus::Member;
use trellis_rpc::{ChannelKind, ClusterId, is_sender_removed, pb, responder_cluster};
use trellis_types::NodeId;

use super::ClusterContext;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A node that is not the leader treats a member as live if its latest report is at most this old. The status also uses
/// this to decide whether a report is recent.
pub(crate) const STATUS_REPORT_AGE_MAX: Duration = Duration::from_secs(2);

const NO_RESPONSE: &str =
    "no response: the machine is down, the process is frozen, or packets are being dropped";

/// The result of probing a member that is not live.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberProbe {
    /// Why the member is not live, as a message for the operator.
    pub(crate) reason: String,
    /// Whether the member's process responded to the probe.
    pub(crate) responds: bool,
}

/// Whether `member` is live. The leader judges by replies to its pings, and other nodes by the age of the member's
/// report. A node always considers itself live.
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

/// Periodically probes the members that are not live, and stores the results in the context. Never returns.
pub(crate) async fn probe_unreachable_members(context: Arc<ClusterContext>) {
    loop {
        sleep(PROBE_INTERVAL).await;
        let members = context.membership().members.into_values();
        let unreachable = members.filter(|member| !is_live(&context, member.id));
        let probes =
            unreachable.map(async |member| (member.id, probe_member(&context, &member).await));
        let results: BTreeMap<NodeId, MemberProbe> = join_all(probes).await.into_iter().collect();
        *context.member_probes.lock() = results;
    }
}

async fn probe_member(context: &ClusterContext, member: &Member) -> MemberProbe {
    let call = async {
        let mut peer =
            context
                .peers
                .peer_client(member.id, &member.address, ChannelKind::Control)?;
        peer.lifeline(pb::LifelineRequest {}).await
    };
    let unresponsive = |reason: String| MemberProbe {
        reason,
        responds: false,
    };
    match timeout(PROBE_TIMEOUT, call).await {
        Ok(Ok(_)) => MemberProbe {
            reason: "it responds but is not participating in the cluster; run `trellis status` on it for the reason"
                .to_owned(),
            responds: true,
        },
        Ok(Err(status)) => {
            let reported_version = context.member_table.get(member.id).map(|(report, _)| report.version);
            let (reason, own_version) = (describe_rpc_error(&status), &context.version);
            unresponsive(match reported_version.filter(|version| !version.is_empty() && version != own_version) {
                Some(version) => format!("{reason}; it last ran version {version}, and this node runs {own_version}"),
                None => reason,
            })
        }
        Err(_) => unresponsive(NO_RESPONSE.to_owned()),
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
             their disks are permanently lost, see docs/troubleshooting.md",
            unresponsive.collect::<Vec<_>>().join(" and ")
        )
    }
}

/// Describes a failed RPC for an operator. It searches the error's sources for a specific cause, because tonic's
/// "transport error" does not help.
pub(crate) fn describe_rpc_error(status: &Status) -> String {
    if let Some(cluster) = responder_cluster(status) {
        return match cluster {
            ClusterId::NONE => "it does not belong to a cluster yet".to_owned(),
            other => format!("it belongs to another cluster, {other}"),
        };
    }
    if is_sender_removed(status) {
        return status.message().to_owned();
    }
    let mut cause = status.source();
    let mut innermost = None;
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<io::Error>() {
            match error.kind() {
                io::ErrorKind::ConnectionRefused => {
                    return "connection refused: no process is listening".to_owned();
                }
                io::ErrorKind::HostUnreachable
                | io::ErrorKind::NetworkUnreachable
                | io::ErrorKind::NetworkDown => return "no route to host".to_owned(),
                io::ErrorKind::TimedOut => {
                    return NO_RESPONSE.to_owned();
                }
                // These messages already explain a DNS or TLS failure.
                io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => {
                    return error.to_string();
                }
                _ => {}
            }
        }
        innermost = Some(error.to_string());
        cause = error.source();
    }
    match innermost.as_deref() {
        _ if status.code() == Code::Unimplemented => {
            "the peer is an incompatible version of Trellis, or another program".to_owned()
        }
        // An established connection timed out.
        Some("operation timed out") => NO_RESPONSE.to_owned(),
        // The peer sent text where HTTP/2 expects a frame length.
        Some(cause) if cause.contains("invalid size") => {
            "the address is not a Trellis peer port".to_owned()
        }
        Some(cause) => format!("connection lost ({})", cause.to_lowercase()),
        None => status.message().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status imitates one from `IdentityGuard`. The membership integration tests cover errors of the operating
    /// system.
    #[test]
    fn a_rejection_by_another_cluster_names_that_cluster() {
        let describe = |cluster: ClusterId| {
            let mut status = Status::failed_precondition("belongs elsewhere");
            let value = cluster.to_string().parse().expect("hexadecimal");
            status.metadata_mut().insert("trellis-cluster", value);
            describe_rpc_error(&status)
        };
        let other = ClusterId(5);
        assert_eq!(
            describe(other),
            format!("it belongs to another cluster, {other}")
        );
        assert_eq!(
            describe(ClusterId::NONE),
            "it does not belong to a cluster yet"
        );
    }
}
