//! Prometheus metrics for webhooks.

use std::time::Duration;

use prometheus_client::{
    encoding::{EncodeLabelSet, EncodeLabelValue},
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};
use trellis_metrics::MetricSet;

use crate::webhook::DeliveryOutcome;

/// The metrics of the webhooks that this node sends. Clones share the same counters.
#[derive(Clone, Debug)]
pub struct PushMetrics {
    deliveries: Family<DeliveryLabels, Counter>,
    response_time: Histogram,
    pub(crate) open_breakers: Gauge,
    set: MetricSet,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DeliveryLabels {
    outcome: OutcomeLabel,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
#[expect(non_camel_case_types, reason = "they are written so")]
enum OutcomeLabel {
    done,
    failed,
    rejected,
    refused,
}

impl Default for PushMetrics {
    fn default() -> Self {
        let mut set = MetricSet::default();
        Self {
            deliveries: set.family("webhooks", "Webhooks sent by this node, by `outcome`: `done`, `failed`, `rejected` or `refused` (the destination is not allowed, or too few file descriptors are left)"),
            response_time: set.histogram(
                "webhook_seconds",
                "Response time of webhook receivers",
                exponential_buckets(0.001, 2.0, 17),
            ),
            open_breakers: set.gauge(
                "webhooks_resting",
                "Queues whose webhook circuit breaker is open on this node",
            ),
            set,
        }
    }
}

impl PushMetrics {
    /// Adds the metrics to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        self.set.register(registry);
    }

    pub(crate) fn record_delivery(&self, delivery: &DeliveryOutcome, duration: Duration) {
        let outcome = match delivery {
            DeliveryOutcome::Done => OutcomeLabel::done,
            DeliveryOutcome::Failed { .. } => OutcomeLabel::failed,
            DeliveryOutcome::Rejected { .. } | DeliveryOutcome::Gone => OutcomeLabel::rejected,
            DeliveryOutcome::Refused(_) => OutcomeLabel::refused,
        };
        self.deliveries
            .get_or_create(&DeliveryLabels { outcome })
            .inc();
        self.response_time.observe(duration.as_secs_f64());
    }
}
