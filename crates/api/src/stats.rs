//! Statistics, keys and usage.

use serde::{Deserialize, Serialize};
use trellis_types::GroupId;
use utoipa::{IntoParams, ToSchema};

pub use crate::series::{Counts, Range, Series, SeriesQuery, Step};
use crate::{fields::present, queues::Queue};

/// The statistics of a queue.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Stats {
    /// The current state.
    pub queue: Queue,
    /// The shard that owns the queue. Omitted by an unsharded cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u16, required = false)]
    pub group: Option<GroupId>,
    /// The number of messages in all states.
    pub backlog: u64,
    /// Counters since the queue was created. Omitted for a plain tube.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Counts, required = false)]
    pub totals: Option<Counts>,
    /// The failures that workers have reported since the queue was created. They may also be
    /// counted in `done` or `failed`.
    #[serde(default)]
    pub reported: u64,
    /// The messages since the queue was created for which a pointer of `from_body` found nothing.
    #[serde(default)]
    pub unmatched: u64,
    /// Averages over the current minute and the four before it. Omitted for a plain tube.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Rates, required = false)]
    pub per_minute: Option<Rates>,
    /// The time from when a message is due until its first delivery. Omitted without recent
    /// deliveries.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Percentiles, required = false)]
    pub wait: Option<Percentiles>,
    /// The time from a delivery until it is acknowledged, fails or times out. Omitted if none ended
    /// recently.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Percentiles, required = false)]
    pub run: Option<Percentiles>,
}

/// Durations in the last five to ten minutes, estimated from the histogram of the responding node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
pub struct Percentiles {
    /// The number of measurements.
    pub count: u64,
    /// The median in milliseconds.
    pub p50_ms: u64,
    /// The 95th percentile in milliseconds.
    pub p95_ms: u64,
}

/// Events per minute.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
pub struct Rates {
    /// Messages sent.
    pub sent: f64,
    /// Deliveries.
    pub delivered: f64,
    /// Messages acknowledged.
    pub done: f64,
    /// Failed deliveries.
    pub failed: f64,
    /// Messages that exhausted their retries or were rejected.
    pub died: f64,
    /// Failed jobs: the messages in `done` that were deleted because their framework gave up.
    #[serde(default)]
    pub given_up: f64,
    /// The messages in `done` that failed, and that their framework retried by sending a copy.
    #[serde(default)]
    pub retried_as_copy: f64,
    /// The deliveries in `failed` in which the worker released the job without an error, in a queue
    /// without a retry limit.
    #[serde(default)]
    pub postponed: f64,
}

/// The query of a list of keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct KeyQuery {
    /// The sort order. Default: `name`.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = KeySort, required = false, inline)]
    pub sort: Option<KeySort>,
    /// The `next` value of the previous page.
    #[serde(default)]
    #[param(required = false)]
    pub cursor: String,
    /// Maximum number of results. Default: 100.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = u32, required = false, minimum = 1, maximum = 100)]
    pub limit: Option<usize>,
}

/// The sort order of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeySort {
    /// By name.
    Name,
    /// Most ready messages first. Each page scans the next 200,000 keys in name order, and lists
    /// those with the most ready messages. If not all fit, the page includes the largest key, and
    /// then prefers keys that are `full`.
    Backlog,
}

/// A page of keys.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Keys {
    /// The keys that have messages, in the requested order.
    pub keys: Vec<Key>,
    /// The `cursor` of the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub next: Option<String>,
}

/// The messages of one key.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Key {
    /// The key.
    pub key: String,
    /// Ready messages.
    pub waiting: u64,
    /// Messages in flight.
    pub in_flight: u64,
    /// Messages in any state, including delayed and buried ones.
    #[serde(default)]
    pub messages: u64,
    /// Whether the key refuses new messages because of `per_key.max_messages`.
    #[serde(default)]
    pub full: bool,
    /// Whether it has ready messages, and none of them may start now.
    pub blocked: bool,
    /// The per-key setting that blocks it. Omitted if it is not blocked.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = KeyLimit, required = false)]
    pub blocked_by: Option<KeyLimit>,
}

/// A per-key setting that holds back ready messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyLimit {
    /// An earlier message is in flight or awaits its retry.
    Ordered,
    /// The key has as many messages in flight as allowed.
    Concurrency,
    /// The key is at its rate limit.
    Rate,
}

/// The query of a usage report.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct UsageQuery {
    /// The number of days, including today. Default: 30.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = u64, required = false, minimum = 1, maximum = 35)]
    pub days: Option<u64>,
}

/// Metered operations.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Usage {
    /// Totals by day, oldest first.
    pub days: Vec<UsedDay>,
    /// Totals of the 1,000 busiest queues, busiest first.
    pub queues: Vec<UsedQueue>,
    /// The `price_per_million` setting, if configured.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = f64, required = false)]
    pub price_per_million: Option<f64>,
    /// Shards that did not respond, whose data is missing. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<u16>, required = false)]
    pub silent_groups: Vec<GroupId>,
}

/// The usage of one day.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UsedDay {
    /// The date in cluster time, which approximates UTC.
    #[schema(format = Date)]
    pub day: String,
    /// The number of operations.
    pub operations: u64,
    /// Their price.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = f64, required = false)]
    pub price: Option<f64>,
}

/// The usage of one queue.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UsedQueue {
    /// The queue.
    pub name: String,
    /// The number of operations.
    pub operations: u64,
    /// Their price.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = f64, required = false)]
    pub price: Option<f64>,
}
