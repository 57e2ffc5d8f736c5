//! A drain that has time: it waits until the others can do without this node, and until clients have done their jobs.

use std::time::Duration;

use futures::future::{join, join_all};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use trellis_consensus::Member;
use trellis_rpc::{Lane, pb};
use trellis_types::limits::CAUGHT_UP_ENTRIES_MAX;

use super::{Status, health};
use crate::{Members, core::NOTICED_WITHIN, membership::Stage};

/// Between two looks at the others.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// How long another voter may take to report its state.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl Members {
    /// As [`Self::drain`], after a wait of up to `limit` in all. Once is enough: a second call returns at once.
    ///
    /// First this node is not ready any more; then it waits for as long as the others would be no majority without it; then
    /// it hands leadership over, and lets its clients go one after the other, those who hold jobs when they have done them.
    pub async fn drain_waiting(&self, limit: Duration) {
        let state = &self.0;
        if !state.leaving.lock().begin() {
            return;
        }
        let begin = crate::now();
        let left = || limit.saturating_sub(crate::since(begin));
        state.draining.send_replace(true);
        self.wait_while_needed(left).await;
        let spared = async {
            loop {
                self.give_up_leadership().await;
                self.leaves("disconnecting clients as they finish their reserved jobs".to_owned());
                if self.is_spared(left).await {
                    break;
                }
                self.wait_while_needed(left).await;
            }
        };
        join(spared, self.shed_clients(left())).await;
        // That may have taken minutes, and another one may have died.
        self.wait_while_needed(left).await;
        self.drain().await;
        state.leaving.lock().step = Some(DRAINED.to_owned());
    }

    /// Lets clients finish their requests and jobs for up to `limit`, before a [`Self::drain`]. Unlike
    /// [`Self::drain_waiting`], it does not wait for absent nodes.
    pub async fn finish_work(&self, limit: Duration) {
        self.0.draining.send_replace(true);
        let while_useful = async {
            // One probe can fail without a reason.
            while self.cluster_stays().await || self.cluster_stays().await {
                sleep(LOOK_AGAIN).await;
            }
            info!("not waiting for clients, because the cluster is stopping or has no majority");
        };
        tokio::select! {
            _ = join(self.give_up_leadership(), self.shed_clients(limit)) => {}
            () = while_useful => {}
        }
    }

    async fn give_up_leadership(&self) {
        if let Some(consensus) = self.0.consensus.get() {
            consensus.may_stand(false);
            self.step_down().await;
        }
    }

    async fn shed_clients(&self, limit: Duration) {
        if let Some(core) = self.0.core.get() {
            core.shed_clients(limit).await;
        }
    }

    /// Whether commands can be committed, and the other voters are not all stopping as well.
    async fn cluster_stays(&self) -> bool {
        let peers = self.probe_voters().await;
        let membership = self.0.membership();
        let present = peers.len() + usize::from(membership.is_voter(self.0.id()));
        present * 2 > membership.all_voters().len()
            && !all_drain(&peers)
            && health::leader(&self.0).ok
    }

    /// Returns when the others can do without this node, or when no time is left.
    async fn wait_while_needed(&self, left: impl Fn() -> Duration) {
        while let Some(why) = self.needed().await {
            if left().is_zero() {
                warn!(why, "the drain timed out; stopping anyway");
                break;
            }
            self.0.leaving.lock().is_needed = true;
            self.leaves(why);
            sleep(LOOK_AGAIN).await;
        }
        self.0.leaving.lock().is_needed = false;
    }

    /// Whether the others can do without this node for as long as balancers need. One that has just died
    /// counts as present for a moment, so a single look would not tell.
    async fn is_spared(&self, left: impl Fn() -> Duration) -> bool {
        let begin = crate::now();
        while crate::since(begin) < NOTICED_WITHIN && !left().is_zero() {
            if self.needed().await.is_some() {
                return false;
            }
            sleep(LOOK_AGAIN.min(left())).await;
        }
        true
    }

    /// Why the cluster can't do without this node now.
    async fn needed(&self) -> Option<String> {
        // A node that was removed, or has not been admitted yet, does not vote.
        if *self.0.stage.borrow() != Stage::Running {
            return None;
        }
        let why = needed(&self.status())?;
        let peers = self.probe_voters().await;
        let voters = self.0.membership().all_voters().len();
        waiting_helps(health::leader(&self.0).ok, voters, &peers).then_some(why)
    }

    /// Asks the other voters directly, because the leader's table is stale when there is no leader. Returns the replies.
    async fn probe_voters(&self) -> Vec<pb::HelloReply> {
        let (state, membership) = (&self.0, self.0.membership());
        let mut voters = membership.all_voters();
        voters.remove(&state.id());
        let members = membership.members.into_values();
        let voters: Vec<Member> = members.filter(|it| voters.contains(&it.id)).collect();
        let probes = voters.into_iter().map(async |member| {
            let peer = state.peers.peer(member.id, &member.address, Lane::Control);
            let reply = timeout(PROBE_TIMEOUT, peer.ok()?.hello(pb::HelloRequest::default())).await;
            // A node that has lost its data answers at the same address with a new ID.
            Some(reply.ok()?.ok()?.into_inner()).filter(|reply| reply.from == member.id.0)
        });
        join_all(probes).await.into_iter().flatten().collect()
    }

    fn leaves(&self, step: String) {
        let mut leaving = self.0.leaving.lock();
        if leaving.step.as_ref() != Some(&step) {
            info!(step, "draining");
            leaving.step = Some(step);
        }
    }
}

