use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::timeout;
use trellis_consensus::{Member, Position};
use trellis_rpc::{ClusterId, Identity, Lane, Network, Peers, SharedIdentity, Start, pb};
use trellis_types::NodeId;

use super::{absence::reason, convert};

/// How long one member may take to answer. Longer than among nodes that run: nothing depends on it, and
/// whoever is missed counts as lost.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// A member that answers at its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// Which.
    pub node: NodeId,
    /// The cluster that it belongs to.
    pub cluster: Option<ClusterId>,
    /// Whether it is a member of it: one that only waits for a cluster has no entry in its log.
    pub formed: bool,
    /// The leader that it hears, itself included.
    pub leader: Option<NodeId>,
    /// The end of its log; `None` if that is empty, or its version does not say.
    pub last: Option<Position>,
}

/// Asks members where they should be, on behalf of nobody: for who looks at a node that does not run.
/// Those who don't answer come with the reason.
pub async fn survey(
    network: Arc<dyn Network>,
    members: Vec<Member>,
) -> Vec<(Member, Result<Sighting, String>)> {
    let nobody = Identity {
        cluster: ClusterId::NONE,
        node: NodeId::default(),
    };
    let peers = Peers::over(SharedIdentity::started(nobody, Start::UNKNOWN), network);
    let asked = members.into_iter().map(async |member| {
        let asked = async {
            // By address alone: who is there now is what is asked.
            let mut peer = peers.peer(NodeId::default(), &member.address, Lane::Control)?;
            peer.hello(pb::HelloRequest::default()).await
        };
        let heard = match timeout(ASK_TIMEOUT, asked).await {
            Ok(Ok(reply)) => {
                let reply = reply.into_inner();
                Ok(Sighting {
                    node: NodeId(reply.from),
                    cluster: reply.cluster.as_deref().and_then(convert::cluster_id),
                    formed: reply.formed,
                    leader: reply.leader.map(NodeId),
                    last: reply.last_log.map(Position::from),
                })
            }
            Ok(Err(status)) => Err(reason(&status)),
            Err(_) => Err("does not respond".to_owned()),
        };
        (member, heard)
    });
    join_all(asked).await
}
