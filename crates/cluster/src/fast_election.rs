//! Replaces a leader that has crashed or resigned, without waiting for its leader lease and an
//! election timeout.
//!
//! Every follower keeps a `Lifeline` stream open to the leader. If the stream breaks and a new
//! connection is refused, the leader's host is up but its process is gone. A [slow](crate::slow)
//! leader resigns with a message on that stream. In either case, the follower polls the other
//! voters. If a majority agrees that the leader is gone, the fit voter among them with the longest
//! log campaigns at once. Each follower runs this on its own, and campaigns only if it is that
//! voter, at most once per term.
//!
//! A false suspicion costs an election but is safe, because reads do not rely on the leader lease.
//! If the leader's whole machine is unreachable, no connection is refused and the normal election
//! takes place. See design 14.2.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use trellis_consensus::{Consensus, Member, Membership, Position, Role};
use trellis_rpc::{ChannelKind, pb};
use trellis_types::NodeId;

use crate::{ClusterContext, peer_client};

const LIFELINE_OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a voter may take to check the leader itself and respond to a poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(300);

/// The number of polls in one attempt. They are repeated because the voter that should campaign may
/// fail too.
const POLL_ROUNDS_MAX: u32 = 10;

/// The delay between two polls, and between two attempts to open the lifeline.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A voter's response to a poll about a suspected leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderOpinion {
    /// Whether the voter also considers the leader gone.
    pub(crate) leader_gone: bool,
    /// Whether the voter is fit to become the leader.
    pub(crate) can_lead: bool,
    /// The last entry in the voter's log.
    pub(crate) last_log: Option<Position>,
}

/// What a follower does after polling the other voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ElectionDecision {
    /// This node campaigns at once.
    Campaign,
    /// The given voter should campaign, because it has a longer log, or an equal log and a higher
    /// ID, or because this node is unfit.
    Defer(NodeId),
    /// No majority considers the leader gone, or none of that majority is fit to lead. A later poll
    /// or the normal election decides.
    Undecided,
}

/// Chooses who campaigns. The voters that consider the leader gone, including this node, must be a
/// majority. Among those that can lead, the one with the highest (last log ID, node ID) is chosen.
/// See design 14.
pub(crate) fn choose_candidate(
    own_id: NodeId,
    own: LeaderOpinion,
    membership: &Membership,
    opinions: &BTreeMap<NodeId, LeaderOpinion>,
) -> ElectionDecision {
    if !membership.is_voter(own_id) {
        return ElectionDecision::Undecided;
    }
    let agreeing = opinions.iter().filter(|(_, opinion)| opinion.leader_gone);
    let mut agreeing: BTreeMap<NodeId, LeaderOpinion> =
        agreeing.map(|(id, opinion)| (*id, *opinion)).collect();
    agreeing.insert(own_id, own);
    let ids: BTreeSet<NodeId> = agreeing.keys().copied().collect();
    if !membership.is_majority(&ids) {
        return ElectionDecision::Undecided;
    }
    let candidates = agreeing
        .into_iter()
        .filter(|(id, opinion)| opinion.can_lead && membership.is_voter(*id));
    match candidates.max_by_key(|(id, opinion)| (opinion.last_log, *id)) {
        Some((id, _)) if id == own_id => ElectionDecision::Campaign,
        Some((id, _)) => ElectionDecision::Defer(id),
        None => ElectionDecision::Undecided,
    }
}

/// Keeps a lifeline open to the current leader. When the leader resigns, or the lifeline breaks and
/// a new connection is refused, runs a fast election. Returns when consensus stops.
pub(crate) async fn watch_leader(context: Arc<ClusterContext>, consensus: Consensus) {
    let mut role = consensus.role();
    let mut campaigned_term = 0;
    loop {
        let current = *role.borrow_and_update();
        if let Role::Follower {
            term,
            leader: Some(leader),
        } = current
            && let Some(member) = context.membership().members.remove(&leader)
        {
            tokio::select! {
                // A former leader's last message must not pass for one of its successor.
                biased;
                changed = role.changed() => if changed.is_err() { return },
                _ = follow_lifeline(&context, &member, term) => {
                    if has_left(&context, &member, term).await
                        && *role.borrow() == current
                        && campaigned_term < term
                        && run_fast_election(&context, &consensus, &member, term, &mut campaigned_term).await
                    {
                        continue;
                    }
                    sleep(RETRY_DELAY).await;
                }
            }
        } else if role.changed().await.is_err() {
            return;
        }
    }
}

