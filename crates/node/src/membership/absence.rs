//! Why a member that is not present can't be reached, in words that help who reads them.

use std::{collections::BTreeMap, error::Error, io, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};
use trellis_consensus::Member;
use trellis_rpc::{ClusterId, Lane, is_removed, other_cluster, pb};
use trellis_types::NodeId;

use super::SharedState;

/// How often members that are not present are tried.
const PACE: Duration = Duration::from_secs(1);

/// How long one of them may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// A member whose report is not older counts as present where only the table is known.
pub(crate) const REPORT_COUNTS_FOR: Duration = Duration::from_secs(2);

const SILENT: &str =
    "no response: the machine is down, the process is frozen, or packets are being dropped";

/// What came of trying a member that is not present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Absence {
    /// Why it is not present.
    pub(crate) why: String,
    /// Whether its process answers all the same.
    pub(crate) answers: bool,
}

/// Whether a member was heard lately: by this node if it leads, else as the leader's table tells.
pub(crate) fn is_present(state: &SharedState, member: NodeId) -> bool {
    if member == state.id() {
        return true;
    }
    if state.leads().is_some() {
        let core = state.core.get();
        return core.is_some_and(|core| core.is_present(member));
    }
    state.table.is_heard_within(member, REPORT_COUNTS_FOR)
}

/// Tries the members that are not present, so that `status` can say why. Never returns.
pub(crate) async fn look_for_absent(state: Arc<SharedState>) {
    loop {
        sleep(PACE).await;
        let members = state.membership().members.into_values();
        let absent = members.filter(|member| !is_present(&state, member.id));
        let tried = absent.map(async |member| (member.id, look_for(&state, &member).await));
        let found: BTreeMap<NodeId, Absence> = join_all(tried).await.into_iter().collect();
        *state.absent.lock() = found;
    }
}

async fn look_for(state: &SharedState, member: &Member) -> Absence {
    let asked = async {
        let mut peer = state
            .peers
            .peer(member.id, &member.address, Lane::Control)?;
        peer.lifeline(pb::LifelineRequest {}).await
    };
    let silent = |why: String| Absence {
        why,
        answers: false,
    };
    match timeout(ANSWER_WITHIN, asked).await {
        Ok(Ok(_)) => Absence {
            why: "it responds but is not participating in the cluster; run `trellis status` on it for the reason"
                .to_owned(),
            answers: true,
        },
        Ok(Err(status)) => {
            let told = state.table.get(member.id).map(|(seen, _)| seen.version);
            let (why, own) = (reason(&status), &state.version);
            silent(match told.filter(|its| !its.is_empty() && its != own) {
                Some(its) => format!("{why}; it last ran version {its}, and this node runs {own}"),
                None => why,
            })
        }
        Err(_) => silent(SILENT.to_owned()),
    }
}

/// Why nothing can be changed now, and what to do, for whoever asked a node that hears no leader.
pub(crate) fn why_nobody_leads(state: &SharedState) -> String {
    let (name, membership) = (state.name(), state.membership());
    let absent = state.absent.lock().clone();
    let here = membership.all_voters().into_iter();
    let here = here.filter(|id| absent.get(id).is_none_or(|absence| absence.answers));
    if !state.formed() {
        format!(
            "{name} is not part of a cluster yet; `trellis status` on that node shows what it is waiting for"
        )
    } else if membership.is_majority(&here.collect()) {
        format!("{name} currently has no leader; try again in a few seconds")
    } else {
        let missing = absent.iter().filter(|(_, absence)| !absence.answers);
        let missing = missing.filter_map(|(id, absence)| {
            let Member { name, address, .. } = membership.members.get(id)?;
            Some(format!("{name} at {address} ({})", absence.why))
        });
        format!(
            "no majority of voters is reachable, so there is no leader and membership cannot change: start {}; if \
             their disks are permanently lost, see docs/troubleshooting.md",
            missing.collect::<Vec<_>>().join(" and ")
        )
    }
}

/// What a failed call to another node means. "Refused" helps, "transport error" does not.
pub(crate) fn reason(status: &Status) -> String {
    if let Some(cluster) = other_cluster(status) {
        return match cluster {
            ClusterId::NONE => "it does not belong to a cluster yet".to_owned(),
            other => format!("it belongs to another cluster, {other}"),
        };
    }
    if is_removed(status) {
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
                    return SILENT.to_owned();
                }
                // Says itself that a name does not resolve, or why there is no TLS.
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
        // Of a connection that was there before.
        Some("operation timed out") => SILENT.to_owned(),
        // Text where HTTP/2 has the length of a frame.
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

    /// The node's own guard answers so; what the system says is told in `tests/membership`.
    #[test]
    fn a_node_of_another_cluster_is_told_by_its_cluster() {
        let refused = |cluster: ClusterId| {
            let mut status = Status::failed_precondition("belongs elsewhere");
            let value = cluster.to_string().parse().expect("hexadecimal");
            status.metadata_mut().insert("trellis-cluster", value);
            reason(&status)
        };
        let other = ClusterId(5);
        assert_eq!(
            refused(other),
            format!("it belongs to another cluster, {other}")
        );
        assert_eq!(
            refused(ClusterId::NONE),
            "it does not belong to a cluster yet"
        );
    }
}
