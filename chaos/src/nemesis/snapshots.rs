//! Nemeses that force a snapshot transfer, or interrupt the transfer or creation of a snapshot.

use std::{thread, time::Duration};

use anyhow::{Context as _, Result, bail};
use rand::{RngExt, rngs::StdRng};
use trellis_testkit::admin::http_request;

use super::{InjectedFault, Nemesis, OneShotNemesis};
use crate::cluster::{Cluster, LinkSettings, READY_TIMEOUT, node_name, wait_until};

/// How long a node may take to create a snapshot, or to purge its log afterward.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// Kills a follower and makes the other members take snapshots and purge the entries that it lacks, so that it can
/// catch up only from a snapshot. Returns that follower.
fn make_follower_lag(cluster: &mut Cluster, random: &mut StdRng) -> Result<usize> {
    let node = cluster.random_follower(random)?;
    let flushed_index = cluster.status(node)?["flushed"]
        .as_u64()
        .unwrap_or_default();
    cluster.kill(node)?;
    // Give the others time to notice the failure and to append more entries.
    thread::sleep(Duration::from_secs(3));
    for other in cluster.running_members() {
        let response =
            cluster.admin_request(other, "POST", "/v1/snapshot", "{}", SNAPSHOT_TIMEOUT)?;
        if response.status != 200 {
            bail!("snapshot: {} {}", response.status, response.body);
        }
    }
    let running = cluster.running_members();
    wait_until(
        SNAPSHOT_TIMEOUT,
        "the log is purged beyond what it has",
        || {
            for other in &running {
                let status = cluster.status(*other)?;
                let purged = status["purged"].as_u64().unwrap_or_default();
                if purged <= flushed_index {
                    bail!(
                        "{} has purged up to {purged}; it has {flushed_index}",
                        node_name(*other)
                    );
                }
            }
            Ok(())
        },
    )?;
    Ok(node)
}

/// Waits until the node is ready, and verifies that it has a snapshot. It does not check that the snapshot is new.
fn wait_for_snapshot_install(cluster: &mut Cluster, node: usize) -> Result<()> {
    wait_until(READY_TIMEOUT, "it has caught up", || {
        if !cluster.is_ready(node) {
            bail!(
                "{} is not ready: {:?}",
                node_name(node),
                cluster.status(node)
            );
        }
        Ok(())
    })?;
    let status = cluster.status(node)?;
    if status["snapshot"].as_u64().unwrap_or_default() == 0 {
        bail!(
            "{} has caught up without a snapshot: {status}",
            node_name(node)
        );
    }
    Ok(())
}

/// Restarts a follower that can catch up only from a snapshot, and optionally freezes it soon after its start.
#[derive(Debug)]
pub(super) struct SnapshotInstall {
    freeze: bool,
    node: Option<usize>,
}

impl SnapshotInstall {
    pub(super) fn plain() -> Self {
        Self {
            freeze: false,
            node: None,
        }
    }

    pub(super) fn with_freeze() -> Self {
        Self {
            freeze: true,
            node: None,
        }
    }
}

impl Nemesis for SnapshotInstall {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = make_follower_lag(cluster, random)?;
        self.node = Some(node);
        let observation = format!("the others have purged what {} lacks", node_name(node));
        Ok(InjectedFault::new([node], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<()> {
        let Some(node) = self.node.take() else {
            return Ok(());
        };
        cluster.start(node)?;
        if self.freeze {
            // Freeze the node at a random point of its startup or of the snapshot transfer.
            thread::sleep(Duration::from_millis(random.random_range(50..900)));
            cluster.freeze(node)?;
            thread::sleep(Duration::from_secs(4));
            cluster.thaw(node)?;
        }
        wait_for_snapshot_install(cluster, node)
    }

    fn duration(&self) -> Duration {
        Duration::ZERO
    }
}

/// Makes a follower receive a snapshot over throttled links, and resets its connections after 200 kB.
#[derive(Debug, Default)]
pub(super) struct ThrottledInstall {
    node: Option<usize>,
}

impl Nemesis for ThrottledInstall {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = make_follower_lag(cluster, random)?;
        let others = cluster.running_members();
        let throttled = LinkSettings {
            bytes_per_second: Some(random.random_range(100_000..400_000)),
            ..LinkSettings::default()
        };
        let links = cluster.links()?;
        for other in &others {
            links.set(node, *other, throttled);
        }
        self.node = Some(node);
        cluster.start(node)?;
        let links = cluster.links()?;
        let bytes_before: u64 = others.iter().map(|peer| links.bytes(node, *peer)).sum();
        let streams_reset = wait_until(READY_TIMEOUT, "much goes to it over the link", || {
            let bytes: u64 = others.iter().map(|peer| links.bytes(node, *peer)).sum();
            if bytes < bytes_before + 200_000 {
                bail!("{} bytes went", bytes - bytes_before);
            }
            Ok(others
                .iter()
                .map(|peer| links.reset_streams(node, *peer))
                .sum::<u64>())
        })?;
        if streams_reset == 0 {
            bail!("there was no stream to cut");
        }
        let limit = throttled.bytes_per_second.unwrap_or_default();
        let observation = format!(
            "{}: {limit} bytes a second, {streams_reset} streams cut",
            node_name(node)
        );
        Ok(InjectedFault::new([node], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let Some(node) = self.node.take() else {
            return Ok(());
        };
        for other in cluster.members().to_vec() {
            if other != node {
                cluster.links()?.set(node, other, LinkSettings::default());
            }
        }
        wait_for_snapshot_install(cluster, node)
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
            let admin = cluster.node(node).launch.admin;
            let request = thread::spawn(move || {
                http_request(admin, "POST", "/v1/snapshot", "{}", SNAPSHOT_TIMEOUT)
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
        let observation = format!("{} killed, a snapshot asked for just before", nodes.len());
        nodes.sort_unstable();
        nodes.dedup();
        Ok(InjectedFault::new(nodes, observation))
    }
}