/// Adopts the verdicts of `leader` until it resigns in `term`, or the lifeline breaks or cannot be
/// opened.
async fn follow_lifeline(context: &ClusterContext, leader: &Member, term: u64) -> Option<()> {
    // Only this connection carries no large message, which a faulty link might never deliver.
    let peer = context
        .peers
        .peer_client(leader.id, &leader.address, ChannelKind::Heartbeat);
    let mut peer = peer.ok()?;
    let call = timeout(LIFELINE_OPEN_TIMEOUT, peer.lifeline(pb::LifelineRequest {}));
    let mut stream = call.await.ok()?.ok()?.into_inner();
    loop {
        context.set_verdicts(stream.message().await.ok()??.into());
        if has_resigned(context, term) {
            return Some(());
        }
    }
}

fn has_resigned(context: &ClusterContext, term: u64) -> bool {
    context.verdicts.borrow().resigning_term == Some(term)
}

/// Whether the leader of `term` has resigned, or its process has exited.
async fn has_left(context: &ClusterContext, leader: &Member, term: u64) -> bool {
    has_resigned(context, term) || context.peers.is_connection_refused(&leader.address).await
}

/// Polls the other voters up to [`POLL_ROUNDS_MAX`] times. Returns `true` if this node has
/// campaigned, or is no longer a follower in `term`.
async fn run_fast_election(
    context: &ClusterContext,
    consensus: &Consensus,
    leader: &Member,
    term: u64,
    campaigned_term: &mut u64,
) -> bool {
    if !has_resigned(context, term) {
        info!(
            leader = leader.name,
            term, "the leader's process has exited"
        );
    }
    for _ in 0..POLL_ROUNDS_MAX {
        if !matches!(*consensus.role().borrow(), Role::Follower { term: current_term, .. } if current_term == term)
        {
            return true;
        }
        let membership = consensus.membership();
        let voters = membership.all_voters();
        let others = voters
            .iter()
            .filter(|id| **id != context.id() && **id != leader.id);
        let polls = others
            .filter_map(|id| membership.members.get(id))
            .map(async |member| {
                let request = pb::GoneRequest {
                    leader: leader.id.0,
                    term,
                };
                let call = peer_client::call(
                    &context.peers,
                    member.id,
                    &member.address,
                    POLL_TIMEOUT,
                    |mut peer| async move { peer.gone(request).await },
                );
                let reply = call.await.ok()?;
                let opinion = LeaderOpinion {
                    // A voter in a later term has campaigned. It loses if a leader that has
                    // resigned has sent this node more entries since the poll.
                    leader_gone: reply.term > term || (reply.leader_gone && reply.term == term),
                    can_lead: !reply.cannot_lead,
                    last_log: reply.last_log.map(Position::from),
                };
                Some((member.id, opinion))
            });
        let opinions = join_all(polls).await.into_iter().flatten().collect();
        let own = LeaderOpinion {
            leader_gone: true,
            can_lead: context.can_lead(),
            last_log: consensus.last_log(),
        };
        match choose_candidate(context.id(), own, &membership, &opinions) {
            ElectionDecision::Campaign => {
                // Campaign at most once per term, whatever the outcome.
                *campaigned_term = term;
                info!(term, "starting an election to replace the leader");
                if let Err(error) = consensus.campaign_now().await {
                    warn!(%error, "cannot start an election");
                }
                return true;
            }
            ElectionDecision::Defer(_) | ElectionDecision::Undecided => sleep(RETRY_DELAY).await,
        }
    }
    false
}

