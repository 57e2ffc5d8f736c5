//! The WebSocket frames of `/v1/work`. Groups exchange the same frames when a worker subscribes to
//! another group's queue.

use serde::{Deserialize, Serialize};

use crate::{
    delivery::Settled,
    error::Problem,
    fields::optional_integer,
    lenient::{optional_text, or_default},
    messages::{Encoding, Message},
};

/// A frame from a worker: a subscription (`queue`) or the outcome of a batch (`batch`).
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkerFrame {
    /// The queue to subscribe to.
    #[serde(default)]
    pub queue: Option<String>,
    /// Maximum number of messages per batch.
    #[serde(default, deserialize_with = "optional_integer")]
    pub max_batch_size: Option<u32>,
    /// How long to wait for a batch to fill.
    #[serde(default, deserialize_with = "optional_integer")]
    pub max_batch_wait_ms: Option<u32>,
    /// How bodies are returned.
    #[serde(default)]
    pub encoding: Option<Encoding>,
    /// The batch to settle.
    #[serde(default, deserialize_with = "optional_integer")]
    pub batch: Option<u64>,
    /// The leases to acknowledge even though `error` is set.
    #[serde(default, deserialize_with = "or_default")]
    pub ack: Vec<String>,
    /// The leases to report as failed.
    #[serde(default, deserialize_with = "or_default")]
    pub retry: Vec<String>,
    /// The error text. If it is set, all leases that are not in `ack` fail.
    #[serde(default, deserialize_with = "optional_text")]
    pub error: Option<String>,
    /// The minimum retry delay.
    #[serde(
        default,
        alias = "delay_seconds",
        deserialize_with = "optional_integer"
    )]
    pub delay_s: Option<u32>,
}

/// A frame to a worker: a batch, the result of a settlement, or an error.
#[derive(Debug, Default, Serialize)]
pub struct ServerFrame {
    /// The batch number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch: Option<u64>,
    /// The queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// The messages of a new batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<Vec<Message>>,
    /// The result of a settlement.
    #[serde(flatten)]
    pub results: Option<Settled>,
    /// The error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}
