//! Graceful drain: takes a node out of service without costing the cluster its majority, or workers
//! their jobs.
//!
//! The node first reports itself as not ready. It is *needed* until the leader's assessment says
//! that it may stop, and it waits for that, so that a rolling restart does not stop the cluster.
//! It then transfers leadership, and disconnects clients as they finish their reserved
//! jobs. Another voter may fail meanwhile, so the node checks again before it completes the drain.
//!
//! The node does not wait if that cannot help: when the cluster has fewer than three voters, all
//! responding voters are draining too, or this node is not part of a working majority. If the node
//! is still needed when its time is up, the drain fails, and the node serves clients again.

use std::time::Duration;

use futures::{
    FutureExt as _,
    future::{join, join_all, try_join},
};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use trellis_api::{assessment::Assessment, phrases::DRAIN_IS_WAITING};
use trellis_consensus::{Member, time};
use trellis_rpc::pb;

use crate::{
    ClusterHandle,
    health::{checks, greetings::greet},
    lifecycle::Stage,
    timeouts::{DRAIN_WAIT, LOAD_BALANCER_DELAY},
};

/// How often a draining node checks the other voters.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How often a request of the leader checks whether the drain is complete.
const DRAINED_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a node that has begun to disconnect its clients may be needed before its drain fails,
/// even if the time is up. The assessment is unknown for a moment after a transfer of leadership.
const RECHECK_TIME: Duration = Duration::from_secs(5);

/// How long a graceful drain waits. Both times count from its start.
#[derive(Clone, Copy, Debug)]
pub struct DrainLimits {
    /// The drain fails if the cluster needs the node after this time.
    pub majority: Duration,
    /// The drain disconnects the clients that still have jobs after this time.
    pub jobs: Duration,
}

impl ClusterHandle {
    /// Starts a graceful drain in the background, unless one is running or complete. The status
    /// shows its steps, of which the last is [`DRAINED`] or starts with [`DRAIN_FAILED`].
    ///
    /// If a drain is already running, it keeps its limits, and this returns its limit for jobs.
    pub fn start_drain(&self, limits: DrainLimits) -> Option<Duration> {
        {
            let mut progress = self.0.drain_progress.lock();
            if !progress.try_start(limits.jobs) {
                return (progress.step.as_deref() != Some(DRAINED)).then_some(progress.job_limit);
            }
        }
        self.0.draining.send_replace(true);
        let handle = self.clone();
        tokio::spawn(async move {
            match handle.prepare_to_stop(limits).await {
                Ok(()) => handle.complete_drain().await,
                Err(reason) => handle.cancel_drain(&reason),
            }
        });
        None
    }

    /// Waits until the cluster no longer needs this node and its clients have finished their jobs.
    /// Fails with the reason why the cluster still needs it.
    async fn prepare_to_stop(&self, limits: DrainLimits) -> Result<(), String> {
        let start = time::now();
        let time_left = || limits.majority.saturating_sub(time::since(start));
        let recheck = || self.wait_while_needed(time_left().max(RECHECK_TIME));
        self.wait_while_needed(time_left()).await?;
        let hand_off = async {
            loop {
                self.give_up_leadership().await;
                self.set_drain_step(DISCONNECTING.to_owned());
                if self.stays_unneeded(time_left).await {
                    return Ok::<(), String>(());
                }
                recheck().await?;
            }
        };
        let clients = self.drain_clients(limits.jobs.saturating_sub(time::since(start)));
        try_join(hand_off, clients.map(Ok)).await?;
        // Disconnecting the clients may have taken minutes, during which another voter may have
        // failed.
        recheck().await
    }

    async fn complete_drain(&self) {
        self.drain().await;
        self.0.drain_progress.lock().step = Some(DRAINED.to_owned());
    }

