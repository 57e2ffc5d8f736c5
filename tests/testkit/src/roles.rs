//! Finds the leader of a cluster from its nodes' statistics.

use std::{collections::BTreeMap, net::SocketAddr};

use crate::{process::Cluster, stats, wait_until};

/// The leader and the followers of a cluster.
#[derive(Clone, Debug)]
pub struct Roles {
    /// The leader's node number.
    pub leader: u16,
    /// The other nodes that were queried.
    pub followers: Vec<u16>,
}

impl Roles {
    /// Polls `stats` on every node until all of them respond and exactly one names itself as the
    /// leader. Panics after 30 s with the last responses.
    pub fn discover(cluster: &Cluster) -> Self {
        let nodes = (0..cluster.nodes()).map(|node| (node, cluster.address(node)));
        Self::discover_among(&nodes.collect::<Vec<_>>())
    }

    /// Like [`Self::discover`], but queries only `nodes`. Use it when other nodes are dead or
    /// partitioned, or when there is no [`Cluster`].
    pub fn discover_among(nodes: &[(u16, SocketAddr)]) -> Self {
        wait_until("one leader", || {
            let responses: Vec<_> = nodes
                .iter()
                .map(|(node, address)| (*node, stats(*address)))
                .collect();
            let is_leader = |stats: &BTreeMap<String, String>| {
                Some(stats.get("trellis-node")? == stats.get("trellis-leader")?)
            };
            let roles: Option<Vec<(u16, bool)>> = responses
                .iter()
                .map(|(node, stats)| Some((*node, is_leader(stats.as_ref().ok()?)?)))
                .collect();
            let Some(roles) = roles else {
                return Err(responses);
            };
            let (leaders, followers): (Vec<_>, Vec<_>) = roles.into_iter().partition(|role| role.1);
            match leaders[..] {
                [(leader, _)] => Ok(Self {
                    leader,
                    followers: followers.into_iter().map(|role| role.0).collect(),
                }),
                _ => Err(responses),
            }
        })
    }
}
