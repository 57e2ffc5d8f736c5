//! Nemeses that use the faulty file system: failed, hanging and slow syncs, and power cuts.

use std::time::Duration;

use anyhow::{Result, bail};
use rand::{RngExt, rngs::StdRng};
use trellis_checker::history::NodeEvent;
use trellis_testkit::admin::http_request;

use super::{InjectedFault, Nemesis};
use crate::cluster::{Cluster, EXIT_DISK_FAILED, node_name, wait_until};

/// How long it may take for a fault rule to trigger, or for the node to exit because of it.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Makes one sync of a node's log fail. A retry would succeed, but the node must exit instead of
/// trying.
#[derive(Debug, Default)]
pub(super) struct SyncFailure {
    node: Option<usize>,
}

impl Nemesis for SyncFailure {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = cluster.leader_or_any(random)?;
        self.node = Some(node);
        cluster.allow_exit(node, EXIT_DISK_FAILED);
        cluster
            .disk(node)?
            .send("on sync fail EIO path=*log/* times=1")?;
        cluster.node(node).wait_for_exit(EFFECT_TIMEOUT)?;
        cluster.record_event(node, NodeEvent::Killed);
        let code = cluster.node(node).exit_code();
        let hits = cluster.disk(node)?.rule_hits()?;
        if code != Some(EXIT_DISK_FAILED) || hits != 1 {
            bail!(
                "{} exited with {code:?} after {hits} rule hits",
                node_name(node)
            );
        }
        let observation = format!(
            "{} exited with exit code {EXIT_DISK_FAILED}",
            node_name(node)
        );
        Ok(InjectedFault::new([node], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let Some(node) = self.node.take() else {
            return Ok(());
        };
        cluster.disk(node)?.send("off all")?;
        cluster.start(node)
    }
}

/// Makes every sync of the leader's log hang. Another node must take over, and the old leader must
/// exit.
#[derive(Debug, Default)]
pub(super) struct SyncHang {
    node: Option<usize>,
}

impl Nemesis for SyncHang {
    fn inject(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let leader = cluster.wait_for_leader()?;
        self.node = Some(leader);
        cluster.allow_exit(leader, EXIT_DISK_FAILED);
        cluster.disk(leader)?.send("on sync hang 60 path=*log/*")?;
        let next = cluster.wait_for_new_leader(leader)?;
        let observation = format!(
            "{} syncs hang in {}; {} leads",
            cluster.disk(leader)?.rule_hits()?,
            node_name(leader),
            node_name(next)
        );
        Ok(InjectedFault::new([leader], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let Some(node) = self.node.take() else {
            return Ok(());
        };
        // The node stops 10 s after a sync began to hang. Its process cannot exit until the sync
        // returns, but it no longer responds.
        wait_until(Duration::from_secs(30), "the node stops responding", || {
            let admin = cluster.node(node).launch.admin;
            // The kernel still accepts connections on the node's port, so test with a whole
            // request.
            match http_request(admin, "GET", "/livez", "", Duration::from_secs(2)) {
                Ok(_) => bail!("{} still responds", node_name(node)),
                Err(_) => Ok(()),
            }
        })?;
        cluster.disk(node)?.send("off all")?;
        cluster.node(node).wait_for_exit(EFFECT_TIMEOUT)?;
        cluster.record_event(node, NodeEvent::Killed);
        let code = cluster.node(node).exit_code();
        if code != Some(EXIT_DISK_FAILED) {
            bail!(
                "{} exited with {code:?}, not {EXIT_DISK_FAILED}",
                node_name(node)
            );
        }
        cluster.start(node)
    }
}

/// Makes a follower's writes and syncs take 100 times as long.
#[derive(Debug, Default)]
pub(super) struct SlowDisk {
    node: Option<usize>,
}

impl Nemesis for SlowDisk {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = cluster.random_follower(random)?;
        self.node = Some(node);
        let disk = cluster.disk(node)?;
        disk.send("on any slow 100")?;
        let hits = wait_until(EFFECT_TIMEOUT, "the disk is used", || {
            match disk.rule_hits()? {
                0 => bail!("no operation was slowed"),
                hits => Ok(hits),
            }
        })?;
        let observation = format!("{}: {hits} slow operations so far", node_name(node));
        Ok(InjectedFault::new([node], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        if let Some(node) = self.node.take() {
            cluster.disk(node)?.send("off all")?;
        }
        Ok(())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(8)
    }
}

/// Simulates a power cut on the disks of `count` random nodes, and kills their processes.
#[derive(Debug)]
pub(super) struct PowerCut {
    count: usize,
    victims: Vec<usize>,
}

impl PowerCut {
    pub(super) fn new(count: usize) -> Self {
        Self {
            count,
            victims: Vec::new(),
        }
    }
}

impl Nemesis for PowerCut {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let mut victims = cluster.running_members();
        while victims.len() > self.count {
            victims.swap_remove(random.random_range(0..victims.len()));
        }
        // Freeze all victims first, so that none of them writes and syncs in reaction to another's
        // death.
        for node in &victims {
            cluster.freeze(*node)?;
        }
        let mut losses = Vec::new();
        for node in &victims {
            let keep = ["nothing", "prefix", "pages"][random.random_range(0..3)];
            let command = format!("cut keep={keep} seed={}", random.random_range(1..1_000));
            let response = cluster.disk(*node)?.send(&command)?;
            losses.push(format!(
                "{} ({keep}): {}",
                node_name(*node),
                response["lost"]
            ));
            cluster.kill(*node)?;
        }
        self.victims.clone_from(&victims);
        Ok(InjectedFault::new(victims, losses.join("; ")))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        for node in std::mem::take(&mut self.victims) {
            cluster.start(node)?;
        }
        Ok(())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(1)
    }
}
