//! Importing messages with their delivery history.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    attributes::SqsMetadata,
    fields::{integer, present},
    lenient::{present_object, present_objects},
    messages::DeathReason,
    send::labels,
};

/// Total size of the bodies in one import request.
pub const IMPORTED_BYTES_MAX: usize = 512 * 1024;
/// The size of a message that is imported alone. The largest SQS message fits, with the escapes in
/// its metadata.
pub const IMPORTED_MESSAGE_BYTES_MAX: usize = 2560 * 1024;
/// The size limit of an import request, which such a message fits in base64.
pub const IMPORT_REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Messages to import.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedMessages {
    /// In delivery order. An empty list only checks that the queue supports imports.
    #[serde(deserialize_with = "present_objects")]
    #[schema(max_items = 100)]
    pub messages: Vec<ImportedMessage>,
}

/// A message and its delivery history.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedMessage {
    /// The body, in base64.
    #[schema(format = Byte)]
    pub body_base64: String,
    /// Lower values are delivered first. Default: 1024.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, maximum = 4_294_967_295_i64)]
    pub priority: Option<u32>,
    /// The remaining delay, in milliseconds.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, maximum = 4_294_967_295_000_i64)]
    pub delay_ms: Option<u64>,
    /// The message's key. Up to 128 bytes of UTF-8.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false, min_length = 1, max_length = 128)]
    pub key: Option<String>,
    /// The message's labels.
    #[serde(default)]
    #[schema(schema_with = labels, required = false)]
    pub labels: BTreeMap<String, String>,
    /// Deliveries so far. A delayed message that was delivered before blocks its ordered key.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, maximum = 2_147_483_647)]
    pub attempt: Option<u32>,
    /// Failures that count toward `max_retries`.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, maximum = 2_147_483_647)]
    pub failures: Option<u32>,
    /// The last error. Up to 200 bytes of UTF-8.
    #[serde(default)]
    #[schema(max_length = 200)]
    pub error: String,
    /// Whether the message is buried.
    #[serde(default)]
    pub buried: bool,
    /// The message's own processing timeout (a beanstalkd TTR). Default: that of the queue.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, minimum = 1, maximum = 4_294_967_295_i64)]
    pub timeout_s: Option<u32>,
    /// The origin of a dead letter.
    #[serde(
        default,
        deserialize_with = "present_object",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = DeadLetterOrigin, required = false)]
    pub died: Option<DeadLetterOrigin>,
    /// The metadata of a message that was sent over the SQS protocol. It counts toward the size of
    /// the bodies.
    #[serde(
        default,
        deserialize_with = "present_object",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = SqsMetadata, required = false)]
    pub sqs: Option<SqsMetadata>,
}

/// Where and why a message died.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeadLetterOrigin {
    /// The queue that a redrive returns it to. It need not exist yet, but the caller must be
    /// allowed to send to it.
    #[schema(
        min_length = 1,
        max_length = 200,
        pattern = "^[A-Za-z0-9+/;.$_()][A-Za-z0-9+/;.$_()-]*$"
    )]
    pub queue: String,
    /// Why it died.
    pub reason: DeathReason,
    /// Milliseconds since it died.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, maximum = 4_294_967_295_000_i64)]
    pub age_ms: Option<u64>,
    /// Failures before it died.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, maximum = 2_147_483_647)]
    pub failures: Option<u32>,
}
