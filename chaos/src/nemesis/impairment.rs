//! Impairments: faults that slow down a running node or cut it off. Several can be active at once,
//! on different nodes.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow};
use rustix::process::{Signal, kill_process};
use trellis_testkit::network::{Filter, Hook, PEER_PORT, Shaper};

use crate::cluster::{Cluster, host};

/// Which of a node's peer packets are dropped, in both directions.
#[derive(Clone, Copy, Debug)]
pub(super) enum Packets {
    All,
    Quarter,
    /// Packets larger than 1,400 bytes. This imitates an MTU mismatch.
    Large,
}

/// A fault that lasts until [`Self::repair`] is called.
#[derive(Debug)]
pub(super) enum Impairment {
    Disk(usize),
    Filters(Vec<Filter>),
    Shaper(Shaper),
    /// The thread that keeps pausing the node's process. Dropping the sender ends the thread and
    /// leaves the process running.
    Pauses(mpsc::Sender<()>, JoinHandle<rustix::io::Result<()>>),
}

impl Impairment {
    pub(super) fn delay_syncs(cluster: &Cluster, node: usize, ms: u32) -> Result<Self> {
        cluster.disk(node)?.send(&format!("on sync delay {ms}"))?;
        Ok(Self::Disk(node))
    }

    /// Blocks each sync until the repair, for up to two minutes.
    pub(super) fn hang_syncs(cluster: &Cluster, node: usize) -> Result<Self> {
        cluster.disk(node)?.send("on sync hang 120")?;
        Ok(Self::Disk(node))
    }

    pub(super) fn limit_link(
        cluster: &Cluster,
        node: usize,
        bytes_per_second: u32,
    ) -> Result<Self> {
        Ok(Self::Shaper(Shaper::install(
            cluster.network()?,
            host(node),
            bytes_per_second,
        )?))
    }

    /// Drops packets between `node` and its peers. The filters are on the receiving side, because a
    /// filter on the sending side would report the drop to TCP, which would retry at once.
    pub(super) fn drop_packets(cluster: &Cluster, node: usize, packets: Packets) -> Result<Self> {
        let matching = match packets {
            Packets::All => "",
            Packets::Quarter => "-m statistic --mode random --probability 0.25",
            Packets::Large => "-m length --length 1401:",
        };
        let network = cluster.network()?;
        let sources: Vec<_> = cluster
            .peer_ips(node)
            .iter()
            .map(ToString::to_string)
            .collect();
        let mut filters = Vec::new();
        for receiver in [cluster.all_members(), cluster.non_members()].concat() {
            network.send_single_packets(host(receiver))?;
            let source = if receiver == node {
                "0.0.0.0/0"
            } else {
                &sources.join(",")
            };
            let rule =
                format!("-s {source} -p tcp -m multiport --ports {PEER_PORT} {matching} -j DROP");
            let rules = [rule.split_whitespace().map(str::to_owned).collect()];
            let name = format!("lasting-{node}");
            filters.push(Filter::install(
                network,
                host(receiver),
                Hook::Input,
                &name,
                &rules,
            )?);
        }
        Ok(Self::Filters(filters))
    }

    /// Stops the node's process for `pause_ms` of each second.
    pub(super) fn keep_pausing(cluster: &mut Cluster, node: usize, pause_ms: u64) -> Result<Self> {
        // Freeze the node once first, because `freeze` verifies that SIGSTOP stops the process.
        cluster.freeze(node)?;
        cluster.thaw(node)?;
        let pid = cluster
            .node(node)
            .pid()
            .context("the node is not running")?;
        let (stop, stopped) = mpsc::channel();
        let pauses = thread::spawn(move || {
            loop {
                kill_process(pid, Signal::STOP)?;
                let wait = stopped.recv_timeout(Duration::from_millis(pause_ms));
                kill_process(pid, Signal::CONT)?;
                if wait != Err(RecvTimeoutError::Timeout) {
                    return Ok(());
                }
                thread::sleep(Duration::from_millis(1_000 - pause_ms));
            }
        });
        Ok(Self::Pauses(stop, pauses))
    }

    /// Returns how often the fault is known to have taken effect, and a label for that number.
    pub(super) fn effects(&self, cluster: &Cluster) -> Result<(u64, &'static str)> {
        Ok(match self {
            Self::Disk(node) => (cluster.disk(*node)?.rule_hits()?, "syncs delayed"),
            Self::Filters(filters) => {
                let mut dropped = 0;
                for filter in filters {
                    dropped += filter.matched_packets(cluster.network()?)?;
                }
                (dropped, "packets dropped")
            }
            Self::Shaper(shaper) => (
                shaper.delayed_packets(cluster.network()?)?,
                "packets delayed",
            ),
            Self::Pauses(..) => (1, "pause verified"),
        })
    }

    pub(super) fn repair(self, cluster: &Cluster) -> Result<()> {
        match self {
            Self::Disk(node) => drop(cluster.disk(node)?.send("off all")?),
            Self::Filters(filters) => {
                for filter in filters {
                    filter.remove(cluster.network()?)?;
                }
            }
            Self::Shaper(shaper) => shaper.remove(cluster.network()?)?,
            Self::Pauses(stop, pauses) => {
                drop(stop);
                pauses
                    .join()
                    .map_err(|_| anyhow!("the pausing thread panicked"))??;
            }
        }
        Ok(())
    }
}
