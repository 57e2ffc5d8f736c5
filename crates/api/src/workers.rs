//! Workers, and the messages that they have in flight.

use http::HeaderName;
use serde::{Deserialize, Serialize};
use trellis_queue::WorkerInfo;
use trellis_types::GroupId;
use utoipa::{IntoParams, ToSchema};

use crate::fields::present;

/// The header with which a worker names itself.
pub const WORKER_NAME: HeaderName = HeaderName::from_static("trellis-worker");
/// The most workers in one list.
pub const LISTED_WORKERS_MAX: usize = 1_000;
/// The most messages, and the most queues, that are listed for one worker.
pub const LISTED_PER_WORKER_MAX: usize = 20;

/// Identifies a worker. Connections with the same values in all fields count as one worker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Worker {
    /// How it receives messages.
    pub protocol: Protocol,
    /// Its IP address, or the host of a webhook receiver. Empty for a Unix socket, or if it is
    /// unknown.
    pub address: String,
    /// The name in its `Trellis-Worker` header.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schema(required = false)]
    pub name: String,
    /// The name of its token.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schema(required = false)]
    pub token: String,
}

/// How a worker receives messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// The beanstalkd protocol.
    Beanstalk,
    /// HTTP pulls.
    Http,
    /// A WebSocket.
    WebSocket,
    /// Webhooks.
    Webhook,
    /// The SQS protocol.
    Sqs,
    /// Not recorded, as below feature level 3.
    #[serde(other)]
    Unknown,
}

impl Worker {
    /// The placeholder for workers whose identity was not recorded.
    pub const UNKNOWN: Self = Self {
        protocol: Protocol::Unknown,
        address: String::new(),
        name: String::new(),
        token: String::new(),
    };
}

impl From<&WorkerInfo> for Worker {
    fn from(worker: &WorkerInfo) -> Self {
        Self {
            protocol: match worker.protocol {
                trellis_queue::Protocol::Beanstalk => Protocol::Beanstalk,
                trellis_queue::Protocol::Http => Protocol::Http,
                trellis_queue::Protocol::WebSocket => Protocol::WebSocket,
                trellis_queue::Protocol::Webhook => Protocol::Webhook,
                trellis_queue::Protocol::Sqs => Protocol::Sqs,
            },
            address: worker.address.clone(),
            name: worker.name.clone(),
            token: worker.token.clone(),
        }
    }
}

/// The query of a list of workers.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct WorkerQuery {
    /// Only the workers of this queue or plain tube.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = String, required = false, min_length = 1, max_length = 200, pattern = "^[A-Za-z0-9+/;.$_()][A-Za-z0-9+/;.$_()-]*$")]
    pub queue: Option<String>,
    /// Maximum number of results. Default: 100.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = u32, required = false, minimum = 1, maximum = 1_000)]
    pub limit: Option<usize>,
}

/// Workers that hold messages, wait for them or poll for them.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Workers {
    /// The workers, longest-running delivery first.
    pub workers: Vec<ActiveWorker>,
    /// Whether the list is incomplete: it exceeds `limit`, a node did not respond, or only 100,000
    /// deliveries or watched tubes were examined.
    pub more: bool,
    /// Shards that did not respond, whose data is missing. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<u16>, required = false)]
    pub silent_groups: Vec<GroupId>,
}

/// A worker and its current activity.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ActiveWorker {
    /// The worker's identity.
    pub worker: Worker,
    /// Whether this entry stands for beanstalkd connections that have ended while they held jobs.
    /// Omitted if it is false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub disconnected: bool,
    /// Up to 20 queues in which the worker holds messages, waits for them or polls for them.
    pub queues: Vec<String>,
    /// The number of its connections that wait for a message.
    pub waiting: u64,
    /// The number of its open beanstalkd connections that have polled for a job in the last minute.
    #[serde(default)]
    pub polling: u64,
    /// The number of messages that it holds.
    pub in_flight: u64,
    /// Up to 20 of the messages that it holds, longest-running first.
    pub messages: Vec<HeldMessage>,
}

/// A message that a worker holds.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct HeldMessage {
    /// The message ID.
    pub id: String,
    /// Its queue or plain tube.
    pub queue: String,
    /// When the delivery began.
    #[schema(format = DateTime)]
    pub since: String,
    /// Milliseconds since the delivery began.
    pub running_ms: u64,
    /// If its worker is disconnected, the milliseconds until the message is ready again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub returns_in_ms: Option<u64>,
}
