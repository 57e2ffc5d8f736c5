//! Adf.QueueServer's protocol: a queue with a left and a right end. Its clients ask in JSON or in bytes, and hear the same.

mod binary;
mod json;

use std::fmt;

use bytes::Bytes;
use trellis_types::{TubeName, limits};

/// What a client wants done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Put a message at the left end.
    LeftPush,
    /// Put a message at the right end.
    RightPush,
    /// A pulled message is done.
    Delete,
    /// Get the message at the left end, or wait for one.
    Pull,
    /// Remove all messages.
    Clear,
    /// Say how many there are.
    Count,
    /// A pulled message goes back to the left end.
    LeftCancel,
    /// A pulled message goes back to the right end.
    RightCancel,
    /// Make a queue.
    CreateQueue,
    /// Remove a queue.
    DeleteQueue,
}

/// Each action with its word, in the order of their codes, which begin with 1.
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
    /// The action of that word.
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

    /// Whether it brings a message.
    pub fn is_push(self) -> bool {
        matches!(self, Self::LeftPush | Self::RightPush)
    }
}

/// What a client asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// What is to be done.
    pub action: Action,
    /// Names the request; `delete`, `lcancel` and `rcancel` name that of a pull.
    pub id: String,
    /// In which queue.
    pub queue: TubeName,
    /// What is pushed; else empty.
    pub body: Bytes,
}

/// What came of a request that succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Success {
    /// It is done.
    Empty,
    /// A message is in the queue, under this number.
    Pushed(u64),
    /// So many messages.
    Count(u64),
    /// A message.
    Pulled {
        /// Its content.
        body: Bytes,
        /// How often it had been returned before.
        duplications: u32,
        /// Its number.
        message_id: u64,
    },
}

/// How a client writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// JSON in UTF-8.
    Json,
    /// Lengths and bytes.
    Binary,
}

/// A frame that is no request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// It has a request id: this is the answer.
    Invalid(Vec<u8>),
    /// Nobody can be told: the connection is of no use.
    Unreadable(&'static str),
}

/// Why a body can't be sent to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyEncodingError {
    /// JSON has only text.
    NotUtf8,
    /// The binary form has two bytes for its length.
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
    /// Longest body that a client may push.
    pub fn body_bytes_max(self) -> usize {
        match self {
            Self::Json => limits::MESSAGE_BODY_BYTES_MAX,
            Self::Binary => u16::MAX.into(),
        }
    }

    /// Reads what a client sent in one frame.
    ///
    /// # Errors
    ///
    /// [`Misread`]
    pub fn decode_request(self, frame: &[u8]) -> Result<Request, RequestError> {
        let fields = match self {
            Self::Json => json::decode(frame),
            Self::Binary => binary::decode(frame),
        };
        self.validate(fields.map_err(RequestError::Unreadable)?)
            .map_err(RequestError::Invalid)
    }

    /// A request whose parts came one by one, as over HTTP.
    ///
    /// # Errors
    ///
    /// The answer, if they make none.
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

    /// What a client hears of its request.
    ///
    /// # Errors
    ///
    /// [`Unsayable`]: the body of a pulled message does not go into this encoding.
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
        // Only a body can be unsayable, and a failure has none.
        Err(response.unwrap_or_default())
    }
}

/// An action as it was written.
#[derive(Debug)]
enum RawAction {
    Known(Action),
    UnknownCode(u8),
    UnknownName(String),
}

/// What was read of a frame that has a request id.
struct RequestFields {
    action: RawAction,
    id: String,
    queue: String,
    body: Bytes,
    /// Why the rest could not be read.
    error: Option<String>,
}

/// How each answer begins.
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
