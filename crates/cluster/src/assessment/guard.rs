//! An assessment from new evidence, for a caller that is about to stop a node.

use std::time::Duration;

use futures::future::{join, join_all};
use tokio::time::{sleep, timeout};
use trellis_api::assessment::Assessment;
use trellis_consensus::{Consensus, Member};
use trellis_queue::LeaderCommand;
use trellis_rpc::pb;
use trellis_types::NodeId;

use super::{
    current,
    evidence::{self, Trial, synced_index},
    self_check::{self, PROBE_TIMEOUT},
};
use crate::{
    ClusterContext, forward_target,
    health::contact::Contacts,
    peer_client::{self, CallError},
};

/// How long a voter has to sync a new entry, and to repeat its self-check.
const TRIAL_TIMEOUT: Duration = PROBE_TIMEOUT.saturating_add(Duration::from_millis(500));
/// The limit for a whole assessment, including the wait for the trials of other guards.
const ASSESSMENT_TIMEOUT: Duration = Duration::from_secs(8);
/// A follower waits longer than that, so that it gets the leader's own reason.
const FORWARD_TIMEOUT: Duration = ASSESSMENT_TIMEOUT.saturating_add(Duration::from_millis(500));
/// How long a new leader may need to learn which voters are live. It pings them every 200 ms.
const LIVENESS_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Has the leader collect new evidence, and returns its assessment.
pub(crate) async fn assess(context: &ClusterContext) -> Assessment {
    let Some((leader, address)) = forward_target(context, 1) else {
        return assess_here(context).await;
    };
    let call = peer_client::call(
        &context.peers,
        leader,
        &address,
        FORWARD_TIMEOUT,
        |mut peer| async move { peer.assess(pb::AssessRequest {}).await },
    );
    match call.await {
        Ok(reply) => current::decode(context, &reply.assessment),
        Err(_) => current::unknown(context, "the leader does not respond"),
    }
}

/// Collects the evidence on this node, if it is the leader.
pub(crate) async fn assess_here(context: &ClusterContext) -> Assessment {
    let assessment = timeout(ASSESSMENT_TIMEOUT, try_voters(context)).await;
    match assessment {
        Ok(Some(assessment)) => assessment,
        Ok(None) if context.active_leader().is_some() => {
            current::unknown(context, "the leader has just changed")
        }
        Ok(None) => current::unknown(context, "there is no leader"),
        Err(_) => current::unknown(context, "too many checks are in progress"),
    }
}

/// Returns `None` unless this node leads throughout.
async fn try_voters(context: &ClusterContext) -> Option<Assessment> {
    let _turn = context.assessment.guard_turn.lock().await;
    let consensus = context.consensus.get()?;
    let leader = context.active_leader()?;
    if leader != context.id() {
        return None;
    }
    wait_for_liveness(context, consensus).await;
    let membership = consensus.membership();
    let contacts = Contacts::now(context);
    let mut running: Vec<NodeId> = membership.all_voters().into_iter().collect();
    running.retain(|node| contacts.with(*node).stores());

    let mut inspections = Vec::new();
    for member in running
        .iter()
        .filter_map(|node| membership.members.get(node))
    {
        inspections.push(inspect(context, member, &running));
    }
    let (index, answers) = join(
        replicate_entry(context, consensus, &running),
        join_all(inspections),
    )
    .await;
    if context.active_leader() != Some(leader) {
        return None;
    }
    let trial = Trial {
        index,
        self_checks: answers.into_iter().collect(),
    };
    let assessment = evidence::assess(context, consensus, &trial);
    current::adopt(context, assessment.clone());
    Some(assessment)
}

/// Waits briefly for each running voter that is not live and has reported no reason for that. A new
/// leader has no answers to its pings yet, and would report that healthy voters are not serving.
async fn wait_for_liveness(context: &ClusterContext, consensus: &Consensus) {
    let voters = consensus.membership().all_voters();
    let is_any_awaited = || {
        let contacts = Contacts::now(context);
        voters.iter().any(|node| {
            let contact = contacts.with(*node);
            contact.stores()
                && !contact.serves()
                && !context.assessment.has_reported_impairment(*node)
        })
    };
    let wait = async {
        while is_any_awaited() {
            sleep(POLL_INTERVAL).await;
        }
    };
    // After a timeout, the assessment shows which voters are not live.
    let _ = timeout(LIVENESS_TIMEOUT, wait).await;
}

/// Appends an entry and gives `voters` time to sync it, because the disk of an idle voter may have
/// failed since its last write. Returns the entry's index, or 0 if this node does not lead.
async fn replicate_entry(
    context: &ClusterContext,
    consensus: &Consensus,
    voters: &[NodeId],
) -> u64 {
    let (Some(data_plane), Some(_)) = (context.data_plane.get(), context.leader_term()) else {
        return 0;
    };
    let index = consensus.last_log().map_or(0, |last| last.index) + 1;
    let is_synced = || {
        let metrics = consensus.metrics();
        voters
            .iter()
            .all(|node| synced_index(context, consensus, &metrics, *node) >= Some(index))
    };
    let replicate = async {
        // A leader that has just been elected does not take proposals yet.
        while data_plane.propose(vec![LeaderCommand::Tick]).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
        while !is_synced() {
            sleep(POLL_INTERVAL).await;
        }
    };
    // After a timeout, the assessment shows which voters lack the entry.
    let _ = timeout(TRIAL_TIMEOUT, replicate).await;
    index
}

/// Has `member` repeat its self-check.
async fn inspect(
    context: &ClusterContext,
    member: &Member,
    voters: &[NodeId],
) -> (NodeId, Result<pb::SelfCheck, String>) {
    let answer = if member.id == context.id() {
        let check = timeout(TRIAL_TIMEOUT, self_check::repeat(context, voters)).await;
        check.map_err(|_| CallError::TimedOut)
    } else {
        let request = pb::InspectRequest {
            voters: voters.iter().map(|node| node.0).collect(),
        };
        let call = peer_client::call(
            &context.peers,
            member.id,
            &member.address,
            TRIAL_TIMEOUT,
            |mut peer| async move { peer.inspect(request).await },
        );
        call.await
    };
    (member.id, answer.map_err(|error| error.to_string()))
}
