//! Carries out this node's [decisions](super::campaign) on campaigns.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{sync::watch, time::sleep_until};
use tracing::{info, warn};
use trellis_consensus::{Consensus, Membership, Role, time};

use super::{
    campaign::{Decision, State, Voter},
    lifeline::watch_leaders,
    poll::poll_voters,
};
use crate::ClusterContext;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How often a node without a leader asks the other voters for their state, to choose a candidate.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Watches the leader, and starts a campaign when this node should replace it. Never returns.
pub(crate) async fn control_campaigns(context: Arc<ClusterContext>, consensus: Consensus) {
    let exited_term = watch::Sender::new(None);
    let campaigner = Campaigner {
        context: &context,
        consensus: &consensus,
        exited_term: exited_term.subscribe(),
        role: context.role(),
        started_at: time::now(),
        election_started_at: time::now(),
        logged: Vec::new(),
    };
    tokio::join!(
        watch_leaders(&context, &consensus, &exited_term),
        campaigner.run(),
    );
}

struct Campaigner<'a> {
    context: &'a ClusterContext,
    consensus: &'a Consensus,
    exited_term: watch::Receiver<Option<u64>>,
    role: Role,
    started_at: Instant,
    /// When this node last campaigned, or its role changed.
    election_started_at: Instant,
    /// The decisions that were logged since this node last had a leader.
    logged: Vec<(State, Decision)>,
}

impl Campaigner<'_> {
    async fn run(mut self) {
        let mut roles = self.consensus.role();
        let mut verdicts = self.context.verdicts.subscribe();
        loop {
            let role = *roles.borrow_and_update();
            if role != self.role {
                (self.role, self.election_started_at) = (role, time::now());
            }
            let (state, decision) = tokio::select! {
                // Abandon the decision if the role or term changes, because the other voters'
                // answers are then out of date.
                biased;
                Ok(()) = roles.changed() => continue,
                decided = self.decide() => decided,
            };
            self.log(state, decision);
            self.act(decision).await;
            let interval = match state {
                State::Led => CHECK_INTERVAL,
                State::LeaderLeft | State::Leaderless => POLL_INTERVAL,
            };
            tokio::select! {
                biased;
                Ok(()) = roles.changed() => {}
                Ok(()) = verdicts.changed() => {}
                Ok(()) = self.exited_term.changed() => {}
                () = sleep_until(time::next_tick(interval)) => {}
            }
        }
    }

    fn voter<'a>(&'a self, membership: &'a Membership) -> Voter<'a> {
        let context = self.context;
        let has_leader_left = match self.role {
            Role::Follower {
                term,
                leader: Some(_),
            } => context.has_leader_resigned(term) || *self.exited_term.borrow() == Some(term),
            _ => false,
        };
        Voter {
            id: context.id(),
            fitness: context.fitness(),
            membership,
            settings: self.consensus.settings(),
            knows_leader: self.role.leader_term().is_some()
                || self.role.followed_leader().is_some(),
            has_leader_left,
            silence: context
                .leader_contact_age()
                .unwrap_or_else(|| time::since(self.started_at)),
            election_age: time::since(self.election_started_at),
        }
    }

    async fn decide(&self) -> (State, Decision) {
        let membership = self.consensus.membership();
        let voter = self.voter(&membership);
        self.consensus
            .allow_campaign(voter.may_campaign_on_timeout());
        // Raft elects a sole voter by itself.
        let can_campaign = matches!(self.role, Role::Follower { .. } | Role::Candidate { .. })
            && membership.all_voters().len() > 1;
        if !can_campaign {
            return (State::Led, Decision::Follow);
        }
        let answers = match voter.state() {
            State::Led => BTreeMap::new(),
            State::LeaderLeft | State::Leaderless => {
                poll_voters(self.context, self.consensus).await
            }
        };
        // Read this node's state again, because the leader may have recovered while the other
        // voters were being queried.
        let voter = self.voter(&membership);
        (voter.state(), voter.decide(&answers))
    }

    async fn act(&mut self, decision: Decision) {
        let result = match decision {
            Decision::Replace | Decision::Depose => self.consensus.campaign_now().await,
            Decision::Campaign => self.consensus.campaign_with_pre_vote().await,
            Decision::Follow
            | Decision::WaitForCandidate(_)
            | Decision::WaitForElection
            | Decision::WaitForMajority => return,
        };
        self.election_started_at = time::now();
        if let Err(error) = result {
            warn!(%error, "cannot start an election");
        }
    }

    /// Logs each decision once for each loss of the leader.
    fn log(&mut self, state: State, decision: Decision) {
        let from = self.logged.last().map_or(State::Led, |(state, _)| *state);
        if (from, state) == (State::Led, State::Led) || self.logged.contains(&(state, decision)) {
            return;
        }
        let candidate = match decision {
            Decision::WaitForCandidate(node) => Some(self.context.name_of(node)),
            _ => None,
        };
        let term = self.consensus.metrics().term;
        info!(?from, to = ?state, fitness = ?self.context.fitness(), candidate, term, "{decision}");
        match state {
            State::Led => self.logged.clear(),
            State::LeaderLeft | State::Leaderless => self.logged.push((state, decision)),
        }
    }
}
