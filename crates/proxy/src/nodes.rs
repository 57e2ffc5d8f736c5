//! The known nodes and their health, which all clients share.

use std::{
    fmt,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Notify,
    time::{Instant, timeout_at},
};
use trellis_wire::beanstalk::proxy::Welcome;

use crate::ProxyMetrics;

/// How long a node is tried last after it has failed.
const PENALTY: Duration = Duration::from_secs(5);

/// A connection to a node.
pub trait NodeStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> NodeStream for T {}

/// The address of a node or of a load balancer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    pub socket: SocketAddr,
    /// With TLS, the name that the node's certificate must contain.
    pub tls_name: Option<String>,
}

/// The result of the latest attempt to connect to a node, by a client or a probe.
#[derive(Clone)]
pub(crate) enum Health {
    Unknown,
    Usable {
        welcome: Welcome,
        at: Instant,
    },
    Unusable {
        error: DialError,
        /// When the first failed attempt began.
        since: Instant,
    },
}

/// Why an attempt to connect to a node has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DialError {
    /// The node has closed the connection without a reply.
    Closed,
    /// The handshake has failed, usually because either side refuses the other's certificate.
    Tls(String),
    Other(String),
}

impl std::fmt::Display for DialError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Closed => {
                "it closed the connection; it may be full, need tls: or not allow this address"
            }
            Self::Tls(reason) | Self::Other(reason) => reason,
        })
    }
}

#[derive(Default)]
pub(crate) struct Nodes {
    nodes: Mutex<Vec<Arc<Node>>>,
    /// Counts the calls of [`Self::candidates`], so that equally good nodes take turns.
    turn: AtomicUsize,
    outage: Mutex<Outage>,
    /// Signals that a node has failed, so that its name may resolve to another address now.
    pub(crate) failed: Notify,
    /// Signals that the list has other addresses.
    pub(crate) replaced: Notify,
    /// Signals that the list or the health of a node may have changed.
    pub(crate) changed: Notify,
}

#[derive(Clone, Copy, Default)]
struct Outage {
    /// Since when no node has been usable. A new address ends an outage only once it has worked.
    since: Option<Instant>,
    has_had_node: bool,
}

pub(crate) struct Node {
    pub(crate) address: NodeAddress,
    health: Mutex<Health>,
    is_usable: Gauge,
    connections: Gauge,
    avoid_until: Mutex<Option<Instant>>,
    /// The cluster of the latest session that this address has accepted.
    pub(crate) cluster: Mutex<Option<String>>,
    /// Signals that a client is waiting for a node, so that this one should be probed soon.
    pub(crate) wanted: Notify,
}

/// Counts as one connection to a node until it is dropped.
pub(crate) struct NodeUse(Arc<Node>);

impl Nodes {
    /// Replaces the list. Addresses that stay in it keep their state, and existing connections are
    /// not affected.
    pub(crate) fn set(&self, addresses: Vec<NodeAddress>, metrics: &ProxyMetrics) {
        let mut nodes = self.nodes.lock();
        let removed = nodes.extract_if(.., |node| !addresses.contains(&node.address));
        let mut is_replaced = removed
            .map(|node| metrics.remove_node(node.address.socket))
            .count()
            > 0;
        for address in addresses {
            if nodes.iter().all(|node| node.address != address) {
                is_replaced = true;
                let (is_usable, connections) = metrics.add_node(address.socket);
                nodes.push(Arc::new(Node {
                    address,
                    health: Mutex::new(Health::Unknown),
                    is_usable,
                    connections,
                    avoid_until: Mutex::default(),
                    cluster: Mutex::default(),
                    wanted: Notify::new(),
                }));
            }
        }
        if is_replaced {
            self.replaced.notify_waiters();
            self.changed.notify_waiters();
        }
    }

    pub(crate) fn all(&self) -> Vec<Arc<Node>> {
        self.nodes.lock().clone()
    }

