//! Maps the index of a node to its name, its group and its addresses.

use trellis_testkit::network::PEER_PORT;

/// The number of members with which a group is bootstrapped, unless a scenario needs five.
pub(crate) const INITIAL_MEMBERS: usize = 3;

/// The last byte of the load balancer's IP address.
pub(super) const BALANCER_HOST: u8 = 200;
/// Added to the last byte of a node's address to get the address on which the proxy for its peer
/// port listens.
pub(super) const PROXY_LISTEN_OFFSET: u8 = 100;
/// Added to the last byte of a node's address to get the source address from which the proxy
/// connects on that node's behalf.
pub(super) const PROXY_SOURCE_OFFSET: u8 = 150;

/// Returns the name that the node has in the cluster and in the history.
pub fn node_name(node: usize) -> String {
    format!("node-{node}")
}

/// Returns the node's peer address as `hostname:port`.
pub fn peer_address(node: usize) -> String {
    format!("node-{node}.trellis.test:{PEER_PORT}")
}

/// Returns the last byte of the IP address of the node's host.
pub fn host(node: usize) -> u8 {
    u8::try_from(node + 1).unwrap_or(u8::MAX)
}

/// The number of initial members of each group.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupSize(pub(super) usize);

impl GroupSize {
    /// A group has a host for each initial member, and one for a node that joins later.
    pub(super) fn hosts(self) -> usize {
        self.0 + 1
    }

    pub(super) fn group_of(self, node: usize) -> usize {
        node / self.hosts()
    }

    /// Returns the nodes with which a group is bootstrapped.
    pub(super) fn initial_members(self, group: usize) -> Vec<usize> {
        (group * self.hosts()..self.spare_node(group)).collect()
    }

    pub(super) fn spare_node(self, group: usize) -> usize {
        group * self.hosts() + self.0
    }
}
