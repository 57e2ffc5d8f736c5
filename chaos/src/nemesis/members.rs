//! Nemeses that change the membership while another fault is active.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use rand::rngs::StdRng;
use trellis_checker::history::FaultStage;

use super::{InjectedFault, Nemesis, files::wait_for_rejection};
use crate::cluster::{Cluster, READY_TIMEOUT, Rejection, node_name, wait_until};

/// How long a membership change may take while a node is down.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a hanging sync blocks a removal. A node exits if a sync takes 10 s.
const BLOCKED_TIME: Duration = Duration::from_secs(4);

/// The number of a hanging fsync in the fault report.
const SYNC_HANG: u32 = 28;

/// Starts a node with `join` and runs `member add` for it. It does not wait for the node to join.
fn start_and_invite(cluster: &mut Cluster, node: usize) -> Result<()> {
    cluster.configure_to_join(node);
    cluster.start(node)?;
    cluster.invite(node)
}

/// Removes a member by name, retrying until the cluster accepts or [`CHANGE_TIMEOUT`] has passed.
pub(super) fn remove_member(cluster: &mut Cluster, node: usize, force: bool) -> Result<()> {
    let path = format!("/v1/members/{}?force={force}", node_name(node));
    cluster.allow_rejection(node, Rejection::Removed);
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    loop {
        let (leader, _) = wait_until(CHANGE_TIMEOUT, "there is a leader", || {
            cluster.current_leader().context("no node leads")
        })?;
        let via_node = if leader == node {
            // Send the request to another node, which forwards it to the leader.
            let running = cluster.running_members();
            running
                .into_iter()
                .find(|candidate| *candidate != node)
                .unwrap_or(leader)
        } else {
            leader
        };
        let response =
            cluster.admin_request(via_node, "DELETE", &path, "", Duration::from_secs(65));
        match response {
            Ok(response) if response.status == 200 => break,
            // An earlier attempt succeeded although it got no successful response.
            Ok(response) if response.body.contains("no member has the name") => break,
            other if Instant::now() > deadline => bail!("{path}: {other:?}"),
            _ => std::thread::sleep(Duration::from_millis(200)),
        }
    }
    cluster.set_member(node, false);
    Ok(())
}

/// Starts a fourth node and kills the leader while that node joins. Healing removes the new node
/// again.
#[derive(Debug, Default)]
pub(super) struct AddMember {
    killed: Option<usize>,
    added: Option<usize>,
}

