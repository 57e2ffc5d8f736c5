//! The known nodes, and the order in which a connection tries them.

use std::{
    fmt,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

/// How long a node is tried last after it has failed.
const PENALTY: Duration = Duration::from_secs(5);

/// The address of a node or of a load balancer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    pub socket: SocketAddr,
    /// With TLS, the name that the node's certificate must contain.
    pub tls_name: Option<String>,
}

#[derive(Default)]
pub(crate) struct Nodes {
    nodes: Mutex<Vec<Arc<Node>>>,
    /// Counts the calls of [`Self::candidates`], so that equally good nodes take turns.
    turn: AtomicUsize,
    /// Signals that a node has failed, so that its name may resolve to another address now.
    pub(crate) failed: Notify,
}

pub(crate) struct Node {
    pub(crate) address: NodeAddress,
    connections: AtomicUsize,
    avoid_until: Mutex<Option<Instant>>,
    /// The cluster of the latest session that this address has accepted.
    pub(crate) cluster: Mutex<Option<String>>,
}

/// Counts as one connection to a node until it is dropped.
pub(crate) struct NodeUse(Arc<Node>);

impl Nodes {
    /// Replaces the list. Addresses that stay in it keep their state, and existing connections are
    /// not affected.
    pub(crate) fn set(&self, addresses: Vec<NodeAddress>) {
        let mut nodes = self.nodes.lock();
        let previous = std::mem::take(&mut *nodes);
        for address in addresses {
            let find =
                |nodes: &[Arc<Node>]| nodes.iter().find(|node| node.address == address).cloned();
            if find(&nodes).is_none() {
                nodes.push(find(&previous).unwrap_or_else(|| {
                    Arc::new(Node {
                        address,
                        connections: AtomicUsize::new(0),
                        avoid_until: Mutex::new(None),
                        cluster: Mutex::new(None),
                    })
                }));
            }
        }
    }

    /// Returns all nodes: first those that have not failed recently, and among equals those with
    /// the fewest connections.
    pub(crate) fn candidates(&self, now: Instant) -> Vec<Arc<Node>> {
        let mut nodes = self.nodes.lock().clone();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let first = turn.checked_rem(nodes.len()).unwrap_or(0);
        nodes.rotate_left(first);
        nodes.sort_by_cached_key(|node| {
            let is_avoided = node.avoid_until.lock().is_some_and(|until| now < until);
            (is_avoided, node.connections.load(Ordering::Relaxed))
        });
        nodes
    }

    /// Returns whether the address of `node` has passed to a cluster that the proxy has not used.
    /// Either DNS is out of date, or the cluster has been restored.
    pub(crate) fn is_foreign(&self, node: &Node, cluster: &str) -> bool {
        let is_known = |other: &Arc<Node>| other.cluster.lock().as_deref() == Some(cluster);
        let was_used = node.cluster.lock().is_some();
        was_used && !self.nodes.lock().iter().any(is_known)
    }

    /// Records that a node has failed, is slow or is draining.
    pub(crate) fn avoid(&self, node: &Node, now: Instant) {
        *node.avoid_until.lock() = Some(now + PENALTY);
        self.failed.notify_waiters();
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.socket.fmt(f)
    }
}

impl NodeUse {
    pub(crate) fn new(node: &Arc<Node>) -> Self {
        node.connections.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(node))
    }

    pub(crate) fn node(&self) -> &Arc<Node> {
        &self.0
    }
}

impl Drop for NodeUse {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ports: &[u16]) -> Vec<NodeAddress> {
        let address = |port: &u16| NodeAddress {
            socket: ([127, 0, 0, 1], *port).into(),
            tls_name: None,
        };
        ports.iter().map(address).collect()
    }

    fn connect(nodes: &Nodes, count: usize, now: Instant) -> (Vec<NodeUse>, Vec<u16>) {
        let uses: Vec<_> = (0..count)
            .map(|_| NodeUse::new(&nodes.candidates(now)[0]))
            .collect();
        let mut ports: Vec<_> = uses
            .iter()
            .map(|used| used.0.address.socket.port())
            .collect();
        ports.sort_unstable();
        (uses, ports)
    }

    #[test]
    fn connections_avoid_a_failed_node_and_fill_it_when_it_is_back() {
        let (all, now) = (Nodes::default(), Instant::now());
        all.set(nodes(&[1, 2, 3, 1]));
        all.avoid(&all.candidates(now)[0], now);
        let (_first, ports) = connect(&all, 4, now);
        assert_eq!(ports, [2, 2, 3, 3]);
        all.set(nodes(&[3, 2, 1]));
        assert_eq!(connect(&all, 5, now + PENALTY).1, [1, 1, 1, 2, 3]);
    }
}
