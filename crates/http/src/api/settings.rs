//! The settings of the API and Adf ports.

use std::sync::{Arc, OnceLock};

use trellis_push::Push;
use trellis_service::{AccessControl, Capacity};
use trellis_sqs::SqsSettings;

/// The settings of the API port.
#[derive(Clone, Debug)]
pub struct ApiSettings {
    /// The limits on connections and memory.
    pub capacity: Capacity,
    /// The access rules. Replicated tokens are accepted, too.
    pub access: AccessControl,
    /// Webhooks and schedules, once the node has started.
    pub push: Arc<OnceLock<Push>>,
    /// Host names that clients without a token may use.
    pub hosts: Vec<String>,
    /// The price of a million operations.
    pub price_per_million: Option<f64>,
    /// The URL prefix, region and account with which queues are named to SQS clients.
    pub sqs: SqsSettings,
}
