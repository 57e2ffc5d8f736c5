use std::time::Duration;

use prometheus_client::{
    encoding::{EncodeLabelSet, EncodeLabelValue},
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Registry, Unit},
};

use crate::webhook::DeliveryOutcome;

/// What a node tells the operator of the webhooks that it sends. Cloning shares them.
#[derive(Clone, Debug)]
pub struct PushMetrics {
    deliveries: Family<Outcome, Counter>,
    seconds: Histogram,
    pub(crate) resting: Gauge,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Outcome {
    outcome: Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
#[expect(non_camel_case_types, reason = "they are written so")]
enum Ended {
    done,
    failed,
    rejected,
    refused,
}

impl Default for PushMetrics {
    fn default() -> Self {
        Self {
            deliveries: Family::default(),
            seconds: Histogram::new(exponential_buckets(0.001, 2.0, 17)),
            resting: Gauge::default(),
        }
    }
}

impl PushMetrics {
    /// Adds everything to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "webhooks",
            "Webhooks sent by this node, by result",
            self.deliveries.clone(),
        );
        registry.register_with_unit(
            "webhook",
            "Response time of webhook receivers",
            Unit::Seconds,
            self.seconds.clone(),
        );
        registry.register(
            "webhooks_resting",
            "Queues whose webhook circuit breaker is open on this node",
            self.resting.clone(),
        );
    }

    pub(crate) fn delivered(&self, verdict: &DeliveryOutcome, took: Duration) {
        let outcome = match verdict {
            DeliveryOutcome::Done => Ended::done,
            DeliveryOutcome::Failed { .. } => Ended::failed,
            DeliveryOutcome::Rejected { .. } | DeliveryOutcome::Gone => Ended::rejected,
            DeliveryOutcome::Refused(_) => Ended::refused,
        };
        self.deliveries.get_or_create(&Outcome { outcome }).inc();
        self.seconds.observe(took.as_secs_f64());
    }
}
