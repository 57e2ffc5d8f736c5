//! Changes of members as people and newcomers ask for them.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use tonic::Status;
use tracing::{info, warn};
use trellis_consensus::{Consensus, Member};
use trellis_queue::LeaderCommand;
use trellis_rpc::{Lane, pb};
use trellis_types::NodeId;

use super::{
    ChangeRefusal, SharedState,
    absence::{reason, why_nobody_leads},
    cluster_view, convert,
};

/// How long one committed change, its forwarding included, may take.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a request is passed on towards the leader: once is enough unless it moves meanwhile.
pub(crate) const HOPS_MAX: u32 = 3;

/// A member whose report is older does not count as living.
pub(crate) const REPORT_COUNTS_FOR: Duration = Duration::from_millis(1_500);

/// A transfer of leadership that has not happened after this time did not work.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// How a change ended.
pub(crate) type Outcome = Result<String, Refused>;

/// Why a change was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Refused {
    /// What to do about it.
    pub why: String,
    /// Whether asking again later may help.
    pub again: bool,
}

impl Refused {
    pub(super) fn later(why: impl Into<String>) -> Self {
        Self {
            why: why.into(),
            again: true,
        }
    }

    fn never(why: impl Into<String>) -> Self {
        Self {
            why: why.into(),
            again: false,
        }
    }
}

impl From<ChangeRefusal> for Refused {
    fn from(refusal: ChangeRefusal) -> Self {
        let again = matches!(
            refusal,
            ChangeRefusal::Underway(_)
                | ChangeRefusal::NameTaken { .. }
                | ChangeRefusal::NoMajority { .. }
        );
        Self {
            why: refusal.to_string(),
            again,
        }
    }
}

pub(crate) fn reply(outcome: Outcome) -> pb::ChangeReply {
    match outcome {
        Ok(done) => pb::ChangeReply {
            done,
            refused: None,
            again: false,
        },
        Err(Refused { why, again }) => pb::ChangeReply {
            done: String::new(),
            refused: Some(why),
            again,
        },
    }
}

pub(crate) fn no_leader(state: &SharedState) -> pb::ChangeReply {
    reply(Err(Refused::later(why_nobody_leads(state))))
}

/// The leader that this node hears, if it is another one and the request may still be passed on.
pub(crate) fn leader_address(state: &SharedState, hops: u32) -> Option<(NodeId, String)> {
    let leader = state
        .leader()
        .filter(|leader| *leader != state.id() && hops > 0)?;
    let member = state.membership().members.remove(&leader)?;
    Some((leader, member.address))
}

/// Carries a change out if this node leads, else passes it on to who does.
pub(crate) async fn change(
    state: &Arc<SharedState>,
    request: pb::ChangeRequest,
) -> Result<pb::ChangeReply, Status> {
    use pb::change_request::Change;
    if state.leads().is_some() {
        return Ok(reply(match request.change {
            Some(Change::Add(address)) => add(state, &address).await,
            Some(Change::Remove(pb::change_request::Removal { member, force })) => {
                remove(state, &member, force).await
            }
            Some(Change::TransferLeader(to)) => transfer(state, &to).await,
            None => Err(Refused::never(
                "this version does not support the requested change; upgrade the node",
            )),
        }));
    }
    let Some((leader, address)) = leader_address(state, request.hops) else {
        return Ok(no_leader(state));
    };
    let request = pb::ChangeRequest {
        hops: request.hops - 1,
        ..request
    };
    let asked = async {
        let mut peer = state.peers.peer(leader, &address, Lane::Control)?;
        peer.change(request).await
    };
    match timeout(CHANGE_TIMEOUT, asked).await {
        Ok(answer) => answer.map(tonic::Response::into_inner),
        Err(_) => Ok(reply(Err(Refused::later(format!(
            "the leader at {address} does not respond"
        ))))),
    }
}

fn running(state: &SharedState) -> Result<&Consensus, Refused> {
    let consensus = state.consensus.get();
    consensus.ok_or_else(|| Refused::later("this node is still starting"))
}

/// A newcomer becomes a learner; the leader takes it from there.
pub(crate) async fn take_in(state: &Arc<SharedState>, newcomer: Member, level: u32) -> Outcome {
    let consensus = running(state)?;
    let _one = state.changing.lock().await;
    let cluster_view = cluster_view(state, consensus);
    let retired = state.observed.is_retired(newcomer.id);
    let Member { id, name, .. } = newcomer.clone();
    if cluster_view.may_join(&newcomer, level, retired)? {
        return Ok(format!("{name} ({id}) is already a member"));
    }
    if cluster_view.membership.voters.len() > 1 {
        return Err(Refused::later("another membership change is in progress"));
    }
    committed(consensus.add_learner(newcomer)).await?;
    info!(%id, name, "added a learner");
    Ok(format!("added {name} ({id}) as a learner"))
}

