//! Decides which addresses are expected, and which nodes are admitted. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use trellis_rpc::{ClusterId, Fingerprint, KnownPeer};
use trellis_types::NodeId;

/// What this node's own configuration and log say about other nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalView {
    pub node: NodeId,
    pub cluster: Option<ClusterId>,
    /// The addresses from the configuration and from an invitation that admit any node.
    pub configured: Vec<String>,
    /// The addresses at which this node looks for members while it has no leader.
    pub fallback: Vec<String>,
    /// The current address of each member, including this node. Empty if it has no log.
    pub members: BTreeMap<NodeId, String>,
    /// The addresses of each other shard. `None` while a snapshot is being installed.
    pub shards: Option<BTreeMap<ClusterId, Vec<String>>>,
    pub retired: BTreeSet<NodeId>,
}

impl LocalView {
    /// Returns the addresses of the other shards, apart from those of `except`.
    pub(super) fn shard_addresses(&self, except: Option<ClusterId>) -> BTreeSet<&String> {
        let shards = self.shards.iter().flatten();
        shards
            .filter(|(cluster, _)| Some(**cluster) != except)
            .flat_map(|(_, addresses)| addresses)
            .collect()
    }
}

/// What the node at an address has replied to a hello.
#[derive(Clone, Debug)]
pub(super) struct Reply {
    pub node: NodeId,
    pub cluster: Option<ClusterId>,
    pub fingerprint: Fingerprint,
    /// The address of each member of its cluster.
    pub members: BTreeMap<NodeId, String>,
    /// The members that it admits, and the nodes that an operator has named to it. Each has a
    /// fingerprint.
    pub known: Vec<KnownPeer>,
}

/// The admitted nodes, and the replies from which they are derived.
#[derive(Debug, Default)]
pub(super) struct PeerTable {
    pub peers: BTreeMap<NodeId, KnownPeer>,
    /// The latest reply from each expected address. It stays while the address does not respond.
    replies: BTreeMap<String, Reply>,
}

impl PeerTable {
    /// Returns the addresses to dial.
    ///
    /// They include the members that a reply lists, because this node's log may lack a new leader.
    /// Only replies from directly listed addresses count. Otherwise the nodes of a removed shard
    /// would keep each other expected.
    pub(super) fn expected(&self, view: &LocalView) -> BTreeSet<String> {
        let mut listed: BTreeSet<String> = view.configured.iter().cloned().collect();
        listed.extend(view.fallback.iter().chain(view.members.values()).cloned());
        listed.extend(view.shard_addresses(None).into_iter().cloned());
        listed.extend(self.named(view).into_values());
        let mut expected = listed.clone();
        for (address, reply) in self.related_replies(view) {
            if listed.contains(address) {
                let members = reply.members.iter();
                let current = members.filter(|(node, _)| !view.retired.contains(*node));
                expected.extend(current.map(|(_, address)| address.clone()));
            }
        }
        expected
    }

    /// Returns the addresses of the members and shards' nodes for which no fingerprint is known.
    pub(super) fn unresolved(&self, view: &LocalView) -> BTreeSet<String> {
        let mut unresolved = view.shard_addresses(None);
        for peer in self.peers.values() {
            unresolved.remove(&peer.address);
        }
        for (node, address) in &view.members {
            let fingerprint = self.peers.get(node).and_then(|peer| peer.fingerprint);
            if *node != view.node && fingerprint.is_none() {
                unresolved.insert(address);
            }
        }
        unresolved.into_iter().cloned().collect()
    }

    /// Records the reply from an expected address.
    pub(super) fn record(&mut self, address: &str, reply: &Reply, view: &LocalView) {
        // Otherwise an empty node at a former member's address could join after any election.
        let mut open = view.configured.iter().chain(view.members.values());
        if reply.members.is_empty()
            && view.fallback.iter().any(|other| other == address)
            && !open.any(|other| other == address)
        {
            return;
        }
        self.replies.insert(address.to_owned(), reply.clone());
        if self.related_replies(view).contains_key(address) {
            self.admit(address, reply, view);
        }
    }

    /// Admits the node that an operator has named and its fellow members, whatever their cluster.
    pub(super) fn name(&mut self, address: &str, reply: &Reply, view: &LocalView) {
        // The operator may have used another name for the same address.
        let address = reply
            .members
            .get(&reply.node)
            .map_or(address, String::as_str);
        self.replies.insert(address.to_owned(), reply.clone());
        self.admit(address, reply, view);
        for node in reply.members.keys().chain([&reply.node]) {
            if let Some(peer) = self.peers.get_mut(node) {
                peer.is_named = true;
            }
        }
    }

