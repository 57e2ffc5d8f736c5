//! Messages in responses.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use trellis_queue::managed::{DeadLetterReason, Phase};
use trellis_types::GroupId;
use utoipa::{IntoParams, ToSchema};

use crate::{
    attributes::{MessageAttribute, SqsMetadata},
    exit::Exit,
    fields::present,
    job,
    workers::Worker,
};

/// Lists and searches omit bodies that are longer than this, unless the encoding is base64.
const LISTED_BODY_BYTES_MAX: usize = 4 * 1_024;

/// A message. Fields that do not apply are omitted.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Message {
    /// The message ID, which is the same for all deliveries.
    pub id: String,
    /// The job's class or task, if its body has a well-known format. Omitted for the worker that
    /// pulls it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub name: Option<String>,
    /// The job's decoded arguments, in responses about one message. A PHP object has its class in
    /// `__class`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Value, required = false)]
    pub arguments: Option<Box<RawValue>>,
    /// The decoded arguments as one human-readable line of up to 200 bytes, without the framework's
    /// own properties. Empty if the job has no arguments, and omitted if they cannot be decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub arguments_summary: Option<String>,
    /// The queue, in lists that span several queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub queue: Option<String>,
    /// The current state. Omitted for a finished message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = MessageState, required = false)]
    pub state: Option<MessageState>,
    /// Identifies this delivery when it is settled. Returned only to the worker that pulled it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub lease_id: Option<String>,
    /// The body, if it is JSON, without the whitespace around it. Half of a surrogate pair is
    /// replaced with U+FFFD, and `body_base64` is then present too.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Value, required = false)]
    pub body: Option<Box<RawValue>>,
    /// The exact bytes of the body, if it is not JSON, if `body` was altered, or if `encoding` is
    /// `base64`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub body_base64: Option<String>,
    /// The size of the body. Lists omit bodies over 4 KiB, unless `encoding` is `base64`.
    pub body_bytes: u32,
    /// The number of deliveries, including this one.
    pub attempt: u32,
    /// The number of failures that count toward `max_retries`.
    pub failures: u32,
    /// The remaining retries. Omitted if they are unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u32, required = false)]
    pub failures_left: Option<u32>,
    /// The error of the last failure.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schema(required = false)]
    pub error: String,
    /// Lower values are delivered first.
    pub priority: u32,
    /// When the message was sent.
    #[schema(format = DateTime)]
    pub sent_at: String,
    /// Milliseconds until a delayed message becomes ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub ready_in_ms: Option<u64>,
    /// Milliseconds until this delivery times out.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub lease_ends_in_ms: Option<u64>,
    /// Whether the job is in flight although its beanstalkd worker has lost its connection. Omitted
    /// if it is false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub orphaned: bool,
    /// The message key.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub key: Option<String>,
    /// The labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    pub labels: BTreeMap<String, String>,
    /// The attributes of a message that was sent over the SQS protocol. Omitted whenever the body
    /// is.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    pub attributes: BTreeMap<String, MessageAttribute>,
    /// The origin of a dead letter.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Died, required = false)]
    pub died: Option<Died>,
    /// The connection that has reserved the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Holder, required = false)]
    pub held_by: Option<Holder>,
    /// When the current delivery began.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, format = DateTime)]
    pub held_since: Option<String>,
    /// The worker that has it. Omitted if that is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Worker, required = false)]
    pub worker: Option<Worker>,
    /// How it left the queue, if it comes from history.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Exit, required = false)]
    pub finished: Option<Exit>,
    /// Whether this finished job cannot be retried or resent, because its `retryUntil` in Laravel
    /// has passed. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub past_deadline: bool,
    /// Those of a search's `uuids` that the body contains. Omitted in other responses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub uuids: Vec<String>,
}

impl Message {
    /// As [`Self::set_content`], for a list: it adds the name and a summary of the arguments, and
    /// omits a long body unless `encoding` asks for exact bytes.
    pub fn set_summary(&mut self, body: &[u8], trailer: &[u8], encoding: Encoding) {
        self.name = job::name_of(body);
        self.arguments_summary = job::arguments_summary_of(body);
        if encoding == Encoding::Base64 || body.len() + trailer.len() <= LISTED_BODY_BYTES_MAX {
            self.set_content(body, trailer, encoding);
        }
    }

    /// As [`Self::set_content`], but it adds the name and the arguments.
    pub fn set_details(&mut self, body: &[u8], trailer: &[u8], encoding: Encoding) {
        (self.name, self.arguments) = (job::name_of(body), job::arguments_of(body));
        self.arguments_summary = job::arguments_summary_of(body);
        self.set_content(body, trailer, encoding);
    }

    /// Returns the number of failures to show to users. For a dead letter that has not failed in
    /// its current queue, this is the number from its source queue. If the worker reported an error
    /// and deleted the job, that last attempt is added, because `failures` omits it.
    pub fn shown_failures(&self) -> u32 {
        let died = self.died.as_ref().filter(|_| self.failures == 0);
        let ended_with_error = self
            .finished
            .as_ref()
            .is_some_and(|exit| exit.failed || exit.retried_as_copy);
        died.map_or(self.failures, |died| died.failures)
            .saturating_add(ended_with_error.into())
    }