/// What a drain says at its end.
pub const DRAINED: &str = "drained";

/// How far a drain is that waits.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leaving {
    /// In words; `None` if there is none.
    pub(crate) step: Option<String>,
    /// The others would be no majority without this node: it goes on voting, and leads if it must.
    pub(crate) is_needed: bool,
}

impl Leaving {
    /// Whether this is the first to begin.
    fn begin(&mut self) -> bool {
        let first = self.step.is_none();
        if first {
            self.step = Some("begins".to_owned());
            self.is_needed = true;
        }
        first
    }
}

/// Why the cluster can't do without this node now. One that never could, as one of two voters, is not waited for.
fn needed(status: &Status) -> Option<String> {
    let own = status
        .members
        .iter()
        .find(|member| member.node == status.node)?;
    let voters = status.members.iter().filter(|member| member.voter);
    let (level, away): (Vec<_>, Vec<_>) = voters
        .filter(|member| member.node != own.node)
        .partition(|member| {
            let applied = member.applied.unwrap_or_default();
            member.present && applied + CAUGHT_UP_ENTRIES_MAX >= status.committed
        });
    let others = level.len() + away.len();
    let majority = others.div_ceil(2) + 1;
    if !own.voter || level.len() >= majority || others < majority {
        return None;
    }
    let names: Vec<&str> = away.iter().map(|member| member.name.as_str()).collect();
    Some(format!(
        "stopping this node would leave no majority: waiting for {}",
        names.join(", ")
    ))
}

/// Whether this node belongs to a majority that will go on serving clients. `peers` are the other voters that respond.
fn waiting_helps(hears_leader: bool, voters: usize, peers: &[pb::HelloReply]) -> bool {
    if all_drain(peers) {
        return false;
    }
    // If a peer leads and this node does not hear it, the peer has a majority without this node.
    let can_elect = (peers.len() + 1) * 2 > voters && !peers.iter().any(|peer| peer.leads);
    hears_leader || can_elect
}

fn all_drain(peers: &[pb::HelloReply]) -> bool {
    !peers.is_empty() && peers.iter().all(|peer| peer.draining)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_only_in_a_majority_with_a_node_that_stays() {
        let peer = |state: &str| pb::HelloReply {
            draining: state == "draining",
            leads: state == "leading",
            ..pb::HelloReply::default()
        };
        for (case, hears_leader, voters, peers, expected) in [
            ("the other node stays", true, 3, &["leading"][..], true),
            ("an election is under way", false, 3, &["following"], true),
            ("a probe was lost", true, 3, &[], true),
            ("one of two stays", true, 5, &["draining", "leading"], true),
            ("all are leaving", true, 3, &["draining"], false),
            ("alone", false, 3, &[], false),
            ("in a minority", false, 5, &["following"], false),
            ("cut off one way", false, 3, &["leading"], false),
        ] {
            let peers: Vec<_> = peers.iter().copied().map(peer).collect();
            assert_eq!(
                waiting_helps(hears_leader, voters, &peers),
                expected,
                "{case}"
            );
        }
    }
}
