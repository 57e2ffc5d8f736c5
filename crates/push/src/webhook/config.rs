//! The replicated settings that govern the webhooks of a queue.

use std::time::Duration;

use reqwest::Url;
use trellis_queue::managed::QueueConfig;
use trellis_types::Seconds;

use super::{headers::Headers, secret::Secret};
use crate::annotations::{Annotations, Consumer, DeliveryKind};

/// Identifies one version of a webhook consumer. The URL is included because a consumer that an old
/// release stored has no version.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Endpoint {
    pub(crate) url: Url,
    version: u32,
}

impl Endpoint {
    /// Returns `None` if this consumer receives no webhooks.
    pub(crate) fn from_consumer(consumer: &Consumer) -> Option<Self> {
        if consumer.kind != DeliveryKind::Url || consumer.stopped.is_some() {
            return None;
        }
        Some(Self {
            url: consumer.url.parse().ok()?,
            version: consumer.version,
        })
    }
}

/// The destination and delivery settings of a queue's webhooks.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct WebhookConfig {
    pub(crate) endpoint: Endpoint,
    pub(crate) secrets: Vec<Secret>,
    pub(crate) headers: Headers,
    pub(crate) id_prefix: String,
    /// The request timeout.
    pub(crate) timeout: Seconds,
    pub(crate) ordered: bool,
    /// Whether the queue delays a message after a failure.
    pub(crate) has_backoff: bool,
    pub(crate) outage_grace: Duration,
}

impl WebhookConfig {
    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_secs(self.timeout.0.into())
    }

    pub(crate) fn from_queue(queue: &QueueConfig) -> Option<Self> {
        let consumer = Annotations::read(&queue.annotations).consumer?;
        Some(Self {
            endpoint: Endpoint::from_consumer(&consumer)?,
            outage_grace: Duration::from_secs(consumer.outage_grace().into()),
            secrets: consumer.secrets,
            headers: consumer.headers,
            id_prefix: consumer.id_prefix,
            timeout: queue.policy.processing_timeout,
            ordered: queue.policy.per_key.ordered,
            has_backoff: queue.policy.retry_delay.0 > 0 && queue.policy.retry_delay_max.0 > 0,
        })
    }
}
