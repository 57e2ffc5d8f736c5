//! The consumer of a queue.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::fields::integer;

/// How messages are delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConsumerKind {
    /// Workers pull them.
    #[default]
    Pull,
    /// Each message is sent to a URL as a webhook.
    Url,
    /// Workers receive batches over a WebSocket.
    Function,
}

/// The consumer to set.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewConsumer {
    /// How messages are delivered.
    pub kind: ConsumerKind,
    /// For `url`: the receiver's URL. It must be a public HTTPS endpoint unless the administrator
    /// allows its network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, required = false, max_length = 2048, format = "uri")]
    pub url: Option<String>,
    /// Sets the queue's `concurrency`. A queue without a limit gets 10 with a new webhook.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, minimum = 1, maximum = 4_294_967_295_i64)]
    pub concurrency: Option<u32>,
    /// The signing secret: `whsec_` followed by 24 to 64 bytes in base64. If omitted, the current
    /// secret is kept or a new one is generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, required = false,
             pattern = "^whsec_([A-Za-z0-9+/]{4}){8,20}([A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=|([A-Za-z0-9+/]{4})?([A-Za-z0-9+/][AQgw]==)?)$")]
    pub secret: Option<String>,
    /// For `url`: how many seconds an outage of the receiver costs no retries. Timeouts, and 5xx
    /// responses that do not report an outage, such as 500, still count until the circuit breaker
    /// opens. 0 counts every failure. If omitted, the current value is kept; the default is one
    /// day.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, maximum = 2_592_000)]
    pub outage_grace_s: Option<u32>,
    /// For `url`: up to 16 headers, with 8 KiB in total, to send with every webhook. They replace
    /// the current ones. If omitted, the current ones are kept, and a URL with another scheme, host
    /// or port is refused while there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = BTreeMap<String, String>, required = false)]
    pub headers: Option<BTreeMap<String, String>>,
    /// For `url`: text that precedes the message ID in `webhook-id`, such as `eu-` for `eu-msg_41`.
    /// If omitted, a new webhook gets a random prefix, and an existing one keeps its own. An empty
    /// string means no prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, required = false, max_length = 32, pattern = "^[A-Za-z0-9_-]*$")]
    pub id_prefix: Option<String>,
}

/// The consumer of a queue.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Consumer {
    /// How messages are delivered.
    pub kind: ConsumerKind,
    /// The version, also sent as the ETag. It is that of the queue, so it changes with the queue's
    /// settings too.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub version: Option<u64>,
    /// The receiver's URL. Its path and query are shown only to callers with the `admin` permission
    /// on the queue.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schema(required = false)]
    pub url: String,
    /// Why delivery has stopped. Set the consumer again to restart it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub stopped: Option<String>,
    /// Seconds until this node's open circuit breaker allows the next trial delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub rests_s: Option<u64>,
    /// For `url`: how many seconds an outage of the receiver costs no retries.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u32, required = false)]
    pub outage_grace_s: Option<u32>,
    /// The names of the custom headers. Their values are never returned.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub headers: Vec<String>,
    /// The text that precedes the message ID in `webhook-id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub id_prefix: Option<String>,
    /// The latest error of a delivery, until one succeeds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub last_error: Option<String>,
    /// The signing secret. Returned only when it is generated.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub secret: Option<String>,
}

/// Options for rotating a secret.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Rotation {
    /// Seconds for which webhooks are also signed with the old secret. Default: one day.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, maximum = 2_592_000)]
    pub overlap_s: Option<u32>,
}
