//! The leader's steady work of bringing the membership into order, one step at a time.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use tokio::time::sleep;
use tracing::{info, warn};
use trellis_consensus::Consensus;
use trellis_queue::{FEATURE_LEVEL, LeaderCommand, Setting};
use trellis_types::NodeId;

use super::{
    ChangeStep, ClusterView, MemberView, SharedState,
    changes::{REPORT_COUNTS_FOR, Refused, committed, propose},
    next_step,
    shared_state::LEADER_COUNTS_FOR,
};

/// How long the leader waits before it tries a step again that did not come about.
const TRY_AGAIN: Duration = Duration::from_secs(2);

/// How often the leader looks whether there is something to do.
const CHANGE_PACE: Duration = Duration::from_millis(250);

/// What this leader sees now.
pub(crate) fn cluster_view(state: &SharedState, consensus: &Consensus) -> ClusterView {
    let membership = consensus.membership();
    let metrics = consensus.metrics();
    let last = metrics.last_log.unwrap_or_default();
    let (open, unretired, level) = consensus.with_machine(|machine| {
        let mut open = BTreeSet::new();
        let mut unretired = BTreeSet::new();
        for origin in machine.origins() {
            if !machine.is_retired(origin.node) {
                unretired.insert(origin.node);
            }
            if origin.open.is_some() {
                open.insert(origin.node);
            }
        }
        (open, unretired, machine.server().feature_level)
    });
    // A wish is as old as the report that told it.
    let wishes = state.table.all().into_iter();
    let wishes = wishes.filter(|(_, _, age)| *age <= REPORT_COUNTS_FOR);
    let level_due = wishes
        .map(|(_, seen, _)| seen.wants_level)
        .chain([state.upgrade.wanted(), state.upgrade.settled()])
        .max();
    let core = state.core.get();
    let see = |id: NodeId| {
        if id == state.id() {
            return MemberView {
                present: true,
                follows: true,
                open_origin: open.contains(&id),
                lag: Some(0),
                level: Some(FEATURE_LEVEL),
                address: Some(state.address.clone()),
                quarantined: state.quarantined.get().is_some(),
            };
        }
        let told = state.table.get(id);
        let reports = told
            .as_ref()
            .is_some_and(|(_, age)| *age <= REPORT_COUNTS_FOR);
        let progress = metrics.peers.iter().find(|peer| peer.node == id);
        let matched = progress.and_then(|peer| peer.matched);
        MemberView {
            // A learner need not have an origin yet.
            present: core.is_some_and(|core| core.is_present(id))
                || (reports && !membership.is_voter(id)),
            follows: progress
                .and_then(|peer| peer.acked_age)
                .is_some_and(|age| age <= LEADER_COUNTS_FOR),
            open_origin: open.contains(&id),
            quarantined: told.as_ref().is_some_and(|(seen, _)| seen.quarantined),
            lag: matched.map(|index| last.saturating_sub(index)),
            level: told
                .as_ref()
                .map(|(seen, _)| seen.level)
                .filter(|level| *level > 0),
            address: told
                .map(|(seen, _)| seen.address)
                .filter(|address| !address.is_empty()),
        }
    };
    let member_views = membership
        .members
        .keys()
        .map(|id| (*id, see(*id)))
        .collect();
    ClusterView {
        me: state.id(),
        membership,
        member_views,
        level,
        level_due: level_due.unwrap_or_default(),
        unretired,
    }
}

/// The leader's steady work: one step at a time towards an orderly membership. Never returns.
pub(crate) async fn keep_membership(state: Arc<SharedState>, consensus: Consensus) {
    loop {
        sleep(CHANGE_PACE).await;
        if state.leads().is_none() {
            state.waiting_learners.lock().clear();
            continue;
        }
        let one = state.changing.lock().await;
        let step = next_step(&cluster_view(&state, &consensus));
        if let ChangeStep::Rest(waiting) = step {
            let mut known = state.waiting_learners.lock();
            for why in waiting.iter().filter(|why| !known.contains(why)) {
                info!(why, "a learner is waiting for promotion");
            }
            *known = waiting;
            continue;
        }
        info!("membership: {step}");
        let done = match step.clone() {
            ChangeStep::FinishJoint => committed(consensus.finish_joint()).await,
            ChangeStep::Readdress(member) => committed(consensus.update_member(member)).await,
            ChangeStep::Replace { dead, new } => {
                let replaced = committed(consensus.replace_voter(Some(dead), new)).await;
                match replaced {
                    Ok(()) => retire(&state, dead).await,
                    refused => refused,
                }
            }
            ChangeStep::Promote(new) => committed(consensus.replace_voter(None, new)).await,
            ChangeStep::Drop(learner) => match committed(consensus.remove(learner)).await {
                Ok(()) => retire(&state, learner).await,
                refused => refused,
            },
            ChangeStep::Retire(id) => retire(&state, id).await,
            ChangeStep::RaiseLevel(level) => {
                let raise = vec![LeaderCommand::Set(Setting::FeatureLevel(level))];
                propose(&state, raise).await.map_err(Refused::later)
            }
            ChangeStep::Rest(_) => Ok(()),
        };
        if let Err(refused) = done {
            warn!(%refused, "membership change failed, will retry: {step}");
            drop(one);
            sleep(TRY_AGAIN).await;
        }
    }
}

impl fmt::Display for ChangeStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FinishJoint => f.write_str("completing an interrupted change"),
            Self::Retire(id) => write!(f, "retiring node ID {id}"),
            Self::Readdress(member) => {
                write!(
                    f,
                    "changing the address of {} ({}) to {}",
                    member.name, member.id, member.address
                )
            }
            Self::Replace { dead, new } => write!(f, "replacing the failed node {dead} with {new}"),
            Self::Promote(id) => write!(f, "promoting {id} to voter"),
            Self::Drop(id) => write!(f, "removing {id}, because a newer node has its name"),
            Self::RaiseLevel(level) => write!(f, "raising the feature level to {level}"),
            Self::Rest(_) => f.write_str("nothing to do"),
        }
    }
}

async fn retire(state: &SharedState, id: NodeId) -> Result<(), Refused> {
    propose(state, vec![LeaderCommand::RetireNode(id)])
        .await
        .map_err(Refused::later)?;
    state.table.retain(|known| known != id);
    state.peers.forget(id);
    Ok(())
}
