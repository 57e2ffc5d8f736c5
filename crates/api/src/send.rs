//! Sending messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{
    ToSchema,
    openapi::{
        ObjectBuilder,
        schema::{AdditionalProperties, Schema, SchemaType, Type},
    },
};

use crate::{
    error::{Code, Problem},
    fields::{optional_integer, present},
    lenient::{optional_object, optional_objects, or_default},
    messages::MessageState,
};

/// One message, or a batch in `messages`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMessages {
    /// A batch of messages. Excludes all other fields.
    #[serde(
        default,
        deserialize_with = "optional_objects",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Vec<NewMessage>, required = false, min_items = 1, max_items = 100)]
    pub messages: Option<Vec<NewMessage>>,
    /// Any JSON value.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Value, required = false)]
    pub body: Option<Box<RawValue>>,
    /// See `NewMessage`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, format = Byte)]
    pub body_base64: Option<String>,
    /// See `NewMessage`.
    #[serde(
        default,
        alias = "delay_seconds",
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, maximum = 4_294_967_295_i64)]
    pub delay_s: Option<u32>,
    /// See `NewMessage`.
    #[serde(
        default,
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, maximum = 4_294_967_295_i64)]
    pub priority: Option<u32>,
    /// See `NewMessage`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, min_length = 1, max_length = 128)]
    pub key: Option<String>,
    /// See `NewMessage`.
    #[serde(
        default,
        deserialize_with = "optional_object",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(schema_with = labels, required = false)]
    pub labels: Option<BTreeMap<String, String>>,
    /// See `NewMessage`.
    #[serde(
        default,
        deserialize_with = "optional_object",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Dedup, required = false)]
    pub dedup: Option<Dedup>,
    /// See `NewMessage`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, min_length = 1, max_length = 255)]
    pub dedup_id: Option<String>,
}

/// A message to send.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMessage {
    /// Any JSON value, up to 128 KiB or `body_bytes_max`, whichever is more. Its text is stored
    /// unchanged.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Value, required = false)]
    pub body: Option<Box<RawValue>>,
    /// Instead of `body`: arbitrary bytes, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, format = Byte)]
    pub body_base64: Option<String>,
    /// Seconds before the message becomes ready.
    #[serde(
        default,
        alias = "delay_seconds",
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, maximum = 4_294_967_295_i64)]
    pub delay_s: Option<u32>,
    /// Lower values are delivered first. Default: 1024.
    #[serde(
        default,
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, maximum = 4_294_967_295_i64)]
    pub priority: Option<u32>,
    /// The message group, for FIFO ordering, concurrency limits and fairness (see `per_key`). Up to
    /// 128 bytes of UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, min_length = 1, max_length = 128)]
    pub key: Option<String>,
    /// Labels for filtering.
    #[serde(
        default,
        deserialize_with = "optional_object",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(schema_with = labels, required = false)]
    pub labels: Option<BTreeMap<String, String>>,
    /// Deduplication settings: of two messages with the same ID, only one is kept.
    #[serde(
        default,
        deserialize_with = "optional_object",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Dedup, required = false)]
    pub dedup: Option<Dedup>,
    /// Shorthand for `dedup` with this `id`. Up to 255 bytes of UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, min_length = 1, max_length = 255)]
    pub dedup_id: Option<String>,
}

/// Deduplication settings.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Dedup {
    /// The deduplication ID. Up to 255 bytes of UTF-8.
    #[schema(min_length = 1, max_length = 255)]
    pub id: String,
    /// How long duplicates are ignored.
    #[serde(default, deserialize_with = "or_default")]
    pub mode: DedupMode,
    /// The length of the window in seconds, for the mode `window`. Default: 600.
    #[serde(
        default,
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, minimum = 1, maximum = 86_400)]
    pub window_s: Option<u32>,
    /// For the mode `latest`: this send restarts the delay of the pending message, up to this many
    /// seconds after the first send. Default: the due time stays.
    #[serde(
        default,
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, minimum = 1, maximum = 86_400)]
    pub max_wait_s: Option<u32>,
}

/// How long duplicates are ignored. Deduplication also ends when the message is dead, deleted or
/// moved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DedupMode {
    /// For `window_s` seconds.
    #[default]
    Window,
    /// Until the first delivery.
    UntilStarted,
    /// Until the message is acknowledged.
    UntilDone,
    /// Never: the new message replaces one that has not been delivered yet.
    Latest,
}

/// The result of a send.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SentMessages {
    /// One result per message, in request order.
    pub messages: Vec<SentMessage>,
    /// The number of messages that were ignored as duplicates.
    pub duplicates: usize,
    /// The number of refused messages. All others were accepted.
    pub refused: usize,
}

/// The result for one message.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SentMessage {
    /// The ID of the new message, or of the original if this one is a duplicate.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub id: Option<String>,
    /// Whether the message was accepted.
    pub status: SendStatus,
    /// The ID of the message that this one has replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub replaced: Option<String>,
    /// For a duplicate, the state of the original. Omitted if it is done.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = MessageState, required = false)]
    pub state: Option<MessageState>,
    /// Why the message was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Code, required = false)]
    pub code: Option<Code>,
    /// The explanation of a refusal, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub detail: Option<String>,
}

/// Whether a message was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SendStatus {
    /// It was stored.
    New,
    /// It was ignored as a duplicate.
    Duplicate,
    /// It was stored in place of a pending message with the same deduplication ID.
    Replaced,
    /// It was refused.
    Refused,
}

/// The JSON schema of labels.
pub(crate) fn labels() -> Schema {
    let value = ObjectBuilder::new()
        .schema_type(Type::String)
        .max_length(Some(512));
    ObjectBuilder::new()
        .schema_type(SchemaType::new(Type::Object))
        .description(Some(
            "Labels for filtering. Names and values may total 512 bytes",
        ))
        .additional_properties(Some(AdditionalProperties::from(Schema::from(
            value.build(),
        ))))
        .max_properties(Some(8))
        .build()
        .into()
}

impl NewMessages {
    /// Returns the messages of the request, whether it has a single one or a batch.
    pub fn into_messages(self) -> Result<Vec<NewMessage>, Problem> {
        let Self {
            messages,
            body,
            body_base64,
            delay_s,
            priority,
            key,
            labels,
            dedup,
            dedup_id,
        } = self;
        // A request holds either one message or a `messages` batch. Generated clients fill the
        // unused fields with `"body": null`, `"labels": {}` or `"messages": []`, so these values do
        // not count as mixing the two forms.
        let has_body =
            body_base64.is_some() || body.as_ref().is_some_and(|body| body.get() != "null");
        let Some(messages) = messages.filter(|batch| !(batch.is_empty() && has_body)) else {
            if body.is_none() && body_base64.is_none() {
                return Err(Problem::contradiction("body", "a message requires a body"));
            }
            return Ok(vec![NewMessage {
                body,
                body_base64,
                delay_s,
                priority,
                key,
                labels,
                dedup,
                dedup_id,
            }]);
        };
        let is_batch_only = !has_body
            && delay_s.or(priority).is_none()
            && key.or(dedup_id).is_none()
            && labels.is_none_or(|labels| labels.is_empty())
            && dedup.is_none();
        if is_batch_only {
            Ok(messages)
        } else {
            Err(Problem::contradiction(
                "messages",
                "`messages` cannot be combined with other fields: set them on each message",
            ))
        }
    }
}
