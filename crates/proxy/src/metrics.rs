//! The proxy's Prometheus metrics.

use std::{net::SocketAddr, time::Duration};

use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};
use trellis_metrics::MetricSet;

use crate::session::Failure;

type Labels = [(&'static str, &'static str); 1];
type NodeLabels = [(&'static str, String); 1];

/// The metrics of a proxy. Clones share them.
#[derive(Clone, Debug)]
pub struct ProxyMetrics {
    pub(crate) connections: Gauge,
    pub(crate) refused_connections: Counter,
    pub(crate) spare_connections: Gauge,
    pub(crate) reused_connections: Counter,
    pub(crate) early_replies: Counter,
    moved_sessions: Counter,
    resume_seconds: Histogram,
    failed_sessions: Family<Labels, Counter>,
    node_usable: Family<NodeLabels, Gauge>,
    node_connections: Family<NodeLabels, Gauge>,
    set: MetricSet,
}

impl Default for ProxyMetrics {
    fn default() -> Self {
        let mut set = MetricSet::default();
        let metrics = Self {
            connections: set.gauge("connections", "Open client connections"),
            refused_connections: set.counter(
                "refused_connections",
                "Client connections that were closed at `--max-connections`. Alert on any",
            ),
            spare_connections: set.gauge(
                "spare_connections",
                "Connections to nodes that are waiting for a client",
            ),
            reused_connections: set.counter(
                "reused_connections",
                "Sessions that started on a spare connection",
            ),
            early_replies: set.counter(
                "early_replies",
                "Commands that the proxy answered without waiting for a node",
            ),
            moved_sessions: set.counter(
                "moved_sessions",
                "Sessions that continued on another connection to a node",
            ),
            resume_seconds: set.histogram(
                "resume_seconds",
                "Time from detecting a failed or draining node until the session continued on another. Detecting a silent node takes another 2.5 s",
                exponential_buckets(0.005, 2.0, 13),
            ),
            failed_sessions: set.family(
                "failed_sessions",
                "Client connections that were closed because their session could not continue, by `reason`. Alert on any",
            ),
            node_usable: set.family(
                "node_usable",
                "Whether an `address` accepted the latest connection or probe",
            ),
            node_connections: set.family("node_connections", "Connections in use to an `address`"),
            set,
        };
        // An alert on an increase would miss the first failure of a series that did not exist
        // before.
        for reason in Failure::LABELS {
            drop(metrics.failed_sessions.get_or_create(&[("reason", reason)]));
        }
        metrics
    }
}

fn node_labels(address: SocketAddr) -> NodeLabels {
    [("address", address.to_string())]
}

impl ProxyMetrics {
    /// Returns the gauges for whether a node is usable, and for its connections.
    pub(crate) fn add_node(&self, address: SocketAddr) -> (Gauge, Gauge) {
        let gauge = |family: &Family<_, Gauge>| family.get_or_create_owned(&node_labels(address));
        (gauge(&self.node_usable), gauge(&self.node_connections))
    }

    pub(crate) fn remove_node(&self, address: SocketAddr) {
        self.node_usable.remove(&node_labels(address));
        self.node_connections.remove(&node_labels(address));
    }

    pub(crate) fn count_failure(&self, failure: &Failure) {
        let labels = [("reason", failure.label())];
        self.failed_sessions.get_or_create(&labels).inc();
    }

    /// Records that a session has continued on another node after `pause`.
    pub(crate) fn observe_move(&self, pause: Duration) {
        self.moved_sessions.inc();
        self.resume_seconds.observe(pause.as_secs_f64());
    }

    /// Returns how many times a session has moved to another node.
    pub fn moved_sessions(&self) -> u64 {
        self.moved_sessions.get()
    }

    /// Returns how many connections to nodes are waiting for a client.
    pub fn spare_connections(&self) -> i64 {
        self.spare_connections.get()
    }

    /// Returns how many sessions have started on a spare connection.
    pub fn reused_connections(&self) -> u64 {
        self.reused_connections.get()
    }

    /// Returns how many commands were answered without waiting for a node.
    pub fn early_replies(&self) -> u64 {
        self.early_replies.get()
    }

    /// Returns a registry with all metrics.
    pub fn registry(&self) -> Registry {
        let mut registry = Registry::with_prefix("trellis_proxy");
        self.set.register(&mut registry);
        registry
    }
}
