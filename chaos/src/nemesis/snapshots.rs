//! Nemeses that force a snapshot transfer, or interrupt the transfer or creation of a snapshot.

use std::{thread, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use rand::{RngExt, rngs::StdRng};
use trellis_checker::history::FaultStage;

use super::{InjectedFault, Nemesis, OneShotNemesis, disk_space::LOW_FREE_BYTES};
use crate::cluster::{Cluster, LinkSettings, READY_TIMEOUT, node_name, wait_until};

/// How long a node may take to create a snapshot, or the cluster to purge what a follower lacks.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(45);

/// How long after a node is ready its status may still show an older snapshot.
const STATUS_LAG_MAX: Duration = Duration::from_secs(5);

/// The number by which the checker and the fault report know a low or full disk.
const FULL_DISK: u32 = 30;

/// A killed follower that can catch up only from a snapshot.
#[derive(Clone, Copy, Debug)]
struct LaggingFollower {
    node: usize,
    /// The end of its log just before it was killed.
    flushed_index: u64,
}

/// Makes the other members take snapshots and purge the entries that a follower lacks, and kills
/// that follower, so that it can catch up only from a snapshot. Returns that follower.
///
/// The others retain more log for a stopped member than the workload writes in minutes, but none
/// for a member that is excluded for lack of disk space. The follower's volume is therefore filled.
fn make_follower_lag(cluster: &mut Cluster, random: &mut StdRng) -> Result<LaggingFollower> {
    let node = cluster.random_follower(random)?;
    let mut others = cluster.running_members();
    others.retain(|other| *other != node);
    record_low_disk(cluster, node, FaultStage::Begin);
    cluster.volume(node)?.fill(LOW_FREE_BYTES)?;
    let flushed_index = wait_until(
        SNAPSHOT_TIMEOUT,
        "the log is purged beyond the follower's last entry",
        || {
            let follower = cluster.status(node)?;
            ensure!(follower["left_out"] == true, "it is not excluded");
            let flushed_index = follower["flushed"].as_u64().unwrap_or_default();
            for &other in &others {
                let status = cluster.status(other)?;
                let index_of = |field: &str| status[field].as_u64().unwrap_or_default();
                if index_of("snapshot") <= flushed_index {
                    let path = "/v1/snapshot?wait=true";
                    let response =
                        cluster.admin_request(other, "POST", path, "{}", SNAPSHOT_TIMEOUT)?;
                    ensure!(response.status == 200, "snapshot: {}", response.body);
                }
                ensure!(
                    index_of("purged") > flushed_index,
                    "{} has purged up to {}; the follower has {flushed_index}",
                    node_name(other),
                    index_of("purged")
                );
            }
            Ok(flushed_index)
        },
    )?;
    cluster.kill(node)?;
    cluster.volume(node)?.remove_ballast()?;
    record_low_disk(cluster, node, FaultStage::End);
    Ok(LaggingFollower {
        node,
        flushed_index,
    })
}

/// The checker must know of a low disk, because the leader then deletes message history. It only
/// prepares the install, so it does not count toward the run's minimum of faults.
fn record_low_disk(cluster: &Cluster, node: usize, stage: FaultStage) {
    if let Some(workload) = cluster.workload() {
        workload.record_nemesis(FULL_DISK, "disk-low", &[&node_name(node)], stage, false);
    }
}

/// Waits until the follower is ready, and verifies that it has a snapshot that is newer than its
/// old log.
fn wait_for_snapshot_install(cluster: &mut Cluster, follower: LaggingFollower) -> Result<()> {
    let LaggingFollower {
        node,
        flushed_index,
    } = follower;
    wait_until(READY_TIMEOUT, "the follower has caught up", || {
        if !cluster.is_ready(node) {
            bail!(
                "{} is not ready: {:?}",
                node_name(node),
                cluster.status(node)
            );
        }
        Ok(())
    })?;
    // An installed snapshot covers the purged entries, which end after the follower's old log.
    wait_until(
        STATUS_LAG_MAX,
        "the follower reports a new snapshot",
        || {
            let status = cluster.status(node)?;
            if status["snapshot"].as_u64().unwrap_or_default() <= flushed_index {
                bail!(
                    "{} caught up without a snapshot beyond index {flushed_index}: {status}",
                    node_name(node)
                );
            }
            Ok(())
        },
    )
}

/// Restarts a follower that can catch up only from a snapshot, and optionally freezes it soon after
/// its start.
#[derive(Debug)]
pub(super) struct SnapshotInstall {
    freeze: bool,
    follower: Option<LaggingFollower>,
}

impl SnapshotInstall {
    pub(super) fn plain() -> Self {
        Self {
            freeze: false,
            follower: None,
        }
    }

    pub(super) fn with_freeze() -> Self {
        Self {
            freeze: true,
            follower: None,
        }
    }
}

impl Nemesis for SnapshotInstall {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let follower = make_follower_lag(cluster, random)?;
        let node = follower.node;
        self.follower = Some(follower);
        let observation = format!(
            "the others have purged the entries that {} lacks",
            node_name(node)
        );
        Ok(InjectedFault::new([node], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<()> {
        let Some(follower) = self.follower.take() else {
            return Ok(());
        };
        let node = follower.node;
        cluster.start(node)?;
        if self.freeze {
            // Freeze the node at a random point of its startup or of the snapshot transfer.
            thread::sleep(Duration::from_millis(random.random_range(50..900)));
            cluster.freeze(node)?;
            thread::sleep(Duration::from_secs(4));
            cluster.thaw(node)?;
        }
        wait_for_snapshot_install(cluster, follower)
    }

    fn duration(&self) -> Duration {
        Duration::ZERO
    }
}

/// Makes a follower receive a snapshot over throttled links, and resets its connections after 200
/// kB.
#[derive(Debug, Default)]
pub(super) struct ThrottledInstall {
    follower: Option<LaggingFollower>,
}

impl Nemesis for ThrottledInstall {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let follower = make_follower_lag(cluster, random)?;
        let node = follower.node;
        let others = cluster.running_members();
        let throttled = LinkSettings {
            bytes_per_second: Some(random.random_range(100_000..400_000)),
            ..LinkSettings::default()
        };
        let links = cluster.links()?;
        for other in &others {
            links.set(node, *other, throttled);
        }
        self.follower = Some(follower);
        cluster.start(node)?;
        let links = cluster.links()?;
        let bytes_before: u64 = others.iter().map(|peer| links.bytes(node, *peer)).sum();
        let streams_reset = wait_until(
            READY_TIMEOUT,
            "200 kB have crossed the follower's links",
            || {
                let bytes: u64 = others.iter().map(|peer| links.bytes(node, *peer)).sum();
                if bytes < bytes_before + 200_000 {
                    bail!("only {} bytes were forwarded", bytes - bytes_before);
                }
                Ok(others
                    .iter()
                    .map(|peer| links.reset_streams(node, *peer))
                    .sum::<u64>())
            },
        )?;
        if streams_reset == 0 {
            bail!("there was no connection to reset");
        }
        let limit = throttled.bytes_per_second.unwrap_or_default();
        let observation = format!(
            "{}: {limit} bytes per second, {streams_reset} connections reset",
            node_name(node)
        );
        Ok(InjectedFault::new([node], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let Some(follower) = self.follower.take() else {
            return Ok(());
        };
        let node = follower.node;
        for other in cluster.members().to_vec() {
            if other != node {
                cluster.links()?.set(node, other, LinkSettings::default());
            }
        }
        wait_for_snapshot_install(cluster, follower)
    }
}

/// Kills the leader up to 60 ms after asking it for a snapshot, three times in a row.
#[derive(Debug)]
pub(super) struct KillDuringSnapshot;

impl OneShotNemesis for KillDuringSnapshot {
    fn run(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let mut nodes = Vec::new();
        for _ in 0..3 {
            let node = cluster.wait_for_leader()?;
            let admin = cluster.admin_port(node);
            let request = thread::spawn(move || {
                admin
                    .request("POST", "/v1/snapshot", "{}", SNAPSHOT_TIMEOUT)
                    .map(|response| response.status)
            });
            thread::sleep(Duration::from_millis(random.random_range(0..60)));
            cluster.kill(node)?;
            let _ = request.join();
            cluster.start(node)?;
            nodes.push(node);
            cluster.wait_for_leader().context("after a kill")?;
            thread::sleep(Duration::from_millis(500));
        }
        let observation = format!("{} kills, each just after a snapshot request", nodes.len());
        nodes.sort_unstable();
        nodes.dedup();
        Ok(InjectedFault::new(nodes, observation))
    }
}
