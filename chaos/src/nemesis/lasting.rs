//! Nemeses that leave a node running, but slow for as long as the fault lasts.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use rand::rngs::StdRng;
use rustix::process::{Signal, kill_process};
use trellis_testkit::{
    network::{Filter, Hook, PEER_PORT, Shaper},
    recording::{PACED_BODY_BYTES, PACED_PUTS_PER_SECOND},
};

use super::{InjectedFault, Nemesis};
use crate::cluster::{Cluster, host, node_name, wait_until};

/// The number of paced writers that run during a lasting fault.
pub(crate) const PACED_WRITERS: u32 = 30;

/// How long a fault may take to show its effect.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The cause of a node's slowness. Link faults affect only peer connections, in both directions.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cause {
    /// Each sync takes 300 ms.
    Disk,
    /// The link carries half of what the paced writers offer.
    NarrowLink,
    /// The link drops a quarter of the packets.
    LossyLink,
    /// The link drops the packets above 1,400 bytes, as after a mismatch of MTUs.
    LargePackets,
    /// The process runs for only 0.1 s of each second.
    Pauses,
    /// Each sync of every node takes 400 ms, and the node is killed.
    AllDisks,
}

/// Slows down the leader or a follower.
#[derive(Debug)]
pub(super) struct Slowness {
    cause: Cause,
    targets_leader: bool,
    repairs: Vec<Repair>,
}

#[derive(Debug)]
enum Repair {
    Disk(usize),
    Filter(Filter),
    Shaper(Shaper),
    /// Dropping the sender ends the thread, which leaves the process running.
    Pauses(mpsc::Sender<()>, JoinHandle<rustix::io::Result<()>>),
    Start(usize),
}

impl Slowness {
    pub(super) fn leader(cause: Cause) -> Box<dyn Nemesis> {
        Self::boxed(cause, true)
    }

    pub(super) fn follower(cause: Cause) -> Box<dyn Nemesis> {
        Self::boxed(cause, false)
    }

    fn boxed(cause: Cause, targets_leader: bool) -> Box<dyn Nemesis> {
        Box::new(Self {
            cause,
            targets_leader,
            repairs: Vec::new(),
        })
    }

    fn delay_syncs(&mut self, cluster: &Cluster, node: usize, ms: u32) -> Result<String> {
        let disk = cluster.disk(node)?;
        disk.send(&format!("on sync delay {ms}"))?;
        self.repairs.push(Repair::Disk(node));
        wait_for_count("syncs delayed", || Ok(disk.rule_hits()?))
    }

    fn narrow_link(&mut self, cluster: &Cluster, node: usize) -> Result<String> {
        let network = cluster.network()?;
        let offered = PACED_WRITERS * PACED_PUTS_PER_SECOND * PACED_BODY_BYTES;
        let shaper = Shaper::install(network, host(node), offered / 2)?;
        let observation =
            wait_for_count("packets delayed", || Ok(shaper.delayed_packets(network)?));
        self.repairs.push(Repair::Shaper(shaper));
        observation
    }

    /// Drops the node's peer packets that the iptables arguments in `matching` select. The receiver
    /// drops them, because a sender's TCP would be told and try again at once.
    fn drop_packets(&mut self, cluster: &Cluster, node: usize, matching: &str) -> Result<String> {
        let network = cluster.network()?;
        let sources: Vec<_> = cluster
            .peer_ips(node)
            .iter()
            .map(ToString::to_string)
            .collect();
        let mut filters = Vec::new();
        for receiver in cluster.all_members() {
            network.send_single_packets(host(receiver))?;
            let source = if receiver == node {
                "0.0.0.0/0"
            } else {
                &sources.join(",")
            };
            let rule =
                format!("-s {source} -p tcp -m multiport --ports {PEER_PORT} {matching} -j DROP");
            let rules = [rule.split(' ').map(str::to_owned).collect()];
            filters.push(Filter::install(
                network,
                host(receiver),
                Hook::Input,
                "lasting",
                &rules,
            )?);
        }
        let observation = wait_for_count("packets dropped", || {
            filters
                .iter()
                .map(|filter| Ok(filter.matched_packets(network)?))
                .sum()
        });
        self.repairs.extend(filters.into_iter().map(Repair::Filter));
        observation
    }

    fn keep_pausing(&mut self, cluster: &mut Cluster, node: usize) -> Result<String> {
        // This verifies that the signal stops the process.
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
                let wait = stopped.recv_timeout(Duration::from_millis(900));
                kill_process(pid, Signal::CONT)?;
                if wait != Err(RecvTimeoutError::Timeout) {
                    return Ok(());
                }
                thread::sleep(Duration::from_millis(100));
            }
        });
        self.repairs.push(Repair::Pauses(stop, pauses));
        Ok("stopped for 0.9 s of each second".to_owned())
    }

    fn slow_all_disks_and_kill(
        &mut self,
        cluster: &mut Cluster,
        node: usize,
    ) -> Result<InjectedFault> {
        let members = cluster.members().to_vec();
        for member in &members {
            self.delay_syncs(cluster, *member, 400)?;
        }
        thread::sleep(Duration::from_secs(2));
        if cluster.wait_for_leader()? != node {
            bail!("the slow disks alone have deposed {}", node_name(node));
        }
        cluster.kill(node)?;
        self.repairs.push(Repair::Start(node));
        let observation = format!("all syncs are delayed, and {} was killed", node_name(node));
        Ok(InjectedFault::new(members, observation))
    }
}

/// Waits until `count` is above zero, and describes it.
fn wait_for_count(label: &str, count: impl Fn() -> Result<u64>) -> Result<String> {
    wait_until(EFFECT_TIMEOUT, "the fault takes effect", || {
        let count = count()?;
        ensure!(count > 0, "0 {label}");
        Ok(format!("{count} {label} so far"))
    })
}

impl Nemesis for Slowness {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = if self.targets_leader {
            cluster.wait_for_leader()?
        } else {
            cluster.random_follower(random)?
        };
        let effect = match self.cause {
            Cause::Disk => self.delay_syncs(cluster, node, 300),
            Cause::NarrowLink => self.narrow_link(cluster, node),
            Cause::LossyLink => self.drop_packets(
                cluster,
                node,
                "-m statistic --mode random --probability 0.25",
            ),
            Cause::LargePackets => self.drop_packets(cluster, node, "-m length --length 1401:"),
            Cause::Pauses => self.keep_pausing(cluster, node),
            Cause::AllDisks => return self.slow_all_disks_and_kill(cluster, node),
        }?;
        Ok(InjectedFault::new(
            [node],
            format!("{}: {effect}", node_name(node)),
        ))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        for repair in self.repairs.drain(..) {
            match repair {
                Repair::Disk(node) => drop(cluster.disk(node)?.send("off all")?),
                Repair::Filter(filter) => filter.remove(cluster.network()?)?,
                Repair::Shaper(shaper) => shaper.remove(cluster.network()?)?,
                Repair::Pauses(stop, pauses) => {
                    drop(stop);
                    pauses
                        .join()
                        .map_err(|_| anyhow!("the pausing thread panicked"))??;
                }
                Repair::Start(node) => cluster.start(node)?,
            }
        }
        Ok(())
    }
}
