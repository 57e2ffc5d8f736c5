//! Decides how a node without a log entry enters a cluster. This module does no I/O.
//!
//! An empty disk can mean a new cluster, a new node, or a member that has lost its data.
//! Initializing in the last two cases would create a second cluster. The node therefore sends a
//! hello to its configured peers first, and [`BootstrapConfig::next_step`] decides from the
//! responses:
//!
//! - If a peer has a log, the cluster exists. The node joins it if the cluster has a member with
//!   its name, which it will replace, or awaits it after a restore, or if the node has `join`
//!   addresses. Otherwise it waits for an invitation.
//! - If no peer has a log, the initial member with the smallest name, the *initializer*, creates
//!   the cluster once all the others respond. They wait for it.
//! - A node that is configured with no peers creates a single-node cluster.
//! - No cluster is created while an existing one is looking for a member with the name and address
//!   of a founder (`startup::missing`).
//!
//! Invariants:
//! - Every initial member is *bound*, that is, has synced the cluster ID to its disk, before the
//!   first log entry is written.
//! - A bound node accepts no other cluster ID until an operator unbinds it
//!   ([`BootstrapConfig::check_bind`]).
//! - A node with `join` addresses never initializes a cluster.
//!
//! See design 12.3.

use std::collections::{BTreeMap, BTreeSet};

use trellis_rpc::ClusterId;
use trellis_types::NodeId;

use crate::startup::hello::HelloResponse;

/// An entry of the `initial_members` setting.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seed {
    /// The node's stable name, such as `trellis-0`.
    pub name: String,
    /// The host and port of the node's peer listener. A DNS name is kept unresolved.
    pub address: String,
}

/// This node's identity, and the settings that determine how it enters a cluster.
#[derive(Clone, Debug)]
pub(crate) struct BootstrapConfig {
    pub id: NodeId,
    pub name: String,
    /// The nodes that bootstrap the cluster, including this one. Empty for a node that starts alone
    /// or only joins.
    pub initial_members: Vec<Seed>,
    /// Peer addresses of an existing cluster. A node that has any never initializes a cluster.
    pub join: Vec<String>,
}

/// The inputs of one bootstrap decision: the results of a round of hellos, and this node's own
/// state.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiscoveryRound {
    /// The cluster that this node is bound to.
    pub bound_cluster: Option<ClusterId>,
    /// The response from each address, or the reason why there is none.
    pub responses: BTreeMap<String, Result<HelloResponse, String>>,
    /// Why this node must not be a founder of a new cluster now. It may still join one.
    pub founding_obstacle: Option<String>,
}

/// The next step of a node without a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BootstrapStep {
    /// Bind to this cluster, or to a new ID if `None`. Then bind all other initial members, and
    /// only then initialize the cluster.
    Initialize(Option<ClusterId>),
    /// This node is bound, and another node is the initializer. Proceed to the handshake and wait
    /// for the first log entry.
    AwaitFirstEntry(ClusterId),
    /// The cluster exists and already lists this node's ID.
    AlreadyMember(ClusterId),
    /// Ask the existing cluster to add this node.
    Join {
        cluster: ClusterId,
        /// The addresses of the cluster's nodes that responded.
        via: Vec<String>,
    },
    /// Repeat the round. The message says what the node is waiting for, and what would help.
    Wait(String),
}

impl BootstrapConfig {
    /// The smallest name among the initial members. Only that node may initialize the cluster.
    pub(crate) fn initializer(&self) -> Option<&str> {
        self.initial_members
            .iter()
            .map(|seed| seed.name.as_str())
            .min()
    }

    /// The names that count toward the handshake's majority while no membership exists. Empty for a
    /// node that has only `join` addresses.
    pub(crate) fn initial_voters(&self) -> BTreeSet<String> {
        if self.initial_members.is_empty() && self.join.is_empty() {
            return BTreeSet::from([self.name.clone()]);
        }
        self.initial_members
            .iter()
            .map(|seed| seed.name.clone())
            .collect()
    }

