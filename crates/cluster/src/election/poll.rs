//! Both sides of the poll in which voters learn each other's logs and fitness.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use tokio::time::timeout;
use trellis_consensus::{Consensus, Member, Position, Role};
use trellis_rpc::{
    ChannelKind,
    pb::{self, gone_reply::Unfitness},
};
use trellis_types::NodeId;

use super::campaign::{Answer, Fitness, LeaderOpinion};
use crate::ClusterContext;

/// How long this node waits for another voter to answer whether the leader is gone. That includes
/// the voter's own attempt to connect to the leader.
const POLL_TIMEOUT: Duration = Duration::from_millis(300);

/// The part of [`POLL_TIMEOUT`] that the polled voter may spend on connecting to the leader.
const PROBE_TIMEOUT: Duration = Duration::from_millis(75);

/// Returns the answers of this node and of the voters that respond. The leader that this node
/// follows is not polled.
pub(super) async fn poll_voters(
    context: &ClusterContext,
    consensus: &Consensus,
) -> BTreeMap<NodeId, Answer> {
    let leader = context.followed_leader().unwrap_or_default();
    let request = pb::GoneRequest {
        leader: leader.0,
        term: consensus.metrics().term,
    };
    let membership = consensus.membership();
    let calls = membership
        .members
        .values()
        .filter(|member| membership.is_voter(member.id))
        .filter(|member| member.id != context.id() && member.id != leader)
        .map(async |member| Some((member.id, ask(context, member, request).await?)));
    let mut answers: BTreeMap<_, _> = join_all(calls).await.into_iter().flatten().collect();
    let own_answer = Answer {
        leader: LeaderOpinion::Left,
        fitness: context.fitness(),
        last_log: consensus.last_log(),
    };
    answers.insert(context.id(), own_answer);
    answers
}

/// Returns the current fitness of `voter`, or `None` if it does not respond.
pub(crate) async fn poll_fitness(context: &ClusterContext, voter: &Member) -> Option<Fitness> {
    let answer = ask(context, voter, pb::GoneRequest::default()).await?;
    Some(answer.fitness)
}

async fn ask(context: &ClusterContext, voter: &Member, request: pb::GoneRequest) -> Option<Answer> {
    // Use the same connection as Raft's vote requests, so that a reply shows that this voter is
    // also reachable in an election.
    let mut peer = context
        .peers
        .peer_client(voter.id, &voter.address, ChannelKind::Heartbeat)
        .ok()?;
    let response = timeout(POLL_TIMEOUT, peer.gone(request)).await.ok()?.ok()?;
    let reply = response.into_inner();
    // A voter that is already in a later term counts as agreeing that the leader has left. That
    // voter's election can fail if this node has a longer log, so this node may still need to
    // campaign.
    let leader = if reply.is_leader_only_silent {
        LeaderOpinion::Silent
    } else if reply.leader_gone || reply.term > request.term {
        LeaderOpinion::Left
    } else {
        LeaderOpinion::Present
    };
    Some(Answer {
        leader,
        fitness: decode_fitness(&reply),
        last_log: reply.last_log.map(Position::from),
    })
}

/// Responds to a poll. This node agrees that `leader` is gone if it follows that leader in `term`,
/// and the leader has resigned, has been silent or refuses a connection.
pub(crate) async fn answer_poll(
    context: &ClusterContext,
    leader: NodeId,
    term: u64,
) -> Option<pb::GoneReply> {
    let role = context.role();
    // A node that has not started Raft can neither vote nor campaign.
    let consensus = context.consensus.get().filter(|_| role != Role::Stopped)?;
    let follows = role
        == Role::Follower {
            term,
            leader: Some(leader),
        };
    let opinion = match consensus.membership().members.get(&leader) {
        Some(member) if follows => opinion_of(context, member, term).await,
        _ => LeaderOpinion::Present,
    };
    let fitness = context.fitness();
    Some(pb::GoneReply {
        leader_gone: opinion != LeaderOpinion::Present,
        is_leader_only_silent: opinion == LeaderOpinion::Silent,
        term: consensus.metrics().term,
        last_log: consensus.last_log().map(Into::into),
        unfitness: encode_fitness(fitness).into(),
    })
}

async fn opinion_of(context: &ClusterContext, leader: &Member, term: u64) -> LeaderOpinion {
    let is_refused = context.peers.is_connection_refused(&leader.address);
    let has_exited =
        !context.has_leader_resigned(term) && timeout(PROBE_TIMEOUT, is_refused).await == Ok(true);
    // Check again whether the leader has resigned. Its resignation often arrives while this node is
    // testing the connection to the leader.
    if has_exited || context.has_leader_resigned(term) {
        LeaderOpinion::Left
    } else if context.is_leader_silent() {
        LeaderOpinion::Silent
    } else {
        LeaderOpinion::Present
    }
}

fn encode_fitness(fitness: Fitness) -> Unfitness {
    match fitness {
        Fitness::Fit => Unfitness::Unspecified,
        Fitness::Draining => Unfitness::Draining,
        Fitness::Slow => Unfitness::Slow,
        Fitness::DiskFault => Unfitness::DiskFault,
        Fitness::Resigned => Unfitness::Resigned,
        Fitness::Quarantined => Unfitness::Quarantined,
    }
}

fn decode_fitness(reply: &pb::GoneReply) -> Fitness {
    match reply.unfitness() {
        Unfitness::Unspecified => Fitness::Fit,
        Unfitness::Draining => Fitness::Draining,
        Unfitness::Slow => Fitness::Slow,
        Unfitness::DiskFault => Fitness::DiskFault,
        Unfitness::Resigned => Fitness::Resigned,
        Unfitness::Quarantined => Fitness::Quarantined,
    }
}
