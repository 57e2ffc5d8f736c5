//! The leader's reconciliation loop for the membership.
//!
//! Every [`RECONCILE_INTERVAL`], the leader builds a [`ClusterView`] from Raft's metrics, the state machine and the
//! members' reports, and carries out the step that [`next_step`] returns. This loop promotes learners, replaces dead
//! voters, retires the IDs of removed nodes, records new addresses and raises the feature level. It holds `change_lock`
//! during a step, so that no addition or removal overlaps with it.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use tokio::time::sleep;
use tracing::{info, warn};
use trellis_consensus::Consensus;
use trellis_queue::{FEATURE_LEVEL, LeaderCommand, Setting};
use trellis_types::NodeId;

use super::{
    ClusterContext, ClusterView, MemberView, MembershipStep,
    admin::{AdminError, LIVE_REPORT_AGE_MAX, await_commit, propose},
    context::QUORUM_ACK_AGE_MAX,
    next_step,
};

/// The delay after a failed step.
const RETRY_DELAY: Duration = Duration::from_secs(2);

const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);

/// Builds the leader's current view of the cluster.
pub(crate) fn cluster_view(context: &ClusterContext, consensus: &Consensus) -> ClusterView {
    let membership = consensus.membership();
    let metrics = consensus.metrics();
    let last_index = metrics.last_log.unwrap_or_default();
    let (open, unretired, level) = consensus.with_machine(|machine| {
        let mut open = BTreeSet::new();
        let mut unretired = BTreeSet::new();
        for incarnation in machine.incarnations() {
            if !machine.is_retired(incarnation.node) {
                unretired.insert(incarnation.node);
            }
            if incarnation.open.is_some() {
                open.insert(incarnation.node);
            }
        }
        (open, unretired, machine.server().feature_level)
    });
    // A request for a feature level counts only while the report that carried it is recent.
    let requests = context.member_table.all().into_iter();
    let requests = requests.filter(|(_, _, age)| *age <= LIVE_REPORT_AGE_MAX);
    let target_level = requests
        .map(|(_, report, _)| report.requested_level)
        .chain([
            context.upgrade.requested_level(),
            context.upgrade.auto_finish_level(),
        ])
        .max();
    let data_plane = context.data_plane.get();
    let view_of = |id: NodeId| {
        if id == context.id() {
            return MemberView {
                live: true,
                acknowledges: true,
                has_open_incarnation: open.contains(&id),
                lag: Some(0),
                level: Some(FEATURE_LEVEL),
                address: Some(context.address.clone()),
                quarantined: context.quarantine_reason.get().is_some(),
            };
        }
        let row = context.member_table.get(id);
        let has_fresh_report = row
            .as_ref()
            .is_some_and(|(_, age)| *age <= LIVE_REPORT_AGE_MAX);
        let progress = metrics.peers.iter().find(|peer| peer.node == id);
        let matched = progress.and_then(|peer| peer.matched);
        MemberView {
            // A learner may have no incarnation yet, so a recent report also makes it live.
            live: data_plane.is_some_and(|data_plane| data_plane.is_live(id))
                || (has_fresh_report && !membership.is_voter(id)),
            acknowledges: progress
                .and_then(|peer| peer.ack_age)
                .is_some_and(|age| age <= QUORUM_ACK_AGE_MAX),
            has_open_incarnation: open.contains(&id),
            quarantined: row.as_ref().is_some_and(|(report, _)| report.quarantined),
            lag: matched.map(|index| last_index.saturating_sub(index)),
            level: row
                .as_ref()
                .map(|(report, _)| report.level)
                .filter(|level| *level > 0),
            address: row
                .map(|(report, _)| report.address)
                .filter(|address| !address.is_empty()),
        }
    };
    let member_views = membership
        .members
        .keys()
        .map(|id| (*id, view_of(*id)))
        .collect();
    ClusterView {
        leader: context.id(),
        membership,
        member_views,
        level,
        target_level: target_level.unwrap_or_default(),
        unretired,
    }
}

/// Carries out one membership step at a time while this node is the leader. Never returns.
pub(crate) async fn reconcile_membership(context: Arc<ClusterContext>, consensus: Consensus) {
    loop {
        sleep(RECONCILE_INTERVAL).await;
        if context.leader_term().is_none() {
            context.waiting_learners.lock().clear();
            continue;
        }
        let guard = context.change_lock.lock().await;
        let step = next_step(&cluster_view(&context, &consensus));
        if let MembershipStep::Idle(waiting) = step {
            let mut logged = context.waiting_learners.lock();
            for reason in waiting.iter().filter(|reason| !logged.contains(reason)) {
                info!(why = reason, "a learner is waiting for promotion");
            }
            *logged = waiting;
            continue;
        }
        info!("membership: {step}");
        let result = match step.clone() {
            MembershipStep::FinishJoint => await_commit(consensus.finish_joint()).await,
            MembershipStep::UpdateAddress(member) => {
                await_commit(consensus.update_member(member)).await
            }
            MembershipStep::Replace { dead, new } => {
                let replaced = await_commit(consensus.replace_voter(Some(dead), new)).await;
                match replaced {
                    Ok(()) => retire(&context, dead).await,
                    error => error,
                }
            }
            MembershipStep::Promote(new) => await_commit(consensus.replace_voter(None, new)).await,
            MembershipStep::RemoveLearner(learner) => {
                match await_commit(consensus.remove(learner)).await {
                    Ok(()) => retire(&context, learner).await,
                    error => error,
                }
            }
            MembershipStep::Retire(id) => retire(&context, id).await,
            MembershipStep::RaiseLevel(level) => {
                let raise = vec![LeaderCommand::Set(Setting::FeatureLevel(level))];
                propose(&context, raise)
                    .await
                    .map_err(AdminError::retryable)
            }
            MembershipStep::Idle(_) => Ok(()),
        };
        if let Err(error) = result {
            warn!(refused = %error, "membership change failed, will retry: {step}");
            drop(guard);
            sleep(RETRY_DELAY).await;
        }
    }
}

impl fmt::Display for MembershipStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FinishJoint => f.write_str("completing an interrupted change"),
            Self::Retire(id) => write!(f, "retiring node ID {id}"),
            Self::UpdateAddress(member) => {
                write!(
                    f,
                    "changing the address of {} ({}) to {}",
                    member.name, member.id, member.address
                )
            }
            Self::Replace { dead, new } => write!(f, "replacing the failed node {dead} with {new}"),
            Self::Promote(id) => write!(f, "promoting {id} to voter"),
            Self::RemoveLearner(id) => {
                write!(f, "removing {id}, because a newer node has its name")
            }
            Self::RaiseLevel(level) => write!(f, "raising the feature level to {level}"),
            Self::Idle(_) => f.write_str("nothing to do"),
        }
    }
}

/// Records in the log that `id` must never be used again, and drops its report and channels.
async fn retire(context: &ClusterContext, id: NodeId) -> Result<(), AdminError> {
    propose(context, vec![LeaderCommand::RetireNode(id)])
        .await
        .map_err(AdminError::retryable)?;
    context.member_table.retain(|member| member != id);
    context.peers.forget(id);
    Ok(())
}
