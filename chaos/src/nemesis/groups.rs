//! Nemeses that need a cluster of several groups.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use rand::{RngExt, rngs::StdRng};
use trellis_testkit::network::{Filter, Hook};

use super::{InjectedFault, Nemesis, OneShotNemesis};
use crate::cluster::{Cluster, MOVING_TUBE, host, node_name, wait_until};

/// How long it may take until the filters have dropped enough packets.
const DROP_TIMEOUT: Duration = Duration::from_secs(8);

/// How long [`KillBusiestNode`] counts the packets from other groups.
const SAMPLE_TIME: Duration = Duration::from_secs(1);

/// How many times [`MoveTube`] moves the tube.
const MOVE_COUNT: usize = 6;

/// How long one move is retried. A move succeeds only at a moment when the tube is empty.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Installs a filter on each of `nodes` that applies the iptables `target` to all packets from
/// `sources`.
fn install_filters(
    cluster: &Cluster,
    nodes: &[usize],
    sources: &[usize],
    label: &str,
    target: &str,
) -> Result<Vec<Filter>> {
    let ips = sources.iter().flat_map(|other| cluster.peer_ips(*other));
    let rules = ips.map(|ip| {
        let ip = ip.to_string();
        ["-s", &ip, "-j", target].map(str::to_owned).into()
    });
    let rules: Vec<Vec<String>> = rules.collect();
    let network = cluster.network()?;
    let install = |node: &usize| Filter::install(network, host(*node), Hook::Input, label, &rules);
    Ok(nodes.iter().map(install).collect::<Result<_, _>>()?)
}

/// Drops all packets between the groups. Clients can still reach both.
#[derive(Debug, Default)]
pub(super) struct GroupPartition {
    filters: Vec<Filter>,
}

impl Nemesis for GroupPartition {
    fn inject(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let (own, others) = (cluster.members().to_vec(), cluster.other_group_members());
        self.filters = install_filters(cluster, &own, &others, "groups", "DROP")?;
        self.filters
            .extend(install_filters(cluster, &others, &own, "groups", "DROP")?);
        let dropped = wait_until(DROP_TIMEOUT, "the filters drop packets", || {
            let mut dropped = 0;
            for filter in &self.filters {
                dropped += filter.matched_packets(cluster.network()?)?;
            }
            if dropped < 10 {
                bail!("only {dropped} packets were dropped");
            }
            Ok(dropped)
        })?;
        // No node counts as affected, because each group keeps its majority.
        Ok(InjectedFault::new(
            [],
            format!("{dropped} packets dropped so far"),
        ))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        for filter in self.filters.drain(..) {
            filter.remove(cluster.network()?)?;
        }
        Ok(())
    }

    fn duration(&self) -> Duration {
        // This exceeds the time after which a request that waits for the other group gets an error.
        Duration::from_secs(9)
    }
}

/// Kills the leader and a follower of one group. The checker verifies that this delays only
/// operations that involve that group (G9).
#[derive(Debug, Default)]
pub(super) struct KillMajority {
    victims: Vec<usize>,
}

impl Nemesis for KillMajority {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let victims = [cluster.wait_for_leader()?, cluster.random_follower(random)?];
        for victim in victims {
            cluster.kill(victim)?;
            self.victims.push(victim);
        }
        let names = victims.map(node_name).join(" and ");
        Ok(InjectedFault::new(victims, format!("{names} were killed")))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        for victim in self.victims.drain(..) {
            cluster.start(victim)?;
        }
        Ok(())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(8)
    }
}

/// Kills the member of the current group that receives the most packets from other groups, because
/// it holds sessions of their clients.
#[derive(Debug, Default)]
pub(super) struct KillBusiestNode {
    victim: Option<usize>,
}

impl Nemesis for KillBusiestNode {
    fn inject(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let (running, others) = (cluster.running_members(), cluster.other_group_members());
        let counters = install_filters(cluster, &running, &others, "hosts", "RETURN")?;
        thread::sleep(SAMPLE_TIME);
        let mut packet_counts = Vec::new();
        for (node, counter) in running.into_iter().zip(counters) {
            packet_counts.push((counter.matched_packets(cluster.network()?)?, node));
            counter.remove(cluster.network()?)?;
        }
        let (packets, victim) = packet_counts
            .into_iter()
            .max()
            .context("no node is running")?;
        if packets < 10 {
            bail!("only {packets} packets came from the other group: it has no clients here");
        }
        cluster.kill(victim)?;
        self.victim = Some(victim);
        let observation = format!(
            "{} was killed after receiving {packets} packets per second from the other group",
            node_name(victim)
        );
        Ok(InjectedFault::new([victim], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        self.victim
            .take()
            .map_or(Ok(()), |node| cluster.start(node))
    }
}

/// Moves a tube back and forth between the groups. A move is refused while the tube has jobs, so
/// each one is retried.
#[derive(Debug)]
pub(super) struct MoveTube;

impl OneShotNemesis for MoveTube {
    fn run(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let running = cluster.running_members();
        let mut refusals = 0;
        for number in 0..MOVE_COUNT {
            let deadline = Instant::now() + MOVE_TIMEOUT;
            loop {
                let via_node = running[random.random_range(0..running.len())];
                // The tube starts in group 0, so the first move is to group 1.
                let reason = match cluster.assign_tube(via_node, MOVING_TUBE, (number + 1) % 2) {
                    Ok(None) => break,
                    Ok(Some(reason)) => reason,
                    Err(error) => format!("{error:#}"),
                };
                refusals += 1;
                if Instant::now() > deadline {
                    bail!("cannot place {MOVING_TUBE}: {reason}");
                }
                thread::sleep(Duration::from_millis(random.random_range(10..200)));
            }
            thread::sleep(Duration::from_millis(random.random_range(100..1_000)));
        }
        let observation =
            format!("{MOVING_TUBE} moved {MOVE_COUNT} times, and was refused {refusals} times");
        Ok(InjectedFault::new([], observation))
    }
}
