use std::collections::{BTreeMap, BTreeSet};

use trellis_rpc::ClusterId;
use trellis_types::NodeId;

use super::HelloResponse;

/// A node as configuration names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seed {
    /// Its stable name, such as `trellis-0`.
    pub name: String,
    /// Host and port of its peer port. A DNS name stays a name.
    pub address: String,
}

/// How a node without a log entry comes into a cluster, as its configuration says.
#[derive(Clone, Debug)]
pub(crate) struct BootstrapConfig {
    /// This node's id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Everybody who forms the cluster, this node included; empty if it is to be alone.
    pub initial_members: Vec<Seed>,
    /// Peer addresses of a cluster that exists. A node that has some never initialises.
    pub join: Vec<String>,
}

/// What the forming node has found out in one round of questions.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiscoveryRound {
    /// What it is bound to itself.
    pub bound_cluster: Option<ClusterId>,
    /// By address: an answer, or why there is none.
    pub responses: BTreeMap<String, Result<HelloResponse, String>>,
    /// A cluster that exists has asked for a member of this name at this address; what to do.
    pub expected_elsewhere: Option<String>,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BootstrapStep {
    /// Bind to this cluster (to a new one if `None`), have every other initial member bind
    /// itself to it, and only then initialise with all of them.
    Initialize(Option<ClusterId>),
    /// This node is bound, and the smallest name initialises: take part and wait for its entry.
    AwaitFirstEntry(ClusterId),
    /// The cluster exists and counts this node among its members.
    AlreadyMember(ClusterId),
    /// Ask the cluster behind these addresses to take this node in.
    Join {
        /// Which.
        cluster: ClusterId,
        /// Of those of its nodes that answered.
        via: Vec<String>,
    },
    /// Ask again; the text says who is waited for, why, and what would help.
    Wait(String),
}

impl BootstrapConfig {
    /// The smallest name among the initial members: the only one that may initialise.
    pub(crate) fn initializer(&self) -> Option<&str> {
        self.initial_members
            .iter()
            .map(|seed| seed.name.as_str())
            .min()
    }

    /// Those who form the cluster, by name: the electorate while there is no membership. Nobody
    /// for a node that is to join.
    pub(crate) fn initial_voters(&self) -> BTreeSet<String> {
        if self.initial_members.is_empty() && self.join.is_empty() {
            return BTreeSet::from([self.name.clone()]);
        }
        self.initial_members
            .iter()
            .map(|seed| seed.name.clone())
            .collect()
    }

    /// The addresses to ask: all other initial members, and those to join.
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

    /// Whether its configuration names no other node.
    pub(crate) fn is_alone(&self) -> bool {
        self.addresses().is_empty()
    }

    /// Decides from one round of answers. The node has no log entry.
    ///
    /// Source: design 12.3.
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
                "no node of an existing cluster responds at {}{}",
                self.join.join(", "),
                format_failures(round)
            ));
        }
        if let Some(expected_elsewhere) = round
            .expected_elsewhere
            .as_ref()
            .filter(|_| self.is_alone())
        {
            return BootstrapStep::Wait(expected_elsewhere.clone());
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

    /// A cluster exists already.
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
             that cluster, or start this node with `join`",
            self.name,
        ))
    }

    /// What the smallest name does while no cluster exists.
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

/// Why each of those that did not answer did not, as the tail of a sentence.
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

/// A smallest node's wish that this node bind itself to a cluster.
#[derive(Clone, Debug)]
pub(crate) struct BindRequest {
    /// To which.
    pub cluster: ClusterId,
    /// The name of who asks.
    pub from: String,
    /// The initial members as the asker's configuration names them.
    pub initial_members: Vec<Seed>,
}

/// Why a node does not bind itself.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BindClusterError {
    /// It is part of a cluster already.
    #[error("{name} is already a member of cluster {current} and cannot join cluster {requested}")]
    AlreadyMember {
        /// Who refuses.
        name: String,
        /// Where it belongs.
        current: ClusterId,
        /// What was asked.
        requested: ClusterId,
    },
    /// It is bound to another cluster id.
    #[error(
        "{name} is bound to cluster {current}, not to {requested}; if {current} was never formed, run `trellis member unbind` \
         on {name}"
    )]
    BoundElsewhere {
        /// Who refuses.
        name: String,
        /// Where it is bound.
        current: ClusterId,
        /// What was asked.
        requested: ClusterId,
    },
    /// Two configurations differ.
    #[error(
        "initial_members differ: {from} has {theirs}, {name} has {ours}; use the same list on all nodes"
    )]
    ConfigMismatch {
        /// Who refuses.
        name: String,
        /// Who asked.
        from: String,
        /// The asker's list.
        theirs: String,
        /// The refuser's list.
        ours: String,
    },
}

impl BootstrapConfig {
    /// Whether this node may bind itself as asked.
    ///
    /// # Errors
    ///
    /// Why not, and what to do about it.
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
