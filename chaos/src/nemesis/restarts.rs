//! Nemeses that restart nodes: graceful shutdown, drain, rolling restart, and changes of address.

use std::{thread, time::Duration};

use anyhow::{Context as _, Result, bail};
use rand::rngs::StdRng;
use rustix::process::Signal;
use trellis_checker::history::NodeEvent;
use trellis_testkit::network::{Filter, Hook, PEER_PORT};

use super::{InjectedFault, Nemesis, OneShotNemesis};
use crate::cluster::{Cluster, READY_TIMEOUT, host, node_name, wait_until};

/// How long a graceful shutdown may take: the node's own drain timeout, plus a margin.
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(50);

/// How long host names lead to the former addresses of their nodes. It outlasts the 5 s for which a
/// node that has moved waits at startup.
const STALE_NAMES_TIME: Duration = Duration::from_secs(10);

/// Stops the node with SIGTERM, verifies that it exits with code 0, and starts it again.
pub fn restart(cluster: &mut Cluster, node: usize) -> Result<()> {
    cluster.signal(node, Signal::TERM);
    cluster.node(node).wait_for_exit(SHUTDOWN_TIMEOUT)?;
    let code = cluster.node(node).exit_code();
    cluster.record_event(node, NodeEvent::Killed);
    if code != Some(0) {
        bail!("{} exited with {code:?} after SIGTERM", node_name(node));
    }
    cluster.start(node)
}

/// Restarts the leader gracefully. Another node must take over.
#[derive(Debug)]
pub(super) struct TerminateLeader;

impl OneShotNemesis for TerminateLeader {
    fn run(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let leader = cluster.wait_for_leader()?;
        restart(cluster, leader)?;
        let next = cluster.wait_for_new_leader(leader)?;
        let observation = format!(
            "{} exited cleanly; {} leads",
            node_name(leader),
            node_name(next)
        );
        Ok(InjectedFault::new([leader], observation))
    }
}

/// Drains the leader through its admin port, verifies that it is no longer ready or leading, and
/// restarts it.
#[derive(Debug)]
pub(super) struct DrainLeader;

impl OneShotNemesis for DrainLeader {
    fn run(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let leader = cluster.wait_for_leader()?;
        let response =
            cluster.admin_request(leader, "POST", "/v1/drain", "{}", SHUTDOWN_TIMEOUT)?;
        if response.status != 200 {
            bail!("drain: {} {}", response.status, response.body);
        }
        let next = cluster
            .wait_for_new_leader(leader)
            .context("after the drain")?;
        if cluster.is_ready(leader) {
            bail!("{} is ready although it was drained", node_name(leader));
        }
        restart(cluster, leader)?;
        let observation = format!("{} drained; {} leads", node_name(leader), node_name(next));
        Ok(InjectedFault::new([leader], observation))
    }
}

/// Restarts the members gracefully one at a time, and waits until all are ready after each.
#[derive(Debug)]
pub(super) struct RollingRestart;

impl OneShotNemesis for RollingRestart {
    fn run(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let members = cluster.members().to_vec();
        for node in &members {
            restart(cluster, *node)?;
            cluster.wait_until_ready(READY_TIMEOUT)?;
        }
        let observation = format!("{} nodes restarted gracefully", members.len());
        Ok(InjectedFault::new(members, observation))
    }
}

/// Kills a follower and restarts it with a new IP address under the same host name.
#[derive(Debug, Default)]
pub(super) struct AddressChange {
    node: Option<usize>,
}

impl Nemesis for AddressChange {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = cluster.random_follower(random)?;
        cluster.kill(node)?;
        let old_ips = cluster.peer_ips(node);
        cluster.move_peer_address(node)?;
        let new_ips = cluster.peer_ips(node);
        self.node = Some(node);
        let observation = format!("{}: {old_ips:?}, then {new_ips:?}", node_name(node));
        Ok(InjectedFault::new([node], observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        let Some(node) = self.node.take() else {
            return Ok(());
        };
        cluster.start(node)?;
        wait_until(
            READY_TIMEOUT,
            "the node is ready at its new address",
            || {
                if !cluster.is_ready(node) {
                    bail!("{} is not ready", node_name(node));
                }
                Ok(())
            },
        )?;
        // Peers must also be able to connect to the new address. Killing the leader makes the moved
        // node necessary for a majority.
        let leader = cluster.wait_for_leader()?;
        if leader != node {
            cluster.kill(leader)?;
            cluster.wait_for_new_leader(leader)?;
            thread::sleep(Duration::from_secs(1));
            cluster.start(leader)?;
        }
        Ok(())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(1)
    }
}

/// Restarts all members at each other's peer addresses, as can happen to pods. For a while, each
/// host name leads to another node.
#[derive(Debug)]
pub(super) struct AddressExchange;

impl OneShotNemesis for AddressExchange {
    fn run(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<InjectedFault> {
        let members = cluster.members().to_vec();
        for node in &members {
            cluster.kill(*node)?;
            // A host's first address must stay, because its clients use it.
            cluster.move_peer_address(*node)?;
        }
        cluster.rotate_peer_addresses()?;
        // A rule without a target only counts. Only an established connection carries data.
        let rule = format!("-p tcp --dport {PEER_PORT} --tcp-flags PSH PSH");
        let rules = [rule.split(' ').map(str::to_owned).collect()];
        let mut counters = Vec::new();
        for node in &members {
            counters.push(Filter::install(
                cluster.network()?,
                host(*node),
                Hook::Input,
                "stale",
                &rules,
            )?);
            cluster.start(*node)?;
        }
        wait_until(READY_TIMEOUT, "each node is mistaken for another", || {
            for counter in &counters {
                if counter.matched_packets(cluster.network()?)? == 0 {
                    bail!("a node has received nothing from its peers");
                }
            }
            Ok(())
        })?;
        thread::sleep(STALE_NAMES_TIME);
        for counter in counters {
            counter.remove(cluster.network()?)?;
        }
        cluster.publish_host_names()?;
        Ok(InjectedFault::new(
            members,
            "each node was mistaken for another",
        ))
    }
}
