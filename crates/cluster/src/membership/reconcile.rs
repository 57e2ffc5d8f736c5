//! The leader's reconciliation loop for the membership.
//!
//! Every [`RECONCILE_INTERVAL`], the leader builds a `ClusterView` from Raft's metrics, the state
//! machine and the members' reports, and carries out the step that [`next_step`] returns. This loop
//! promotes learners, replaces dead voters, retires the IDs of removed nodes, records new addresses
//! and raises the feature level. It holds `change_lock` during a step, so that no addition or
//! removal overlaps with it.

use std::{fmt, sync::Arc, time::Duration};

use tokio::time::{sleep, sleep_until};
use tracing::{info, warn};
use trellis_consensus::{Consensus, time};
use trellis_queue::{LeaderCommand, Setting};
use trellis_types::NodeId;

use super::{
    addresses,
    admin::{await_commit, propose},
    plan::{MembershipStep, next_step},
    view::cluster_view,
};
use crate::{
    AdminError, ClusterContext, health::greetings::confirm_answers,
    upgrade::presence::check_all_running,
};

/// The delay after a failed step.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// How often the progress of waiting learners is logged. It changes with every entry.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(5);

const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);

/// Carries out one membership step at a time while this node is the leader. Never returns.
pub(crate) async fn reconcile_membership(context: Arc<ClusterContext>, consensus: Consensus) {
    let mut logged_obstacles = String::new();
    let mut logged_learners = Vec::new();
    let mut next_log_at = time::now();
    loop {
        sleep_until(time::next_tick(RECONCILE_INTERVAL)).await;
        if context.leader_term().is_none() {
            context.waiting_learners.lock().clear();
            continue;
        }
        addresses::on_announced(&context, context.id(), &context.address);
        let guard = context.change_lock.lock().await;
        let mut view = cluster_view(&context, &consensus);
        let mut step = next_step(&view);
        if let MembershipStep::Promote(_) | MembershipStep::Replace { .. } = step {
            // A new voter beside a dead one would leave the cluster without tolerance.
            confirm_answers(&context).await;
            view = cluster_view(&context, &consensus);
            step = next_step(&view);
        }
        if let MembershipStep::Idle(waiting) = step {
            if waiting != logged_learners && time::now() >= next_log_at {
                for reason in &waiting {
                    info!(why = reason, "a learner is waiting for promotion");
                }
                logged_learners.clone_from(&waiting);
                next_log_at = time::now() + PROGRESS_LOG_INTERVAL;
            }
            *context.waiting_learners.lock() = waiting;
            continue;
        }
        let finishes_upgrade = view.level > 0 && matches!(step, MembershipStep::RaiseLevel(_));
        if finishes_upgrade && let Err(obstacles) = check_all_running(&context).await {
            if obstacles != logged_obstacles {
                info!(why = obstacles, "the feature level cannot rise yet");
                logged_obstacles = obstacles;
            }
            drop(guard);
            sleep(RETRY_DELAY).await;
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
