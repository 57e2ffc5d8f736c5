//! The protocol of Adf.QueueServer, whose queues are double-ended: clients push at either end and pull from the left.
//!
//! A request is one frame in JSON or in a binary format, and its response uses the same [`Encoding`].

mod binary;
mod json;

use std::fmt;

use bytes::Bytes;
use trellis_types::{TubeName, limits};

/// The operation that a request asks for.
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

    fn from_code(code: u8) -> Option<Self> {
        let index = usize::from(code).checked_sub(1)?;
        ACTIONS.get(index).map(|(action, _)| *action)
    }

    fn name(self) -> &'static str {
        let found = ACTIONS.iter().find(|(action, _)| *action == self);
        found.map_or("", |(_, name)| name)
    }

    fn code(self) -> u8 {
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
    /// The client's ID for this request. For `delete`, `lcancel` and `rcancel`, it is the ID of the earlier pull.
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

/// The format of a client's frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// A JSON object in UTF-8.
    Json,
    /// A one-byte action code, followed by length-prefixed fields.
    Binary,
}

/// A frame is not a valid request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// The request ID was readable. Contains the encoded error response for the client.
    Invalid(Vec<u8>),
    /// The request ID was not readable, so no response is possible and the connection must be closed. Contains the
    /// reason.
    Unreadable(&'static str),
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
                let max = Encoding::Binary.body_bytes_max();
                write!(
                    f,
                    "the body has {bytes} bytes, but the binary format is limited to {max}: pull it as JSON"
                )
            }
        }
    }
}

impl Encoding {
    /// The size of the largest body that a client may push.
    pub fn body_bytes_max(self) -> usize {
        match self {
            Self::Json => limits::MESSAGE_BODY_BYTES_MAX,
            Self::Binary => u16::MAX.into(),
        }
    }

    /// Decodes and validates one frame from a client.
    pub fn decode_request(self, frame: &[u8]) -> Result<Request, RequestError> {
        let fields = match self {
            Self::Json => json::decode(frame),
            Self::Binary => binary::decode(frame),
        };
        self.validate(fields.map_err(RequestError::Unreadable)?)
            .map_err(RequestError::Invalid)
    }

    /// Validates a request whose fields arrived separately, as they do over HTTP.
    ///
    /// # Errors
    ///
    /// Returns the encoded error response if a field is invalid.
    pub fn build_request(
        self,
        action: Action,
        id: &str,
        queue: &str,
        body: Bytes,
    ) -> Result<Request, Vec<u8>> {
        self.validate(RequestFields {
            action: RawAction::Known(action),
            id: id.to_owned(),
            queue: queue.to_owned(),
            body,
            error: None,
        })
    }

    /// Encodes the response to `request`. An `Err` in `result` is the error message for the client.
    ///
    /// # Errors
    ///
    /// Fails if this encoding cannot represent the body of a pulled message.
    pub fn encode_response(
        self,
        request: &Request,
        result: &Result<Success, String>,
    ) -> Result<Vec<u8>, BodyEncodingError> {
        let header = ResponseHeader {
            action: &RawAction::Known(request.action),
            id: &request.id,
            queue: request.queue.as_str(),
        };
        match self {
            Self::Json => json::encode(&header, result.as_ref()),
            Self::Binary => binary::encode(&header, result.as_ref()),
        }
    }

    fn validate(self, fields: RequestFields) -> Result<Request, Vec<u8>> {
        let error = match fields.validate(self) {
            Ok((action, queue)) => {
                return Ok(Request {
                    action,
                    id: fields.id,
                    queue,
                    body: fields.body,
                });
            }
            Err(error) => error,
        };
        let header = ResponseHeader {
            action: &fields.action,
            id: &fields.id,
            queue: &fields.queue,
        };
        let response = match self {
            Self::Json => json::encode(&header, Err(&error)),
            Self::Binary => binary::encode(&header, Err(&error)),
        };
        // Encoding can fail only because of a body, and an error response has none.
        Err(response.unwrap_or_default())
    }
}

/// The action as the client sent it. An unknown one is kept so that the error response can echo it.
#[derive(Debug)]
enum RawAction {
    Known(Action),
    UnknownCode(u8),
    UnknownName(String),
}

/// The unvalidated fields of a frame whose request ID was readable.
struct RequestFields {
    action: RawAction,
    id: String,
    queue: String,
    body: Bytes,
    /// The reason why the remaining fields could not be decoded, if any.
    error: Option<String>,
}

/// The fields of a request that every response echoes.
struct ResponseHeader<'a> {
    action: &'a RawAction,
    id: &'a str,
    queue: &'a str,
}

impl RequestFields {
    fn validate(&self, encoding: Encoding) -> Result<(Action, TubeName), String> {
        let action = match &self.action {
            RawAction::Known(action) => *action,
            RawAction::UnknownCode(code) => return Err(format!("unknown action {code}")),
            RawAction::UnknownName(name) => return Err(format!("unknown action {name:?}")),
        };
        if let Some(reason) = &self.error {
            return Err(reason.clone());
        }
        let (length, max, unit) = match encoding {
            Encoding::Json => (self.id.chars().count(), 32, "characters"),
            Encoding::Binary => (self.id.len(), u16::MAX.into(), "bytes"),
        };
        if !(1..=max).contains(&length) {
            return Err(format!(
                "the requestid has {length} {unit}; expected 1 to {max}"
            ));
        }
        let queue = TubeName::parse(self.queue.as_bytes())
            .map_err(|error| format!("invalid queue name: {error}"))?;
        let (bytes, max) = (self.body.len(), encoding.body_bytes_max());
        if bytes > max {
            return Err(format!("the body has {bytes} bytes; the limit is {max}"));
        }
        Ok((action, queue))
    }
}
