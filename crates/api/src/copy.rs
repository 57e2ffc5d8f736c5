//! Edited copies of messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{fields::optional_integer, lenient::optional_object, send::labels};

/// How a copy differs from its original. Whatever is omitted is copied.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MessageEdit {
    /// The new body, in base64. A key or label that the queue's `from_body` found in the old body
    /// is taken from the new one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, format = Byte)]
    pub body_base64: Option<String>,
    /// The new key, or an empty string for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, max_length = 128)]
    pub key: Option<String>,
    /// Labels that replace those of the original.
    #[serde(
        default,
        deserialize_with = "optional_object",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(schema_with = labels, required = false)]
    pub labels: Option<BTreeMap<String, String>>,
    /// Seconds before the copy becomes ready. Default: 0.
    #[serde(
        default,
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, maximum = 4_294_967_295_i64)]
    pub delay_s: Option<u32>,
    /// Fail with `conflict` unless the original is still an unresolved failed job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub if_unresolved: bool,
    /// Only check that the message can be copied, and return the queue of the copy.
    #[serde(default)]
    pub dry_run: bool,
}

/// The copy of a message.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct CopiedMessage {
    /// The queue or plain tube that receives the copy.
    pub queue: String,
    /// False for a plain tube, which refuses an idempotency key.
    pub managed: bool,
    /// True if the original was an unresolved failed job, which the copy resolves. Otherwise
    /// omitted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub unresolved: bool,
    /// The ID of the copy. Omitted in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub id: Option<String>,
}