/// Responds to a poll. This node agrees that `leader` is gone if it follows that leader in `term`,
/// and the leader has resigned, refuses a connection or has been silent.
pub(crate) async fn answer_poll(
    context: &ClusterContext,
    leader: NodeId,
    term: u64,
) -> pb::GoneReply {
    let Some(consensus) = context.consensus.get() else {
        return pb::GoneReply::default();
    };
    let role = *consensus.role().borrow();
    let own_term = consensus.metrics().term;
    let last_log = consensus.last_log().map(Into::into);
    let follows =
        matches!(role, Role::Follower { leader: Some(followed), .. } if followed == leader);
    let leader_gone = own_term == term
        && follows
        && match consensus.membership().members.get(&leader) {
            Some(member) => has_left(context, member, term).await || context.is_leader_silent(),
            None => false,
        };
    pb::GoneReply {
        leader_gone,
        term: own_term,
        last_log,
        cannot_lead: !context.can_lead(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader_gone_at(index: u64) -> LeaderOpinion {
        let last_log = Some(Position {
            term: 4,
            leader: NodeId(1),
            index,
        });
        LeaderOpinion {
            leader_gone: true,
            can_lead: true,
            last_log,
        }
    }

    fn leader_alive_at(index: u64) -> LeaderOpinion {
        LeaderOpinion {
            leader_gone: false,
            ..leader_gone_at(index)
        }
    }

    fn draining_at(index: u64) -> LeaderOpinion {
        LeaderOpinion {
            can_lead: false,
            ..leader_gone_at(index)
        }
    }

    /// Decides for node `own_id` in a cluster of five voters, whose leader was node 1.
    fn decide(
        own_id: u64,
        own: LeaderOpinion,
        others: &[(u64, LeaderOpinion)],
    ) -> ElectionDecision {
        let voters = [1, 2, 3, 4, 5].map(NodeId).into();
        let membership = Membership {
            voters: vec![voters],
            ..Membership::default()
        };
        let opinions = others
            .iter()
            .map(|(id, opinion)| (NodeId(*id), *opinion))
            .collect();
        choose_candidate(NodeId(own_id), own, &membership, &opinions)
    }

    #[test]
    fn the_longest_log_campaigns_and_the_highest_id_breaks_ties() {
        let (two, three, five) = (
            (2, leader_gone_at(10)),
            (3, leader_gone_at(12)),
            (5, leader_gone_at(10)),
        );
        assert_eq!(
            decide(2, leader_gone_at(10), &[three, five]),
            ElectionDecision::Defer(NodeId(3))
        );
        assert_eq!(
            decide(3, leader_gone_at(12), &[two, five]),
            ElectionDecision::Campaign
        );
        assert_eq!(
            decide(2, leader_gone_at(10), &[(3, leader_gone_at(10)), five]),
            ElectionDecision::Defer(NodeId(5))
        );
        assert_eq!(
            decide(5, leader_gone_at(10), &[two, (3, leader_gone_at(10))]),
            ElectionDecision::Campaign
        );
    }

    #[test]
    fn a_minority_cannot_start_a_fast_election() {
        assert_eq!(
            decide(2, leader_gone_at(10), &[]),
            ElectionDecision::Undecided
        );
        assert_eq!(
            decide(2, leader_gone_at(10), &[(3, leader_gone_at(1))]),
            ElectionDecision::Undecided
        );
        let dissenters = [
            (3, leader_gone_at(1)),
            (4, leader_alive_at(1)),
            (5, leader_alive_at(1)),
        ];
        assert_eq!(
            decide(2, leader_gone_at(10), &dissenters),
            ElectionDecision::Undecided
        );
    }

    #[test]
    fn only_voters_campaign() {
        let everybody = [
            (1, leader_gone_at(1)),
            (2, leader_gone_at(1)),
            (3, leader_gone_at(1)),
        ];
        assert_eq!(
            decide(9, leader_gone_at(99), &everybody),
            ElectionDecision::Undecided
        );
        let with_learner = [
            (3, leader_gone_at(10)),
            (4, leader_gone_at(10)),
            (9, leader_gone_at(99)),
        ];
        let reason = "a learner's log does not count";
        assert_eq!(
            decide(5, leader_gone_at(10), &with_learner),
            ElectionDecision::Campaign,
            "{reason}"
        );
    }

    #[test]
    fn a_voter_that_cannot_lead_counts_for_the_majority_but_does_not_campaign() {
        let others = [(2, leader_gone_at(10)), (5, draining_at(12))];
        assert_eq!(
            decide(3, leader_gone_at(10), &others),
            ElectionDecision::Campaign
        );
        assert_eq!(
            decide(3, draining_at(12), &others),
            ElectionDecision::Defer(NodeId(2))
        );
        let all = [(2, draining_at(10)), (5, draining_at(10))];
        assert_eq!(
            decide(3, draining_at(10), &all),
            ElectionDecision::Undecided
        );
    }
}
