//! The metadata of messages that were sent over the SQS protocol. It is stored as JSON in a
//! *trailer* after the body (design 16.8), so the field names are a stored format.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{fields::present, lenient::objects_by_name};

/// What an SQS client sent with a message, besides its body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SqsMetadata {
    /// The message attributes.
    #[serde(
        default,
        deserialize_with = "objects_by_name",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    #[schema(required = false)]
    pub attributes: BTreeMap<String, MessageAttribute>,
    /// The `AWSTraceHeader`.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false)]
    pub trace_header: Option<String>,
    /// The `MessageDeduplicationId`.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false)]
    pub dedup_id: Option<String>,
}

/// An SQS message attribute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MessageAttribute {
    /// `String`, `Number` or `Binary`, with an optional suffix.
    #[serde(rename = "type")]
    #[schema(pattern = "^(String|Number|Binary)(\\.[\\s\\S]*)?$")]
    pub data_type: String,
    /// The value; in base64 if the type is `Binary`.
    pub value: String,
}

impl MessageAttribute {
    /// Whether SQS clients can decode this attribute. A single invalid attribute makes a client's
    /// whole receive fail.
    pub fn is_decodable(&self) -> bool {
        match self.data_type.split('.').next() {
            Some("String" | "Number") => true,
            Some("Binary") => STANDARD.decode(&self.value).is_ok(),
            _ => false,
        }
    }
}

impl SqsMetadata {
    /// Parses the trailer of a stored body, which may be empty.
    pub fn from_trailer(trailer: &[u8]) -> Self {
        match trailer {
            [] => Self::default(),
            json => serde_json::from_slice(json).unwrap_or_default(),
        }
    }

    /// Appends the metadata to `body` as a trailer, unless it is empty. Returns the length of the
    /// trailer.
    pub fn append_to(&self, body: &mut Vec<u8>) -> u32 {
        let before = body.len();
        if *self != Self::default() {
            // Maps of strings are always valid JSON.
            let _ = serde_json::to_writer(&mut *body, self);
        }
        u32::try_from(body.len() - before).unwrap_or(u32::MAX)
    }
}
