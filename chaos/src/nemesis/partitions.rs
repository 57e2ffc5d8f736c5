//! Nemeses that partition the network with iptables.

use std::{net::Ipv4Addr, time::Duration};

use anyhow::{Result, bail};
use rand::rngs::StdRng;
use trellis_testkit::network::{Filter, Hook};

use super::{InjectedFault, Nemesis};
use crate::cluster::{Cluster, host, node_name, wait_until};

/// How long it may take until a filter drops its first packet.
const DROP_TIMEOUT: Duration = Duration::from_secs(8);

/// The beanstalkd port.
const CLIENT_PORT: &str = "11300";

/// Drops packets between a node and its peers or clients, without resetting their connections. If
/// there is no leader at the moment, a random node takes the leader's part.
#[derive(Debug)]
pub(super) struct Partition {
    kind: PartitionKind,
    seconds: u64,
    filters: Vec<Filter>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartitionKind {
    /// The leader is cut off from its peers and its beanstalkd clients.
    IsolatedLeader,
    /// A follower is cut off from its peers and its beanstalkd clients.
    IsolatedFollower,
    /// The leader's packets arrive, but it receives none from its peers.
    DeafLeader,
    /// A follower receives packets, but its own do not reach its peers.
    MuteFollower,
    /// The leader and one follower cannot reach each other, while the third node reaches both.
    Bridge,
    /// The leader is cut off from its peers, but keeps its clients.
    LeaderWithoutPeers,
    /// The leader is cut off from its beanstalkd clients, but keeps its peers.
    Clients,
}

impl Partition {
    fn new(kind: PartitionKind) -> Self {
        Self {
            kind,
            seconds: 5,
            filters: Vec::new(),
        }
    }

    pub(super) fn isolated_leader() -> Self {
        Self::new(PartitionKind::IsolatedLeader)
    }

    pub(super) fn isolated_follower() -> Self {
        Self::new(PartitionKind::IsolatedFollower)
    }

    pub(super) fn deaf_leader() -> Self {
        Self::new(PartitionKind::DeafLeader)
    }

    pub(super) fn mute_follower() -> Self {
        Self::new(PartitionKind::MuteFollower)
    }

    pub(super) fn bridge() -> Self {
        Self::new(PartitionKind::Bridge)
    }

    pub(super) fn leader_without_peers() -> Self {
        Self::new(PartitionKind::LeaderWithoutPeers)
    }

    pub(super) fn from_clients(seconds: u64) -> Self {
        Self {
            seconds,
            ..Self::new(PartitionKind::Clients)
        }
    }

    /// Drops the packets that node `from` sends to node `to`.
    fn block_peer(&mut self, cluster: &Cluster, from: usize, to: usize) -> Result<()> {
        let rules: Vec<_> = cluster
            .peer_ips(from)
            .into_iter()
            .map(|ip| drop_rule(ip, &[]))
            .collect();
        self.install_filter(cluster, to, Hook::Input, &format!("p{from}"), &rules)
    }

    /// Drops the packets between the node's beanstalkd port and its clients, in both directions.
    fn block_clients(&mut self, cluster: &Cluster, node: usize) -> Result<()> {
        let port = ["-p", "tcp", "--dport", CLIENT_PORT];
        let rules: Vec<_> = cluster
            .client_ips()
            .into_iter()
            .map(|client| drop_rule(client, &port))
            .collect();
        self.install_filter(cluster, node, Hook::Input, "cin", &rules)?;
        let drop_replies = ["-p", "tcp", "--sport", CLIENT_PORT, "-j", "DROP"];
        let drop_replies = drop_replies.map(str::to_owned).into();
        self.install_filter(cluster, node, Hook::Output, "cout", &[drop_replies])
    }

    fn install_filter(
        &mut self,
        cluster: &Cluster,
        node: usize,
        hook: Hook,
        name: &str,
        rules: &[Vec<String>],
    ) -> Result<()> {
        // Include the kind in the name, because two partitions can be active on the same node.
        let name = format!("{name}-{:?}", self.kind);
        let filter = Filter::install(cluster.network()?, host(node), hook, &name, rules)?;
        self.filters.push(filter);
        Ok(())
    }
}

fn drop_rule(address: Ipv4Addr, matching: &[&str]) -> Vec<String> {
    let mut rule = vec!["-s".to_owned(), address.to_string()];
    rule.extend(matching.iter().map(|argument| (*argument).to_owned()));
    rule.extend(["-j".to_owned(), "DROP".to_owned()]);
    rule
}

impl Nemesis for Partition {
    fn inject(&mut self, cluster: &mut Cluster, random: &mut StdRng) -> Result<InjectedFault> {
        let node = match self.kind {
            PartitionKind::IsolatedFollower | PartitionKind::MuteFollower => {
                cluster.random_follower(random)?
            }
            _ => cluster.leader_or_any(random)?,
        };
        // List the node's own group first, so that a bridge picks a member of that group.
        let others = cluster
            .members()
            .iter()
            .copied()
            .chain(cluster.other_group_members());
        let others: Vec<_> = others.filter(|other| *other != node).collect();
        let mut nodes = vec![node];
        match self.kind {
            PartitionKind::IsolatedLeader
            | PartitionKind::IsolatedFollower
            | PartitionKind::LeaderWithoutPeers => {
                for other in &others {
                    self.block_peer(cluster, node, *other)?;
                    self.block_peer(cluster, *other, node)?;
                }
                if self.kind != PartitionKind::LeaderWithoutPeers {
                    self.block_clients(cluster, node)?;
                }
            }
            PartitionKind::DeafLeader => {
                for other in &others {
                    self.block_peer(cluster, *other, node)?;
                }
            }
            PartitionKind::MuteFollower => {
                for other in &others {
                    self.block_peer(cluster, node, *other)?;
                }
            }
            PartitionKind::Bridge => {
                let Some(other) = others.first() else {
                    bail!("there is no other node");
                };
                self.block_peer(cluster, node, *other)?;
                self.block_peer(cluster, *other, node)?;
                nodes.push(*other);
            }
            PartitionKind::Clients => self.block_clients(cluster, node)?,
        }
        let dropped = wait_until(DROP_TIMEOUT, "the filters drop packets", || {
            let mut dropped = 0;
            for filter in &self.filters {
                dropped += filter.matched_packets(cluster.network()?)?;
            }
            if dropped == 0 {
                bail!("no packet was dropped");
            }
            Ok(dropped)
        })?;
        let names: Vec<_> = nodes.iter().map(|node| node_name(*node)).collect();
        let observation = format!("{}: {dropped} packets dropped so far", names.join(" and "));
        Ok(InjectedFault::new(nodes, observation))
    }

    fn heal(&mut self, cluster: &mut Cluster, _: &mut StdRng) -> Result<()> {
        for filter in self.filters.drain(..) {
            filter.remove(cluster.network()?)?;
        }
        Ok(())
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }
}
