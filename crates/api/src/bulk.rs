//! Selections of messages, and actions on them.

use serde::{Deserialize, Serialize};
use trellis_types::limits::BULK_MESSAGES_MAX;
use utoipa::ToSchema;

use crate::{
    fields::present,
    messages::{Message, MessageState},
    search::{Filter, FilterSchema},
};

/// The messages to select.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSelection {
    /// The state of the messages. Default: all states except `in_flight`.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = MessageState, required = false)]
    pub state: Option<MessageState>,
    /// Conditions on the messages.
    #[serde(default)]
    #[schema(value_type = FilterSchema, required = false)]
    pub filter: Filter,
    /// Confirms that the filter is intentionally empty.
    #[serde(default)]
    pub all: bool,
}

/// Selected messages.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Selection {
    /// An opaque token for `actions` and for deleting the queue. It excludes messages that arrive
    /// later.
    pub selection: String,
    /// The number of selected messages.
    pub count: u64,
    /// The part of `count` that is buried in this queue. `move` skips those messages unless the
    /// selection has the state `dead`.
    #[serde(default)]
    pub buried: u64,
    /// Whether `count` is a lower bound, because counting took too long.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = bool, required = false)]
    pub at_least: Option<bool>,
    /// Up to five of the messages.
    pub sample: Vec<Message>,
    /// When the selection expires.
    #[schema(format = DateTime)]
    pub expires_at: String,
}

/// A message ID, with or without `msg_`, or the UUID that SQS clients see.
#[derive(ToSchema)]
#[schema(pattern = "^((msg_)?[0-9]{1,19}|[0-9a-f]{8}-[0-9a-f]{4}(-8[0-9a-f]{3}){2}-[0-9a-f]{12})$")]
pub(crate) struct MessageIdSchema(#[expect(dead_code, reason = "only describes a schema")] String);

/// An action on messages. Specify exactly one of `selection`, `ids` and `all`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Action {
    /// The action.
    pub action: Verb,
    /// A selection token.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false)]
    pub selection: Option<String>,
    /// Message IDs.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Vec<MessageIdSchema>, inline, required = false, max_items = 250)]
    pub ids: Option<Vec<String>>,
    /// For `ids`: skip the messages that are not in this state. The queue's messages in its
    /// dead-letter queue are `dead`.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = MessageState, required = false)]
    pub state: Option<MessageState>,
    /// All dead messages, for `retry` and `redrive`.
    #[serde(default)]
    pub all: bool,
    /// For `move`: the target queue.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false, min_length = 1, max_length = 200,
        pattern = "^[A-Za-z0-9+/;.$_()][A-Za-z0-9+/;.$_()-]*$")]
    pub to: Option<String>,
    /// For `delete`: include messages in flight.
    #[serde(default)]
    pub in_flight: bool,
}

/// An action on messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verb {
    /// Delete the messages.
    Delete,
    /// Make them ready and reset their failures. Messages in the dead-letter queue return to this
    /// queue.
    Retry,
    /// Return dead letters to their source queues. Also works on a dead-letter queue.
    Redrive,
    /// Move them to another queue or plain tube. A buried message becomes ready there, so it is
    /// moved only if `ids` names it or the selection has the state `dead`.
    Move,
    /// Make jobs in flight ready if no connected worker holds them. This counts no failure. If a
    /// job's worker is still running, the job runs twice.
    Release,
}

/// The progress of an action.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Progress {
    /// The number of messages that this request changed.
    pub done: u64,
    /// An estimate of the remaining messages. Repeat the request with `selection` until it is 0.
    pub left: u64,
    /// The selection of the remaining messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub selection: Option<String>,
    /// The messages that this request has found and left unchanged, by reason. With `ids`, it
    /// covers every such ID. With a selection, it omits the messages that are no longer selected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub skipped: Vec<Skipped>,
}

/// The messages that an action has skipped for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Skipped {
    /// The reason.
    pub reason: SkipReason,
    /// For `source_closed` and `source_missing`: the name of that queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub source: Option<String>,
    /// The number of messages.
    pub count: u64,
    /// The IDs of up to 250 of them. Empty for the reason `changed`.
    pub ids: Vec<String>,
}

impl Skipped {
    /// Messages whose IDs are not known.
    pub fn counted(reason: SkipReason, count: u64) -> Self {
        Self {
            reason,
            source: None,
            count,
            ids: Vec::new(),
        }
    }

    /// Adds these messages to the entry of `all` that has the same reason and source.
    pub fn add_to(self, all: &mut Vec<Self>) {
        let is_same =
            |other: &&mut Self| other.reason == self.reason && other.source == self.source;
        match all.iter_mut().find(is_same) {
            Some(entry) => {
                entry.count += self.count;
                entry.ids.extend(self.ids);
                entry.ids.truncate(BULK_MESSAGES_MAX);
            }
            None if self.count > 0 => all.push(self),
            None => {}
        }
    }
}

/// Why an action has skipped a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SkipReason {
    /// The queue has no such message.
    NotFound,
    /// It is not in the `state` that the request names.
    OtherState,
    /// A worker holds it.
    InFlight,
    /// It is a dead letter, and a worker of its dead-letter queue holds it.
    InFlightElsewhere,
    /// It is buried, and the move has not asked for buried messages.
    Buried,
    /// It is not a dead letter, so it has no queue to return to.
    NotDeadLetter,
    /// It is not in flight, or its worker is connected or has a lease.
    NotOrphaned,
    /// The queue to which it would return is closed.
    SourceClosed,
    /// The queue to which it would return does not exist.
    SourceMissing,
    /// It is already in the target queue.
    InTarget,
    /// It changed its state or left the queue during the action.
    Changed,
    /// A reason that only a later release knows.
    #[serde(other)]
    Unknown,
}
