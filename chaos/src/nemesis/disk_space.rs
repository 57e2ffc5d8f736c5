//! Nemeses that fill up the nodes' volumes.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use rand::{rngs::StdRng, seq::IndexedRandom as _};
use trellis_checker::history::NodeEvent;

use super::{InjectedFault, Nemesis};
use crate::cluster::{Cluster, EXIT_DISK_FAILED, node_name, wait_until};

/// An amount of free space that is below the threshold for low disk space, but enough for the node
/// to keep running.
pub(super) const LOW_FREE_BYTES: u64 = 48 << 20;

/// How long the cluster may take to notice that disks have become low or have recovered.
const REACTION_TIMEOUT: Duration = Duration::from_secs(20);

/// Waits until `puts_refused` in the leader's status equals `expected`.
fn wait_for_puts_refused(cluster: &mut Cluster, expected: bool) -> Result<()> {
    wait_until(
        REACTION_TIMEOUT,
        "the cluster notices the change in free space",
        || {
            let (leader, _) = cluster.current_leader().context("no node leads")?;
            let status = cluster.status(leader)?;
            if status["puts_refused"] != expected {
                bail!("puts_refused is {}", status["puts_refused"]);
            }
            Ok(())
        },
    )
}

/// The disks of a majority are low on space, so puts are refused. A single node would be excluded
/// instead.
#[derive(Debug, Default)]
pub(super) struct LowDiskSpace {
    nodes: Vec<usize>,
}

impl Nemesis for LowDiskSpace {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let members = cluster.members();
        let majority = members.sample(random, members.len() / 2 + 1);
        self.nodes = majority.copied().collect();
        for node in &self.nodes {
            cluster.volume(*node)?.fill(LOW_FREE_BYTES)?;
        }
        wait_for_puts_refused(cluster, true)?;
        let names: Vec<_> = self.nodes.iter().map(|node| node_name(*node)).collect();
        let observation = format!("{}: low on space, puts are refused", names.join(", "));
        Ok(InjectedFault::new(self.nodes.clone(), observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        for node in std::mem::take(&mut self.nodes) {
            cluster.volume(node)?.remove_ballast()?;
        }
        wait_for_puts_refused(cluster, false)
    }
}

/// Fills a node's volume completely and without warning. The node must exit by itself.
#[derive(Debug, Default)]
pub(super) struct FullDisk {
    node: Option<usize>,
}

impl Nemesis for FullDisk {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = cluster.leader_or_any(random)?;
        self.node = Some(node);
        cluster.allow_exit(node, EXIT_DISK_FAILED);
        let mut code = None;
        // Compaction can free some space, so keep filling the volume until the node exits.
        wait_until(Duration::from_secs(40), "the node exits", || {
            cluster.volume(node)?.fill(0)?;
            if cluster.node(node).is_alive() {
                bail!("{} is still running", node_name(node));
            }
            code = cluster.node(node).exit_code();
            Ok(())
        })?;
        cluster.record_event(node, NodeEvent::Killed);
        if code != Some(EXIT_DISK_FAILED) {
            bail!(
                "{} exited with {code:?}, not {EXIT_DISK_FAILED}; its log ends with:\n{}",
                node_name(node),
                cluster.node(node).log_tail(10)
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
        cluster.volume(node)?.remove_ballast()?;
        cluster.start(node)?;
        wait_for_puts_refused(cluster, false)
    }
}
