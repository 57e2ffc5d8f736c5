//! Lets an offline command find out which members of a cluster are running.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use trellis_consensus::{Member, Position};
use trellis_rpc::{BootId, ClusterId, Identity, Network, Peers, SharedIdentity, pb};
use trellis_types::NodeId;

use crate::{
    convert,
    peer_client::{self, NoResponse, classify_failed_hello},
};

/// How long a member may take to respond. This is longer than between running nodes, because a
/// delay is harmless, while a member that does not respond is taken to be lost.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(5);

/// The response of the node that is running at a member's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurveyResponse {
    /// The responder's ID, which may differ from that of the expected member.
    pub node: NodeId,
    /// The cluster that the responder is bound to.
    pub cluster: Option<ClusterId>,
    /// Whether the responder has a log entry. A node that is still waiting for a cluster has none.
    pub has_log: bool,
    /// The leader that the responder is in contact with, which may be the responder itself.
    pub leader: Option<NodeId>,
    /// The last entry in the responder's log. `None` if the log is empty .
    pub last_log: Option<Position>,
}

/// Sends an anonymous hello to each member's address, for a tool that inspects a stopped node.
/// Returns each member with the response, or the reason why there is none.
pub async fn survey(
    network: Arc<dyn Network>,
    members: Vec<Member>,
) -> Vec<(Member, Result<SurveyResponse, NoResponse>)> {
    let anonymous = Identity {
        cluster: ClusterId::NONE,
        node: NodeId::default(),
    };
    let peers = Peers::with_network(
        SharedIdentity::with_boot_id(anonymous, BootId::UNKNOWN),
        network,
    );
    let calls = members.into_iter().map(async |member| {
        // Name no recipient, because the question is which node is at this address now.
        let call = peer_client::call(
            &peers,
            NodeId::default(),
            &member.address,
            SURVEY_TIMEOUT,
            |mut peer| async move { peer.hello(pb::HelloRequest::default()).await },
        );
        let result = match call.await {
            Ok(reply) => Ok(SurveyResponse {
                node: NodeId(reply.from),
                cluster: reply
                    .cluster
                    .as_deref()
                    .and_then(convert::decode_cluster_id),
                has_log: reply.has_log,
                leader: reply.leader.map(NodeId),
                last_log: reply.last_log.map(Position::from),
            }),
            Err(error) => Err(classify_failed_hello(&peers, &member.address, error).await),
        };
        (member, result)
    });
    join_all(calls).await
}
