//! The connections to the nodes of other groups, and the order in which to try those nodes. Each
//! caller decides for itself when a failed call may be retried on the next node.

use std::collections::{HashMap, hash_map::Entry};

use parking_lot::Mutex;
use tonic::Status;
use trellis_queue::{GroupEntry, RoutingTable};
use trellis_rpc::{
    ChannelKind, GRPC_MESSAGE_BYTES_MAX, PeerChannel, Peers, pb::link_client::LinkClient,
};
use trellis_types::{GroupId, NodeId};

/// A node's client for all other groups.
#[derive(Default)]
pub(crate) struct GroupClient {
    channels: Mutex<HashMap<(String, ChannelKind), PeerChannel>>,
    /// For each group and kind of call, the address of the node that failed most recently. The
    /// kinds are separate, so that a failed HTTP request does not move sessions off a working link.
    last_failed: Mutex<HashMap<(GroupId, ChannelKind), String>>,
}

impl GroupClient {
    /// Returns a client on the connection that all calls of this kind to `address` share.
    pub(crate) fn shared(
        &self,
        peers: &Peers,
        group: GroupId,
        address: &str,
        kind: ChannelKind,
    ) -> Result<LinkClient<PeerChannel>, Status> {
        let channel = match self.channels.lock().entry((address.to_owned(), kind)) {
            Entry::Occupied(cached) => cached.get().clone(),
            Entry::Vacant(vacant) => vacant
                .insert(peers.channel(NodeId::default(), address, kind)?)
                .clone(),
        };
        Ok(client_on(channel.for_group(group)))
    }

    /// Returns a client on a connection of its own. Without `group`, the receiver may be a cluster
    /// that is not in the routing table.
    pub(crate) fn dedicated(
        peers: &Peers,
        group: Option<GroupId>,
        address: &str,
        kind: ChannelKind,
    ) -> Result<LinkClient<PeerChannel>, Status> {
        let channel = peers.channel(NodeId::default(), address, kind)?;
        Ok(client_on(match group {
            Some(group) => channel.for_group(group),
            None => channel,
        }))
    }

    /// Returns a group's addresses in the order in which to try them. Until a call has failed, the
    /// first address depends on this node's ID, which spreads the load.
    pub(crate) fn addresses<'a>(
        &self,
        node_id: NodeId,
        group: &'a GroupEntry,
        kind: ChannelKind,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let failed = self
            .last_failed
            .lock()
            .get(&(group.number, kind))
            .and_then(|failed| group.addresses.iter().position(|address| address == failed));
        rotated(node_id, group, failed)
    }

    /// Returns a group's addresses in an order that failures do not change.
    pub(crate) fn stable_addresses(
        node_id: NodeId,
        group: &GroupEntry,
    ) -> impl Iterator<Item = &str> {
        rotated(node_id, group, None)
    }

    /// Makes later calls of this kind try the node at `address` last, because that node is
    /// unreachable, slow or draining.
    pub(crate) fn avoid(&self, group: GroupId, address: &str, kind: ChannelKind) {
        self.last_failed
            .lock()
            .insert((group, kind), address.to_owned());
    }

    /// Drops the connections to nodes that have left the routing table.
    pub(crate) fn retain_listed(&self, table: &RoutingTable) {
        self.channels.lock().retain(|(address, _), _| {
            table
                .groups
                .iter()
                .any(|group| group.addresses.contains(address))
        });
    }
}

fn rotated(
    node_id: NodeId,
    group: &GroupEntry,
    failed: Option<usize>,
) -> impl Iterator<Item = &str> {
    let first = match failed {
        Some(failed) => failed + 1,
        None => usize::try_from(node_id.0 % 1_024).unwrap_or_default(),
    };
    let addresses = group.addresses.iter().map(String::as_str);
    let count = addresses.len();
    addresses.cycle().skip(first % count.max(1)).take(count)
}

fn client_on(channel: PeerChannel) -> LinkClient<PeerChannel> {
    LinkClient::new(channel)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_node_is_tried_last_however_many_calls_report_it() {
        let group = GroupEntry {
            addresses: ["a", "b", "c"].map(str::to_owned).to_vec(),
            ..GroupEntry::default()
        };
        let client = GroupClient::default();
        let kind = ChannelKind::Control;
        let order = |node| {
            client
                .addresses(NodeId(node), &group, kind)
                .collect::<String>()
        };
        client.avoid(GroupId(7), "a", kind);
        client.avoid(group.number, "a", ChannelKind::Clients);
        assert_eq!([order(0), order(2)], ["abc", "cab"]);
        for _ in 0..3 {
            client.avoid(group.number, "a", kind);
            assert_eq!(order(0), "bca");
        }
        assert_eq!(
            client
                .addresses(NodeId(1), &GroupEntry::default(), kind)
                .count(),
            0
        );
    }
}
