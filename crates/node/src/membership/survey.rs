use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::timeout;
use trellis_consensus::{Member, Position};
use trellis_rpc::{BootId, ChannelKind, ClusterId, Identity, Network, Peers, SharedIdentity, pb};
use trellis_types::NodeId;

use super::{convert, probe::describe_rpc_error};

/// How long one member may take to answer. Longer than among nodes that run: nothing depends on it, and
/// whoever is missed counts as lost.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);

/// A member that answers at its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurveyResponse {
    /// Which.
    pub node: NodeId,
    /// The cluster that it belongs to.
    pub cluster: Option<ClusterId>,
    /// Whether it is a member of it: one that only waits for a cluster has no entry in its log.
    pub has_log: bool,
    /// The leader that it hears, itself included.
    pub leader: Option<NodeId>,
    /// The end of its log; `None` if that is empty, or its version does not say.
    pub last_log: Option<Position>,
}

/// Asks members where they should be, on behalf of nobody: for who looks at a node that does not run.
/// Those who don't answer come with the reason.
pub async fn survey(
    network: Arc<dyn Network>,
    members: Vec<Member>,
) -> Vec<(Member, Result<SurveyResponse, String>)> {
    let anonymous = Identity {
        cluster: ClusterId::NONE,
        node: NodeId::default(),
    };
    let peers = Peers::with_network(
        SharedIdentity::with_boot_id(anonymous, BootId::UNKNOWN),
        network,
    );
    let call = members.into_iter().map(async |member| {
        let call = async {
            // By address alone: who is there now is what is asked.
            let mut peer =
                peers.peer_client(NodeId::default(), &member.address, ChannelKind::Control)?;
            peer.hello(pb::HelloRequest::default()).await
        };
        let result = match timeout(SURVEY_TIMEOUT, call).await {
            Ok(Ok(reply)) => {
                let reply = reply.into_inner();
                Ok(SurveyResponse {
                    node: NodeId(reply.from),
                    cluster: reply
                        .cluster
                        .as_deref()
                        .and_then(convert::decode_cluster_id),
                    has_log: reply.has_log,
                    leader: reply.leader.map(NodeId),
                    last_log: reply.last_log.map(Position::from),
                })
            }
            Ok(Err(status)) => Err(describe_rpc_error(&status)),
            Err(_) => Err("does not respond".to_owned()),
        };
        (member, result)
    });
    join_all(call).await
}
