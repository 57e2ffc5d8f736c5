//! Prometheus metrics of commit latency, entry size, read index requests, the body pool and
//! refusals.

use std::time::Duration;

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
use trellis_queue::{BatchStatus, Event};

/// The metrics of the data plane. Clones share them.
#[derive(Clone, Debug)]
pub struct NodeMetrics {
    /// For each batch of this node, the time from when its oldest command could first be submitted
    /// until this node applied it.
    pub commit_seconds: Histogram,
    /// The number of client commands, from all nodes, in each applied entry. Entries without any
    /// are not counted.
    pub commands_per_entry: Histogram,
    /// The number of times that this node has asked the leader, which may be itself, for a read
    /// index.
    pub read_index_requests: Counter,
    /// The beanstalkd commands that lacked a permission, by client and permission.
    pub refused_commands: Family<[(&'static str, String); 2], Counter>,
    /// The puts and sends that exceeded a client's share, by client and resource.
    pub share_refusals: Family<[(&'static str, String); 2], Counter>,
    /// The bytes for which the body pool has granted permits.
    pub body_pool_used_bytes: Gauge,
    /// The bodies that got no permit, by reason.
    pub bodies_refused: Family<[(&'static str, &'static str); 1], Counter>,
    set: MetricSet,
}

impl Default for NodeMetrics {
    fn default() -> Self {
        let mut set = MetricSet::default();
        Self {
            commit_seconds: set.histogram(
                "commit_seconds",
                "Time from when a command is ready for submission until this node has applied it",
                exponential_buckets(0.000_25, 2.0, 17),
            ),
            commands_per_entry: set.histogram(
                "commands_per_entry",
                "Commands applied per log entry",
                exponential_buckets(1.0, 2.0, 14),
            ),
            read_index_requests: set.counter(
                "read_index_requests",
                "Times that this node has asked the leader to confirm a read or an empty poll. Concurrent reads share a request",
            ),
            refused_commands: set.family(
                "refused_commands",
                "beanstalkd commands and watched tubes for which a `client` lacked a `permission`. The label `client` is empty for a client without an entry in the access file",
            ),
            share_refusals: set.family(
                "share_refusals",
                "Puts and sends that exceeded the share of a `client`, by `resource`: `memory` or `disk`",
            ),
            body_pool_used_bytes: set.gauge(
                "body_pool_used_bytes",
                "Memory reserved for bodies that are being received or replicated",
            ),
            bodies_refused: set.family(
                "bodies_refused",
                "Puts and HTTP requests that got no memory for their body, by `reason`: `timeout`, `low_memory` or `too_large`",
            ),
            set,
        }
    }
}

impl NodeMetrics {
    /// Adds the metrics to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        self.set.register(registry);
    }

    pub(crate) fn observe_commit(&self, latency: Duration) {
        self.commit_seconds.observe(latency.as_secs_f64());
    }

    pub(crate) fn observe_entry(&self, events: &[Event]) {
        let commands: usize = events
            .iter()
            .map(|event| match event {
                Event::Batch {
                    status: BatchStatus::Applied(statuses),
                    ..
                } => statuses.len(),
                _ => 0,
            })
            .sum();
        if commands > 0 {
            self.commands_per_entry.observe(commands as f64);
        }
    }
}
