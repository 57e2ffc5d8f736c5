//! Requests a read index from the leader (design 8.1).

use trellis_consensus::Role;
use trellis_rpc::pb;
use trellis_types::Timestamp;

use crate::context::{NodeContext, RunningParts};

/// Gets a read index and the cluster time from the leader, which may be this node. The result is
/// valid only for reads that began before this call, because it sends this node's current vote.
pub(crate) async fn read_index(
    context: &NodeContext,
    running: &RunningParts,
) -> Result<(u64, Timestamp), String> {
    context.sessions.lock().metrics.read_index_requests.inc();
    let role = *running.consensus.role().borrow();
    match role {
        Role::Leader { .. } => context
            .read_index(None)
            .await
            .map_err(|status| status.message().to_owned()),
        Role::Follower {
            leader: Some(leader),
            ..
        }
        | Role::Learner {
            leader: Some(leader),
            ..
        } => {
            let vote = running.consensus.vote().await;
            let reply = running
                .peers
                .read_index(leader, pb::ReadIndexRequest { vote })
                .await;
            reply
                .map(|reply| (reply.index, Timestamp(reply.cluster_time_ms)))
                .map_err(|status| status.message().to_owned())
        }
        _ => Err("no leader".to_owned()),
    }
}