    /// Returns the node to service, unless it has also been told to stop in another way.
    fn cancel_drain(&self, reason: &str) {
        warn!(why = reason, "the drain timed out, and is canceled");
        let mut progress = self.0.drain_progress.lock();
        progress.step = Some(format!("{DRAIN_FAILED}{reason}"));
        progress.is_started = false;
        progress.is_needed = false;
        if !progress.is_irrevocable {
            self.0.draining.send_replace(false);
            if let Some(data_plane) = self.0.data_plane.get() {
                data_plane.resume_clients();
            }
        }
    }

    /// Reports the node as draining until its process ends.
    pub(crate) fn begin_irrevocable_drain(&self) {
        self.0.drain_progress.lock().is_irrevocable = true;
        self.0.draining.send_replace(true);
    }

    /// Drains the node as `SIGTERM` does, unless a graceful drain has started. Returns whether the
    /// drain is complete, after waiting up to [`DRAIN_WAIT`] for that.
    pub(crate) async fn drain_for_removal(&self) -> bool {
        let data_plane = self.0.data_plane.get();
        let limit = data_plane.map_or(Duration::ZERO, |data_plane| data_plane.drain_timeout());
        if self.0.drain_progress.lock().try_start(limit) {
            info!("the leader is about to remove this node");
            self.0.drain_progress.lock().is_needed = false;
            self.set_drain_step(DISCONNECTING.to_owned());
            let handle = self.clone();
            tokio::spawn(async move {
                handle.finish_work(limit).await;
                handle.complete_drain().await;
            });
        }
        let drained = async {
            while self.0.drain_progress.lock().step.as_deref() != Some(DRAINED) {
                sleep(DRAINED_POLL_INTERVAL).await;
            }
        };
        timeout(DRAIN_WAIT, drained).await.is_ok()
    }

    /// Gives clients up to `limit` to finish their requests and jobs before a [`Self::drain`].
    /// Unlike [`Self::start_drain`], it does not wait for unreachable voters.
    pub async fn finish_work(&self, limit: Duration) {
        self.begin_irrevocable_drain();
        let while_useful = async {
            // A single probe can fail by chance, so only two failures in a row end the wait.
            while self.cluster_continues().await || self.cluster_continues().await {
                sleep(POLL_INTERVAL).await;
            }
            info!("not waiting for clients, because the cluster is stopping or has no majority");
        };
        tokio::select! {
            _ = join(self.give_up_leadership(), self.drain_clients(limit)) => {}
            () = while_useful => {}
        }
    }

    async fn drain_clients(&self, limit: Duration) {
        if let Some(data_plane) = self.0.data_plane.get() {
            data_plane.drain_clients(limit).await;
        }
    }

    /// Whether the cluster can still commit commands, and the other responding voters are not all
    /// draining as well.
    async fn cluster_continues(&self) -> bool {
        let peers = self.probe_voters().await;
        let membership = self.0.membership();
        let reachable = peers.len() + usize::from(membership.is_voter(self.0.id()));
        reachable * 2 > membership.all_voters().len()
            && !all_draining(&peers)
            && checks::leader_check(&self.0).ok
    }

    /// Waits until the cluster no longer needs this node. After `limit`, it fails with the reason.
    async fn wait_while_needed(&self, limit: Duration) -> Result<(), String> {
        let start = time::now();
        while let Some(reason) = self.needed_reason().await {
            if time::since(start) >= limit {
                return Err(reason);
            }
            self.0.drain_progress.lock().is_needed = true;
            self.set_drain_step(reason);
            sleep(POLL_INTERVAL).await;
        }
        self.0.drain_progress.lock().is_needed = false;
        Ok(())
    }

    /// Whether this node remains unneeded for the time that load balancers take to notice the
    /// drain. One check is not enough, because a voter that has just failed still counts as live
    /// for a moment.
    async fn stays_unneeded(&self, time_left: impl Fn() -> Duration) -> bool {
        let start = time::now();
        while time::since(start) < LOAD_BALANCER_DELAY && !time_left().is_zero() {
            if self.needed_reason().await.is_some() {
                return false;
            }
            sleep(POLL_INTERVAL.min(time_left())).await;
        }
        true
    }