    /// Sets the body, and the SQS message attributes that are stored in the body's `trailer`.
    pub fn set_content(&mut self, body: &[u8], trailer: &[u8], encoding: Encoding) {
        self.set_body(body, encoding);
        self.attributes = SqsMetadata::from_trailer(trailer).attributes;
    }

    /// Sets `body` if `encoding` is automatic and the bytes are JSON, and `body_base64` otherwise.
    /// JSON is embedded as text, so numbers of any length are preserved. JSON that is nested too
    /// deeply for common parsers counts as bytes, and JSON that had to be altered gets both fields.
    pub fn set_body(&mut self, body: &[u8], encoding: Encoding) {
        let embedded = match encoding {
            Encoding::Auto => crate::embedding::embed(body),
            Encoding::Base64 => None,
        };
        let needs_bytes = embedded.as_ref().is_none_or(|found| found.is_altered);
        self.body_base64 = needs_bytes.then(|| STANDARD.encode(body));
        self.body = embedded.map(|found| found.json);
    }

    /// Returns the bytes of the body, which are empty if a list has omitted it.
    pub fn exact_body(&self) -> Result<Vec<u8>, base64::DecodeError> {
        match (&self.body_base64, &self.body) {
            (Some(encoded), _) => STANDARD.decode(encoded),
            (None, Some(json)) => Ok(json.get().into()),
            (None, None) => Ok(Vec::new()),
        }
    }
}

/// How message bodies are returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    /// JSON in `body`, anything else in `body_base64`.
    #[default]
    Auto,
    /// Always the exact bytes, in `body_base64`.
    Base64,
}

impl Encoding {
    /// Whether this is the default.
    pub fn is_auto(&self) -> bool {
        *self == Self::Auto
    }
}

/// The query of routes that return bodies.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct BodyFormat {
    /// `base64` returns the exact bytes of every body in `body_base64`. A list then includes long
    /// bodies too, and may have shorter pages.
    #[serde(default, skip_serializing_if = "Encoding::is_auto")]
    #[param(required = false, inline)]
    pub encoding: Encoding,
}

/// The state of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MessageState {
    /// Due for delivery, although its key, a pause or a limit may hold it back.
    Ready,
    /// Not yet due.
    Delayed,
    /// Delivered to a worker and not yet settled.
    InFlight,
    /// Buried, or in the dead-letter queue.
    Dead,
}

impl From<Phase> for MessageState {
    fn from(phase: Phase) -> Self {
        match phase {
            Phase::Ready => Self::Ready,
            Phase::Delayed => Self::Delayed,
            Phase::InFlight => Self::InFlight,
            Phase::Dead => Self::Dead,
        }
    }
}

impl From<MessageState> for Phase {
    fn from(state: MessageState) -> Self {
        match state {
            MessageState::Ready => Self::Ready,
            MessageState::Delayed => Self::Delayed,
            MessageState::InFlight => Self::InFlight,
            MessageState::Dead => Self::Dead,
        }
    }
}

/// The origin of a dead letter.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Died {
    /// The source queue.
    pub queue: String,
    /// Why the message became a dead letter.
    pub reason: DeathReason,
    /// When it became one.
    #[schema(format = DateTime)]
    pub at: String,
    /// The number of failures at that time.
    pub failures: u32,
}

/// Why a message became a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeathReason {
    /// It exhausted its retries.
    Attempts,
    /// A worker rejected it.
    Rejected,
}

impl From<DeadLetterReason> for DeathReason {
    fn from(reason: DeadLetterReason) -> Self {
        match reason {
            DeadLetterReason::RetriesExhausted => Self::Attempts,
            DeadLetterReason::Rejected => Self::Rejected,
        }
    }
}

/// A client connection.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Holder {
    /// The ID of the node that has the connection.
    pub node: String,
    /// The number of the connection on that node.
    pub connection: u64,
}

/// A page of messages.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Messages {
    /// In order of priority, due time or burial. Messages with a key are grouped by key.
    pub messages: Vec<Message>,
    /// The `cursor` of the next page. Omitted on the last page. An empty page need not be the last.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub next: Option<String>,
    /// The number of messages examined.
    pub examined: usize,
}

/// The query of the list of messages in flight.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct InFlightQuery {
    /// Maximum number of results. Default: 100.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = u32, required = false, minimum = 1, maximum = 100)]
    pub limit: Option<usize>,
}

/// Messages in flight.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct InFlight {
    /// The longest-running deliveries first, without bodies.
    pub messages: Vec<Message>,
    /// Whether only the oldest 100,000 messages were examined.
    pub more: bool,
    /// Shards that did not respond, whose data is missing. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<u16>, required = false)]
    pub silent_groups: Vec<GroupId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_json(body: &'static [u8]) -> String {
        let mut message = Message::default();
        message.set_body(body, Encoding::Auto);
        serde_json::to_string(&message).expect("JSON")
    }

    #[test]
    fn json_is_preserved_and_other_bodies_use_base64() {
        let exact = r#"{"n": 123456789012345678901234567890, "a":  [1.10]}"#;
        assert!(to_json(exact.as_bytes()).contains(&format!(r#""body":{exact}"#)));
        assert!(to_json(b"null").contains(r#""body":null"#));
        assert!(to_json(b"hello").contains(r#""body_base64":"aGVsbG8=""#));
        assert!(to_json(b"\"\xff\"").contains("body_base64"));
        assert!(to_json(b"").contains(r#""body_base64":"""#));
    }
}
