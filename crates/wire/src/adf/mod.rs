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
    pub fn parse(word: &str) -> Option<Self> {
        let found = ACTIONS.iter().find(|(_, name)| *name == word);
        found.map(|(action, _)| *action)
    }

    fn of_code(code: u8) -> Option<Self> {
        let place = usize::from(code).checked_sub(1)?;
        ACTIONS.get(place).map(|(action, _)| *action)
    }

    fn word(self) -> &'static str {
        let found = ACTIONS.iter().find(|(action, _)| *action == self);
        found.map_or("", |(_, word)| word)
    }

    fn code(self) -> u8 {
        let place = (1..).zip(ACTIONS).find(|(_, (action, _))| *action == self);
        place.map_or(0, |(code, _)| code)
    }

    /// Whether it brings a message.
    pub fn pushes(self) -> bool {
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
pub enum Done {
    /// It is done.
    Plainly,
    /// A message is in the queue, under this number.
    Pushed(u64),
    /// So many messages.
    Counted(u64),
    /// A message.
    Pulled {
        /// Its content.
        body: Bytes,
        /// How often it had been returned before.
        duplications: u32,
        /// Its number.
        message: u64,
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
pub enum Misread {
    /// It has a request id: this is the answer.
    Answer(Vec<u8>),
    /// Nobody can be told: the connection is of no use.
    Unreadable(&'static str),
}

/// Why a body can't be sent to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsayable {
    /// JSON has only text.
    NoText,
    /// The binary form has two bytes for its length.
    TooLong(usize),
}

impl fmt::Display for Unsayable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoText => f.write_str(
                "the body is not valid UTF-8 and cannot be sent as JSON: pull it in the binary format",
            ),
            Self::TooLong(bytes) => {
                let most = Encoding::Binary.body_bytes_max();
                write!(
                    f,
                    "the body has {bytes} bytes, but the binary format is limited to {most}: pull it as JSON"
                )
            }
        }
    }
}

impl Encoding {
    /// Longest body that a client may push.
    pub fn body_bytes_max(self) -> usize {
        match self {
            Self::Json => limits::MESSAGE_BYTES_MAX,
            Self::Binary => u16::MAX.into(),
        }
    }

    /// Reads what a client sent in one frame.
    ///
    /// # Errors
    ///
    /// [`Misread`]
    pub fn read(self, frame: &[u8]) -> Result<Request, Misread> {
        let parts = match self {
            Self::Json => json::read(frame),
            Self::Binary => binary::read(frame),
        };
        self.check(parts.map_err(Misread::Unreadable)?)
            .map_err(Misread::Answer)
    }

    /// A request whose parts came one by one, as over HTTP.
    ///
    /// # Errors
    ///
    /// The answer, if they make none.
    pub fn request(
        self,
        action: Action,
        id: &str,
        queue: &str,
        body: Bytes,
    ) -> Result<Request, Vec<u8>> {
        self.check(Parts {
            action: Word::Known(action),
            id: id.to_owned(),
            queue: queue.to_owned(),
            body,
            wrong: None,
        })
    }

    /// What a client hears of its request.
    ///
    /// # Errors
    ///
    /// [`Unsayable`]: the body of a pulled message does not go into this encoding.
    pub fn answer(
        self,
        request: &Request,
        said: &Result<Done, String>,
    ) -> Result<Vec<u8>, Unsayable> {
        let head = Head {
            action: &Word::Known(request.action),
            id: &request.id,
            queue: request.queue.as_str(),
        };
        match self {
            Self::Json => json::write(&head, said.as_ref()),
            Self::Binary => binary::write(&head, said.as_ref()),
        }
    }

    fn check(self, parts: Parts) -> Result<Request, Vec<u8>> {
        let wrong = match parts.sound(self) {
            Ok((action, queue)) => {
                return Ok(Request {
                    action,
                    id: parts.id,
                    queue,
                    body: parts.body,
                });
            }
            Err(wrong) => wrong,
        };
        let head = Head {
            action: &parts.action,
            id: &parts.id,
            queue: &parts.queue,
        };
        let written = match self {
            Self::Json => json::write(&head, Err(&wrong)),
            Self::Binary => binary::write(&head, Err(&wrong)),
        };
        // Only a body can be unsayable, and a failure has none.
        Err(written.unwrap_or_default())
    }
}

/// An action as it was written.
#[derive(Debug)]
enum Word {
    Known(Action),
    Code(u8),
    Text(String),
}

/// What was read of a frame that has a request id.
struct Parts {
    action: Word,
    id: String,
    queue: String,
    body: Bytes,
    /// Why the rest could not be read.
    wrong: Option<String>,
}

/// How each answer begins.
struct Head<'a> {
    action: &'a Word,
    id: &'a str,
    queue: &'a str,
}

impl Parts {
    fn sound(&self, encoding: Encoding) -> Result<(Action, TubeName), String> {
        let action = match &self.action {
            Word::Known(action) => *action,
            Word::Code(code) => return Err(format!("unknown action {code}")),
            Word::Text(word) => return Err(format!("unknown action {word:?}")),
        };
        if let Some(wrong) = &self.wrong {
            return Err(wrong.clone());
        }
        let (length, most, unit) = match encoding {
            Encoding::Json => (self.id.chars().count(), 32, "characters"),
            Encoding::Binary => (self.id.len(), u16::MAX.into(), "bytes"),
        };
        if !(1..=most).contains(&length) {
            return Err(format!(
                "the requestid has {length} {unit}; expected 1 to {most}"
            ));
        }
        let queue = TubeName::parse(self.queue.as_bytes())
            .map_err(|error| format!("invalid queue name: {error}"))?;
        let (bytes, most) = (self.body.len(), encoding.body_bytes_max());
        if bytes > most {
            return Err(format!("the body has {bytes} bytes; the limit is {most}"));
        }
        Ok((action, queue))
    }
}