    /// Ends the provisional admissions: of the named nodes that have not become members or shards,
    /// and of the members whose fingerprints are still unknown.
    pub(super) fn end_provisional(&mut self) {
        self.peers.retain(|_, peer| peer.fingerprint.is_some());
        for peer in self.peers.values_mut() {
            peer.is_named = false;
        }
    }

    /// Drops the nodes and replies that nothing refers to any more.
    pub(super) fn prune(&mut self, view: &LocalView) {
        if view.shards.is_none() {
            return;
        }
        let shard_addresses = view.shard_addresses(None);
        for peer in self.peers.values_mut() {
            if view.members.contains_key(&peer.node) || shard_addresses.contains(&peer.address) {
                peer.is_named = false;
            }
        }
        let expected = self.expected(view);
        self.replies.retain(|address, reply| {
            expected.contains(address) && !view.retired.contains(&reply.node)
        });

        let mut kept: BTreeSet<NodeId> = view.members.keys().copied().collect();
        kept.extend(self.named(view).into_keys());
        for reply in self.related_replies(view).into_values() {
            kept.insert(reply.node);
            kept.extend(reply.members.keys().copied());
        }
        // After a restart, a node stays admitted until another one is found at its address.
        for peer in self.peers.values() {
            if expected.contains(&peer.address) && !self.replies.contains_key(&peer.address) {
                kept.insert(peer.node);
            }
        }
        self.peers.retain(|node, _| {
            *node != view.node && kept.contains(node) && !view.retired.contains(node)
        });
    }

    /// Stores the responder's fingerprint. What it knows about others only fills gaps, because it
    /// may be older than what this node has found itself.
    fn admit(&mut self, address: &str, reply: &Reply, view: &LocalView) {
        let peer = self.peers.entry(reply.node).or_insert_with(|| KnownPeer {
            node: reply.node,
            fingerprint: None,
            address: address.to_owned(),
            is_named: false,
        });
        peer.fingerprint = Some(reply.fingerprint);
        // A node that responds under two names keeps the first, or each search would cause a write.
        let at_stored_address = self.replies.get(&peer.address);
        if at_stored_address.is_none_or(|found| found.node != reply.node) {
            address.clone_into(&mut peer.address);
        }
        let is_own_cluster = reply.cluster.is_some() && reply.cluster == view.cluster;
        for other in &reply.known {
            let address = match reply.members.get(&other.node) {
                Some(address) => address,
                None if is_own_cluster && other.is_named => &other.address,
                None => continue,
            };
            let peer = self.peers.entry(other.node).or_insert_with(|| KnownPeer {
                node: other.node,
                fingerprint: None,
                address: address.clone(),
                is_named: false,
            });
            peer.fingerprint = peer.fingerprint.or(other.fingerprint);
        }
    }

    /// Returns the addresses of the nodes that an operator has named here or on another member.
    fn named(&self, view: &LocalView) -> BTreeMap<NodeId, String> {
        let replies = self.replies.values();
        let own_cluster =
            replies.filter(|reply| reply.cluster.is_some() && reply.cluster == view.cluster);
        let elsewhere = own_cluster.flat_map(|reply| &reply.known);
        elsewhere
            .chain(self.peers.values())
            .filter(|peer| peer.is_named && !view.retired.contains(&peer.node))
            .map(|peer| (peer.node, peer.address.clone()))
            .collect()
    }

    /// Returns the replies that count, by address. A stale address can lead to an unrelated
    /// cluster. Only a node without a log cannot tell, because it has yet to choose its own.
    fn related_replies(&self, view: &LocalView) -> BTreeMap<&str, &Reply> {
        let mut clusters = BTreeSet::from([None, view.cluster]);
        let shards = view.shards.iter().flatten();
        clusters.extend(shards.map(|(cluster, _)| Some(*cluster)));
        let named = self.named(view);
        for reply in self.replies.values() {
            if view.members.is_empty() || named.contains_key(&reply.node) {
                clusters.insert(reply.cluster);
            }
        }
        let replies = self.replies.iter();
        replies
            .filter(|(_, reply)| clusters.contains(&reply.cluster))
            .map(|(address, reply)| (address.as_str(), reply))
            .collect()
    }
}

#[cfg(test)]
mod tests;