impl Nemesis for AddMember {
    fn inject(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let new_node = cluster.free_host().context("no host is free")?;
        start_and_invite(cluster, new_node)?;
        // Wait until the new node has contacted the cluster and learned its ID.
        wait_until(READY_TIMEOUT, "the new node has found the cluster", || {
            let status = cluster.status(new_node)?;
            if status["cluster"].is_null() {
                bail!("{status}");
            }
            Ok(())
        })?;
        let leader = cluster.wait_for_leader()?;
        cluster.kill(leader)?;
        (self.killed, self.added) = (Some(leader), Some(new_node));
        let observation = format!(
            "{} joins, {} was killed",
            node_name(new_node),
            node_name(leader)
        );
        Ok(InjectedFault::new([new_node, leader], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        if let Some(killed) = self.killed.take() {
            cluster.start(killed)?;
        }
        let Some(added) = self.added.take() else {
            return Ok(());
        };
        cluster.set_member(added, true);
        cluster.wait_until_ready(CHANGE_TIMEOUT)?;
        // Return to three members, which later steps expect.
        remove_member(cluster, added, false)?;
        wait_for_rejection(cluster, added, Rejection::Removed)?;
        fs::remove_dir_all(cluster.data_dir(added))?;
        Ok(())
    }
}

/// Whether the latest membership in `node`'s log, committed or not, includes `member`.
fn lists_member(cluster: &Cluster, node: usize, member: usize) -> Result<bool> {
    let status = cluster.status(node)?;
    let members = status["members"]
        .as_array()
        .with_context(|| format!("no members in {status}"))?;
    Ok(members.iter().any(|row| row["name"] == node_name(member)))
}

/// Records that the syncs of `node` begin or cease to hang. The checker takes a change of members
/// for a planned operation, which excuses no error, so the fault beside it needs its own record.
fn record_sync_hang(cluster: &Cluster, node: usize, stage: FaultStage) {
    if let Some(workload) = cluster.workload() {
        workload.record_nemesis(SYNC_HANG, "fsync hangs", &[&node_name(node)], stage, true);
    }
}

/// Removes a follower while the other follower's syncs hang, and kills the leader before the
/// removal is committed. The removed node then rejoins with an empty data directory.
#[derive(Debug)]
pub(super) struct RemoveMember;

impl Nemesis for RemoveMember {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let victim = cluster.random_follower(random)?;
        let leader = cluster.wait_for_leader()?;
        let third = cluster
            .running_members()
            .into_iter()
            .find(|node| *node != victim && *node != leader)
            .context("no third node")?;
        // Otherwise the removal could still be waiting for the drain when the leader is killed.
        wait_until(CHANGE_TIMEOUT, "the node is drained", || {
            // This has no effect unless it starts the drain, or repeats one that has timed out.
            cluster.admin_request(victim, "POST", "/v1/drain?wait=5", "{}", CHANGE_TIMEOUT)?;
            let status = cluster.status(victim)?;
            ensure!(status["drain"] == "drained", "{status}");
            Ok(())
        })?;
        // The removal cannot commit until the third node has synced it. A partition would not do,
        // because the leader refuses the removal unless that node answers a hello.
        record_sync_hang(cluster, third, FaultStage::Begin);
        cluster.disk(third)?.send("on sync hang 60 path=*log/*")?;
        let path = format!("/v1/members/{}?force=true", node_name(victim));
        cluster.allow_rejection(victim, Rejection::Removed);
        let response = cluster.admin_request(leader, "DELETE", &path, "", BLOCKED_TIME);
        let is_still_listed = lists_member(cluster, leader, victim);
        cluster.kill(leader)?;
        cluster.disk(third)?.send("off all")?;
        record_sync_hang(cluster, third, FaultStage::End);
        cluster.start(leader)?;
        if let Ok(response) = response {
            bail!("the removal was not blocked: {response:?}");
        }
        ensure!(!is_still_listed?, "the leader did not append the removal");
        // The removal is a single entry, which the next leader either commits or overwrites.
        remove_member(cluster, victim, true)?;
        wait_for_rejection(cluster, victim, Rejection::Removed)?;
        let data = cluster.data_dir(victim);
        fs::remove_dir_all(&data)?;
        start_and_invite(cluster, victim)?;
        cluster.set_member(victim, true);
        let observation = format!(
            "{} was killed before it could commit the removal of {}",
            node_name(leader),
            node_name(victim)
        );
        Ok(InjectedFault::new([victim, third, leader], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        cluster.wait_until_ready(CHANGE_TIMEOUT).map(|_| ())
    }

    fn duration(&self) -> Duration {
        Duration::ZERO
    }
}

/// Kills and removes a follower, and restarts it with its old data directory. It must exit, and
/// then rejoins with an empty directory.
#[derive(Debug, Default)]
pub(super) struct RemovedMemberReturns {
    node: Option<usize>,
}

impl Nemesis for RemovedMemberReturns {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = cluster.random_follower(random)?;
        cluster.kill(node)?;
        remove_member(cluster, node, true)?;
        cluster.start(node)?;
        wait_for_rejection(cluster, node, Rejection::Removed)?;
        self.node = Some(node);
        let observation = format!("{} was removed, restarted and rejected", node_name(node));
        Ok(InjectedFault::new([node], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let Some(node) = self.node.take() else {
            return Ok(());
        };
        fs::remove_dir_all(cluster.data_dir(node))?;
        start_and_invite(cluster, node)?;
        cluster.set_member(node, true);
        cluster.wait_until_ready(CHANGE_TIMEOUT).map(|_| ())
    }
}