    /// Returns why the cluster needs this node now, or `None` if it does not or waiting would not
    /// help.
    async fn needed_reason(&self) -> Option<String> {
        // A node that was removed, or has not started Raft yet, does not vote.
        if *self.0.stage.borrow() != Stage::Running {
            return None;
        }
        // The other voters of a cluster of one or two can never be a majority.
        let membership = self.0.membership();
        if !membership.is_voter(self.0.id()) || membership.minority() == 0 {
            return None;
        }
        let reason = majority_at_risk(self.assess().await, &self.0.id().to_string())?;
        let peers = self.probe_voters().await;
        let voters = membership.all_voters().len();
        waiting_helps(checks::leader_check(&self.0).ok, voters, &peers).then_some(reason)
    }

    /// Sends a hello to each other voter, and returns the responses. The member table would be
    /// stale when there is no leader.
    async fn probe_voters(&self) -> Vec<pb::HelloReply> {
        let (context, membership) = (&self.0, self.0.membership());
        let mut voters = membership.all_voters();
        voters.remove(&context.id());
        let members = membership.members.into_values();
        let voters: Vec<Member> = members.filter(|voter| voters.contains(&voter.id)).collect();
        let probes = voters
            .into_iter()
            .map(async |member| greet(context, &member).await.ok());
        join_all(probes).await.into_iter().flatten().collect()
    }

    fn set_drain_step(&self, step: String) {
        let mut progress = self.0.drain_progress.lock();
        if progress.step.as_ref() != Some(&step) {
            info!(step, "draining");
            progress.step = Some(step);
        }
    }
}

const DISCONNECTING: &str = "disconnecting clients as they finish their reserved jobs";

/// The final step of a drain in the status. The CLI waits for this value.
pub const DRAINED: &str = "drained";

/// The start of the final step of a drain that has timed out. The reason follows.
pub const DRAIN_FAILED: &str = "failed: ";

/// Returns what the node `own_id` has to wait for, or `None` if it may stop.
fn majority_at_risk(mut assessment: Assessment, own_id: &str) -> Option<String> {
    if assessment
        .voters
        .iter()
        .any(|voter| voter.node == own_id && voter.may_stop)
    {
        return None;
    }
    assessment
        .voters
        .retain(|voter| voter.node != own_id && !voter.counts);
    let names: Vec<&str> = assessment
        .voters
        .iter()
        .map(|voter| voter.name.as_str())
        .collect();
    let names = names.join(", ");
    Some(match &assessment.note {
        Some(note) if assessment.failure_tolerance.is_none() => {
            format!("{DRAIN_IS_WAITING} may leave no majority ({note}): waiting for {names}")
        }
        _ => format!(
            "{DRAIN_IS_WAITING} would leave no majority ({}): waiting for {names}",
            assessment.problems().join("; ")
        ),
    })
}

/// Whether this node belongs to a majority that will continue to serve clients. `peers` holds the
/// responses of the other voters.
fn waiting_helps(has_leader: bool, voters: usize, peers: &[pb::HelloReply]) -> bool {
    if all_draining(peers) {
        return false;
    }
    // If a peer is the leader but this node has no contact with it, that peer has a majority
    // without this node.
    let can_elect = (peers.len() + 1) * 2 > voters && !peers.iter().any(|peer| peer.is_leader);
    has_leader || can_elect
}

fn all_draining(peers: &[pb::HelloReply]) -> bool {
    !peers.is_empty() && peers.iter().all(|peer| peer.draining)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_waits_only_in_a_majority_that_keeps_running() {
        let peer = |role: &str| pb::HelloReply {
            draining: role == "draining",
            is_leader: role == "leading",
            ..pb::HelloReply::default()
        };
        for (case, has_leader, voters, peers, expected) in [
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
                waiting_helps(has_leader, voters, &peers),
                expected,
                "{case}"
            );
        }
    }
}