/// Invites the node at `address`; it joins by itself then.
async fn add(state: &Arc<SharedState>, address: &str) -> Outcome {
    let cluster = state
        .cluster()
        .ok_or_else(|| Refused::later("this node is not bound to a cluster"))?;
    // The newcomer asks any of them; who answers passes it on to the leader.
    let via: Vec<String> = state
        .membership()
        .members
        .into_values()
        .map(|member| member.address)
        .collect();
    let request = pb::InviteRequest {
        cluster: convert::cluster_bytes(cluster),
        via,
    };
    let asked = async {
        let mut peer = state
            .peers
            .peer(NodeId::default(), address, Lane::Control)?;
        peer.invite(request).await
    };
    let pb::InviteReply {
        node,
        name,
        refused,
    } = match timeout(TRANSFER_TIMEOUT, asked).await {
        Ok(Ok(reply)) => reply.into_inner(),
        Ok(Err(status)) => {
            return Err(Refused::later(format!(
                "no waiting node responds at {address}: {}; expected its peer address (peer_address or peer_listen, \
                 port 11301 by default)",
                reason(&status)
            )));
        }
        Err(_) => return Err(Refused::later(format!("{address} does not respond"))),
    };
    match refused {
        Some(why) => Err(Refused::never(why)),
        None => Ok(format!("invited {name} ({}) to join", NodeId(node))),
    }
}

async fn remove(state: &Arc<SharedState>, name_or_id: &str, force: bool) -> Outcome {
    let consensus = running(state)?;
    let member = {
        let _one = state.changing.lock().await;
        let cluster_view = cluster_view(state, consensus);
        let member = cluster_view.find(name_or_id)?;
        cluster_view.may_remove(&member, force)?;
        if cluster_view.membership.voters.len() > 1 {
            return Err(Refused::later("another membership change is in progress"));
        }
        if member.id != state.id() {
            committed(consensus.remove(member.id)).await?;
            info!(id = %member.id, name = member.name, "member removed");
            let retired = vec![LeaderCommand::RetireNode(member.id)];
            // The leader does it again if this is lost.
            if let Err(error) = propose(state, retired).await {
                warn!(id = %member.id, error, "the removed member's ID is not recorded as retired yet");
            }
            return Ok(format!("removed {} ({})", member.name, member.id));
        }
        member
    };
    // A leader does not remove itself: its successor does.
    transfer(state, "").await?;
    Err(Refused::later(format!(
        "{} was the leader and has transferred leadership; repeat the request to remove it",
        member.name
    )))
}

/// Hands leadership to the named voter, or to the most advanced one.
pub(crate) async fn transfer(state: &Arc<SharedState>, name_or_id: &str) -> Outcome {
    let consensus = running(state)?;
    let cluster_view = cluster_view(state, consensus);
    let wanted = match name_or_id {
        "" => None,
        named => Some(cluster_view.find(named)?),
    };
    if wanted
        .as_ref()
        .is_some_and(|member| member.id == state.id())
    {
        return Ok(format!("{} is already the leader", state.name()));
    }
    let to = cluster_view
        .successor(wanted.as_ref().map(|member| member.id))
        .ok_or_else(|| {
            Refused::later(match &wanted {
                Some(member) => format!("{} is not a reachable voter", member.name),
                None => "no other voter is reachable".to_owned(),
            })
        })?;
    hand_over(state, consensus, to).await
}

/// Waits until `to` is level, hands over, and waits until another one leads: `to`, or it did not
/// work.
pub(crate) async fn hand_over(state: &SharedState, consensus: &Consensus, to: NodeId) -> Outcome {
    let name = match state.membership().members.remove(&to) {
        Some(member) => member.name,
        None => to.to_string(),
    };
    let mut role = consensus.role();
    let moved = async {
        consensus
            .transfer_leader(to)
            .await
            .map_err(|error| error.to_string())?;
        let succeeded = role
            .wait_for(|role| role.follows().is_some())
            .await
            .map_err(|_| "consensus has stopped".to_owned())?;
        match succeeded.follows() {
            Some(leader) if leader != to => Err(format!("node {leader} became the leader instead")),
            _ => Ok(()),
        }
    };
    match timeout(TRANSFER_TIMEOUT, moved).await {
        Ok(Ok(())) => {
            info!(to = name, "leadership transferred");
            Ok(format!("{name} is now the leader"))
        }
        Ok(Err(why)) => Err(Refused::later(format!("{name} could not take over: {why}"))),
        Err(_) => Err(Refused::later(format!("{name} did not take over in time"))),
    }
}

pub(super) async fn committed<E: std::fmt::Display>(
    change: impl Future<Output = Result<(), E>>,
) -> Result<(), Refused> {
    match timeout(CHANGE_TIMEOUT, change).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(Refused::later(error.to_string())),
        Err(_) => Err(Refused::later(
            "timed out waiting for a majority; the change may still take effect",
        )),
    }
}

pub(crate) async fn propose(
    state: &SharedState,
    commands: Vec<LeaderCommand>,
) -> Result<(), String> {
    let core = state.core.get().ok_or("this node is still starting")?;
    match timeout(CHANGE_TIMEOUT, core.propose(commands)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error),
        Err(_) => Err("timed out waiting for a majority".to_owned()),
    }
}
