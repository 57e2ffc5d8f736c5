//! Prometheus histograms of commit latency and entry size.

use std::time::Duration;

use prometheus_client::{
    metrics::histogram::{Histogram, exponential_buckets},
    registry::{Registry, Unit},
};
use trellis_queue::{BatchStatus, Event};

/// The histograms of the write path. Clones share them.
#[derive(Clone, Debug)]
pub struct NodeMetrics {
    /// For each batch of this node, the time from when its oldest command could first be submitted until this node
    /// applied it.
    pub commit_seconds: Histogram,
    /// The number of client commands, from all nodes, in each applied entry. Entries without any are not counted.
    pub commands_per_entry: Histogram,
}

impl Default for NodeMetrics {
    fn default() -> Self {
        Self {
            commit_seconds: Histogram::new(exponential_buckets(0.000_25, 2.0, 17)),
            commands_per_entry: Histogram::new(exponential_buckets(1.0, 2.0, 14)),
        }
    }
}

impl NodeMetrics {
    /// Adds the histograms to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        registry.register_with_unit(
            "commit",
            "Time from when a command is ready for submission until this node has applied it",
            Unit::Seconds,
            self.commit_seconds.clone(),
        );
        registry.register(
            "commands_per_entry",
            "Commands applied per log entry",
            self.commands_per_entry.clone(),
        );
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