    /// The addresses to send hellos to: those of the other initial members, and those in `join`.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let others = self
            .initial_members
            .iter()
            .filter(|seed| seed.name != self.name);
        others
            .map(|seed| seed.address.clone())
            .chain(self.join.iter().cloned())
            .collect()
    }

    /// Whether the configuration names no other node.
    pub(crate) fn is_alone(&self) -> bool {
        self.addresses().is_empty()
    }

    /// Decides what this node, which has no log entry, does after a round of hellos. See
    /// design 12.3.
    pub(crate) fn next_step(&self, round: &DiscoveryRound) -> BootstrapStep {
        let existing: Vec<(&String, &HelloResponse)> = round
            .responses
            .iter()
            .filter_map(|(address, result)| Some((address, result.as_ref().ok()?)))
            .filter(|(_, response)| response.has_log)
            .collect();
        if let Some((_, peer)) = existing.first()
            && let Some(cluster) = peer.cluster
        {
            return self.step_for_existing_cluster(cluster, &existing, round);
        }
        if !self.join.is_empty() {
            return BootstrapStep::Wait(format!(
                "no node of an existing cluster responds at {}{}; start that cluster, or set `join` to a running \
                 member and restart this node",
                self.join.join(", "),
                format_failures(round)
            ));
        }
        if let Some(obstacle) = &round.founding_obstacle {
            return BootstrapStep::Wait(obstacle.clone());
        }
        if self.initial_members.is_empty() {
            return BootstrapStep::Initialize(round.bound_cluster);
        }
        if self.initializer() != Some(self.name.as_str()) {
            return match round.bound_cluster {
                Some(cluster) => BootstrapStep::AwaitFirstEntry(cluster),
                None => BootstrapStep::Wait(self.unbound_wait_reason(round)),
            };
        }
        self.initializer_step(round)
    }

    /// Decides the step when at least one peer has a log. `existing` holds the addresses and
    /// responses of those peers.
    fn step_for_existing_cluster(
        &self,
        cluster: ClusterId,
        existing: &[(&String, &HelloResponse)],
        round: &DiscoveryRound,
    ) -> BootstrapStep {
        if let Some((_, other)) = existing
            .iter()
            .find(|(_, peer)| peer.cluster != Some(cluster))
        {
            return BootstrapStep::Wait(format!(
                "the configured nodes belong to different clusters: {} to {}, {} to {}; correct \
                 initial_members or join",
                existing[0].1.name,
                cluster,
                other.name,
                other
                    .cluster
                    .map_or_else(|| "none".to_owned(), |id| id.to_string()),
            ));
        }
        if let Some(bound) = round.bound_cluster
            && bound != cluster
        {
            return BootstrapStep::Wait(format!(
                "this node is bound to cluster {bound}, but {} serves cluster {cluster}; if {bound} was never \
                 formed, run `trellis member unbind` on this node",
                existing[0].1.name,
            ));
        }
        let newest = existing
            .iter()
            .map(|(_, response)| &response.membership)
            .max_by_key(|membership| membership.position);
        let members = newest.map(|newest| &newest.members);
        if members.is_some_and(|members| members.contains_key(&self.id)) {
            return BootstrapStep::AlreadyMember(cluster);
        }
        let replaces =
            members.is_some_and(|members| members.values().any(|member| member.name == self.name));
        let mut awaited = existing
            .iter()
            .flat_map(|(_, response)| &response.awaited_members);
        let is_awaited = awaited.any(|name| *name == self.name);
        if replaces || is_awaited || !self.join.is_empty() {
            let via = existing
                .iter()
                .map(|(address, _)| (*address).clone())
                .collect();
            return BootstrapStep::Join { cluster, via };
        }
        BootstrapStep::Wait(format!(
            "cluster {cluster} exists and has no member named {:?}; to add this node, run `trellis member add` on \
             that cluster",
            self.name,
        ))
    }

    /// Decides the initializer's step while no cluster exists. Every other initial member must
    /// respond, have the expected name, be free to found a cluster, and not be bound to another.
    fn initializer_step(&self, round: &DiscoveryRound) -> BootstrapStep {
        let others = self
            .initial_members
            .iter()
            .filter(|seed| seed.name != self.name);
        for seed in others {
            match round.responses.get(&seed.address) {
                Some(Ok(response)) => {
                    if response.name != seed.name {
                        return BootstrapStep::Wait(format!(
                            "the node at {} is named {:?}, but initial_members lists it as {:?}",
                            seed.address, response.name, seed.name,
                        ));
                    }
                    if let Some(obstacle) = &response.founding_obstacle {
                        return BootstrapStep::Wait(obstacle.clone());
                    }
                    if let Some(other) = response.cluster
                        && round.bound_cluster != Some(other)
                    {
                        return BootstrapStep::Wait(format!(
                            "{} is bound to cluster {other}, which is not running; if that cluster was never \
                             formed, run `trellis member unbind` on {}",
                            seed.name, seed.name,
                        ));
                    }
                }
                _ => {
                    return BootstrapStep::Wait(format!(
                        "all initial members must respond before the cluster can be formed{}",
                        format_failures(round)
                    ));
                }
            }
        }
        BootstrapStep::Initialize(round.bound_cluster)
    }

    fn unbound_wait_reason(&self, round: &DiscoveryRound) -> String {
        let bound_peer = round
            .responses
            .values()
            .filter_map(|result| result.as_ref().ok())
            .find_map(|response| {
                response
                    .cluster
                    .map(|cluster| (response.name.clone(), cluster))
            });
        let initializer_name = self.initializer().unwrap_or_default();
        match bound_peer {
            Some((name, cluster)) if name != initializer_name => format!(
                "waiting for {initializer_name} to form the cluster; {name} is bound to cluster {cluster}, which is not running{}",
                format_failures(round)
            ),
            _ => format!(
                "waiting for {initializer_name} to form the cluster{}",
                format_failures(round)
            ),
        }
    }
}