    /// Returns all nodes: first those that have not failed recently, and among equals those with
    /// the fewest connections.
    pub(crate) fn candidates(&self, now: Instant) -> Vec<Arc<Node>> {
        let mut nodes = self.all();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let first = turn.checked_rem(nodes.len()).unwrap_or(0);
        nodes.rotate_left(first);
        nodes.sort_by_cached_key(|node| {
            let is_avoided = node.avoid_until.lock().is_some_and(|until| now < until);
            (is_avoided, node.connections.get())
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

    /// Makes clients try a node last, because it has failed, is slow or is draining.
    pub(crate) fn avoid(&self, node: &Node, now: Instant) {
        *node.avoid_until.lock() = Some(now + PENALTY);
        self.failed.notify_waiters();
    }

    /// Records the result of an attempt to connect.
    pub(crate) fn record(&self, node: &Node, result: Health) {
        let mut health = node.health.lock();
        *health = match (&*health, result) {
            // Behind a load balancer, a later attempt may have reached a working node.
            (Health::Usable { at, .. }, Health::Unusable { since, .. }) if since < *at => return,
            (&Health::Unusable { since, .. }, Health::Unusable { error, .. }) => {
                Health::Unusable { error, since }
            }
            (_, result) => result,
        };
        let is_usable = matches!(*health, Health::Usable { .. });
        drop(health);
        node.is_usable.set(is_usable.into());
        if is_usable {
            *self.outage.lock() = Outage {
                since: None,
                has_had_node: true,
            };
        } else {
            self.failed.notify_waiters();
        }
        self.changed.notify_waiters();
    }

    /// Resolves once no node has been usable for `limit`, or for `first_limit` if none has been
    /// yet.
    pub(crate) async fn wait_for_outage(&self, limit: Duration, first_limit: Duration) {
        loop {
            let changed = pin!(self.changed.notified());
            let outage = self.current_outage();
            let limit = if outage.has_had_node {
                limit
            } else {
                first_limit
            };
            match outage.since.map(|since| since + limit) {
                Some(end) if end <= Instant::now() => return,
                Some(end) => drop(timeout_at(end, changed).await),
                None => changed.await,
            }
        }
    }

    fn current_outage(&self) -> Outage {
        let failed_at = |node: &Arc<Node>| match *node.health.lock() {
            Health::Unusable { since, .. } => Some(since),
            Health::Unknown | Health::Usable { .. } => None,
        };
        let failures: Option<Vec<_>> = self.nodes.lock().iter().map(failed_at).collect();
        let latest = |all: Vec<Instant>| all.into_iter().max().unwrap_or_else(Instant::now);
        let mut outage = self.outage.lock();
        outage.since = outage.since.or(failures.map(latest));
        *outage
    }
}

impl Node {
    /// Returns whether the node has accepted the latest new connection, and is not slow.
    pub(crate) fn is_working(&self) -> bool {
        matches!(&*self.health.lock(), Health::Usable { welcome, .. }
            if !welcome.is_slow)
    }

    /// Returns the number of connections that sessions and probes are using.
    pub(crate) fn connections(&self) -> i64 {
        self.connections.get()
    }

    pub(crate) fn health(&self) -> Health {
        self.health.lock().clone()
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.socket.fmt(f)
    }
}

impl NodeUse {
    pub(crate) fn new(node: &Arc<Node>) -> Self {
        node.connections.inc();
        Self(Arc::clone(node))
    }

    pub(crate) fn node(&self) -> &Arc<Node> {
        &self.0
    }
}

impl Drop for NodeUse {
    fn drop(&mut self) {
        self.0.connections.dec();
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
        let metrics = ProxyMetrics::default();
        all.set(nodes(&[1, 2, 3, 1]), &metrics);
        all.avoid(&all.candidates(now)[0], now);
        let (_first, ports) = connect(&all, 4, now);
        assert_eq!(ports, [2, 2, 3, 3]);
        all.set(nodes(&[3, 2, 1]), &metrics);
        assert_eq!(connect(&all, 5, now + PENALTY).1, [1, 1, 1, 2, 3]);
    }
}
