//! The requests and responses of Adf, independent of their encoding.

use std::fmt;

use bytes::Bytes;
use trellis_types::TubeName;

/// The size of the largest body that fits the 16-bit length field of the binary format.
pub(super) const BINARY_BODY_BYTES_MAX: usize = u16::MAX as usize;

/// The operation of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Adds a message at the left end, from which messages are pulled.
    LeftPush,
    /// Adds a message at the right end.
    RightPush,
    /// Acknowledges a pulled message, which deletes it.
    Delete,
    /// Takes the message at the left end, or waits for one.
    Pull,
    /// Removes all messages from the queue.
    Clear,
    /// Returns the number of messages in the queue.
    Count,
    /// Returns a pulled message to the left end.
    LeftCancel,
    /// Returns a pulled message to the right end.
    RightCancel,
    CreateQueue,
    DeleteQueue,
}

/// The actions and their JSON names. An action's binary code is its index plus 1.
const ACTIONS: [(Action, &str); 10] = [
    (Action::LeftPush, "lpush"),
    (Action::RightPush, "rpush"),
    (Action::Delete, "delete"),
    (Action::Pull, "pull"),
    (Action::Clear, "clear"),
    (Action::Count, "count"),
    (Action::LeftCancel, "lcancel"),
    (Action::RightCancel, "rcancel"),
    (Action::CreateQueue, "createqueue"),
    (Action::DeleteQueue, "deletequeue"),
];

impl Action {
    /// Returns the action with this protocol name, such as `lpush`.
    pub fn parse(action_name: &str) -> Option<Self> {
        let found = ACTIONS.iter().find(|(_, name)| *name == action_name);
        found.map(|(action, _)| *action)
    }

    pub(super) fn from_code(code: u8) -> Option<Self> {
        let index = usize::from(code).checked_sub(1)?;
        ACTIONS.get(index).map(|(action, _)| *action)
    }

    pub(super) fn name(self) -> &'static str {
        let found = ACTIONS.iter().find(|(action, _)| *action == self);
        found.map_or("", |(_, name)| name)
    }

    pub(super) fn code(self) -> u8 {
        let entry = (1..).zip(ACTIONS).find(|(_, (action, _))| *action == self);
        entry.map_or(0, |(code, _)| code)
    }

    /// Whether a request with this action carries a message body.
    pub fn is_push(self) -> bool {
        matches!(self, Self::LeftPush | Self::RightPush)
    }
}

/// A validated request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub action: Action,
    /// The client's ID for this request. For `delete`, `lcancel` and `rcancel`, it is the ID of the
    /// earlier pull.
    pub id: String,
    pub queue: TubeName,
    /// The message body of a push; empty for other actions.
    pub body: Bytes,
}

/// The result of a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Success {
    /// The response carries no data.
    Empty,
    /// The ID of the pushed message.
    Pushed(u64),
    /// The number of messages that were counted or cleared.
    Count(u64),
    /// The message that a pull received.
    Pulled {
        body: Bytes,
        /// The number of earlier deliveries of the message.
        duplications: u32,
        message_id: u64,
    },
}

/// A message body cannot be represented in the client's encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyEncodingError {
    /// JSON can carry only UTF-8 text.
    NotUtf8,
    /// The body has this many bytes, which exceeds the 16-bit length field of the binary format.
    TooLong(usize),
}

impl fmt::Display for BodyEncodingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotUtf8 => f.write_str(
                "the body is not valid UTF-8 and cannot be sent as JSON: pull it in the binary format",
            ),
            Self::TooLong(bytes) => {
                let max = BINARY_BODY_BYTES_MAX;
                write!(
                    f,
                    "the body has {bytes} bytes, but the binary format is limited to {max}: pull it as JSON"
                )
            }
        }
    }
}

/// The action as the client sent it. An unknown one is kept so that the error response can echo it.
#[derive(Debug)]
pub(super) enum RawAction {
    Known(Action),
    UnknownCode(u8),
    UnknownName(String),
}

/// The unvalidated fields of a frame whose request ID was readable.
pub(super) struct RequestFields {
    pub(super) action: RawAction,
    pub(super) id: String,
    pub(super) queue: String,
    pub(super) body: Bytes,
    /// The reason why the remaining fields could not be decoded, if any.
    pub(super) error: Option<String>,
}

/// The fields of a request that every response echoes.
pub(super) struct ResponseHeader<'a> {
    pub(super) action: &'a RawAction,
    pub(super) id: &'a str,
    pub(super) queue: &'a str,
}