/// Formats the round's failures as a parenthesized suffix for a message. Returns an empty string if
/// there are none.
fn format_failures(round: &DiscoveryRound) -> String {
    let failures: Vec<String> = round
        .responses
        .iter()
        .filter_map(|(address, result)| Some(format!("{address}: {}", result.as_ref().err()?)))
        .collect();
    if failures.is_empty() {
        String::new()
    } else {
        format!(" ({})", failures.join("; "))
    }
}

/// The initializer's request that this node bind itself to a cluster.
#[derive(Clone, Debug)]
pub(crate) struct BindRequest {
    pub cluster: ClusterId,
    /// The sender's name.
    pub from: String,
    /// The initial members in the sender's configuration.
    pub initial_members: Vec<Seed>,
}

/// Why a node refuses a [`BindRequest`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BindClusterError {
    /// The node already has a log entry.
    #[error("{name} is already a member of cluster {current} and cannot join cluster {requested}")]
    AlreadyMember {
        /// The name of the refusing node.
        name: String,
        current: ClusterId,
        requested: ClusterId,
    },
    /// The node is bound to a different cluster ID.
    #[error(
        "{name} is bound to cluster {current}, not to {requested}; if {current} was never formed, run `trellis member unbind` \
         on {name}"
    )]
    BoundElsewhere {
        /// The name of the refusing node.
        name: String,
        current: ClusterId,
        requested: ClusterId,
    },
    /// The two nodes have different `initial_members`, or the sender is not the initializer.
    #[error(
        "initial_members differ: {from} has {theirs}, {name} has {ours}; use the same list on all nodes"
    )]
    ConfigMismatch {
        /// The name of the refusing node.
        name: String,
        /// The sender's name.
        from: String,
        /// The sender's list.
        theirs: String,
        /// The refusing node's list.
        ours: String,
    },
}

impl BootstrapConfig {
    /// Checks whether this node may bind itself as requested. A repeated request for the same
    /// cluster succeeds until the node has a log entry.
    pub(crate) fn check_bind(
        &self,
        has_log: bool,
        bound: Option<ClusterId>,
        request: &BindRequest,
    ) -> Result<(), BindClusterError> {
        let name = self.name.clone();
        match bound {
            Some(current) if has_log => {
                return Err(BindClusterError::AlreadyMember {
                    name,
                    current,
                    requested: request.cluster,
                });
            }
            Some(current) if current != request.cluster => {
                return Err(BindClusterError::BoundElsewhere {
                    name,
                    current,
                    requested: request.cluster,
                });
            }
            _ => {}
        }
        let list = |seeds: &[Seed]| {
            let mut list: Vec<String> = seeds
                .iter()
                .map(|seed| format!("{}={}", seed.name, seed.address))
                .collect();
            list.sort();
            format!("[{}]", list.join(", "))
        };
        let (theirs, ours) = (list(&request.initial_members), list(&self.initial_members));
        if theirs != ours || self.initializer() != Some(request.from.as_str()) {
            return Err(BindClusterError::ConfigMismatch {
                name,
                from: request.from.clone(),
                theirs,
                ours,
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
