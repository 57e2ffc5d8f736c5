//! An Adf.QueueServer client that was written from the protocol's specification and shares no code
//! with `wire::adf`.
//!
//! This crate's tests, its fuzz target and the API tests against real nodes use it.

use serde_json::{Value, json};

/// The action names. An action's binary code is its index plus 1.
pub(crate) const ACTIONS: [&str; 10] = [
    "lpush",
    "rpush",
    "delete",
    "pull",
    "clear",
    "count",
    "lcancel",
    "rcancel",
    "createqueue",
    "deletequeue",
];

/// The format of the client's frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameFormat {
    /// JSON in text frames.
    Json,
    /// Length-prefixed fields in binary frames.
    Binary,
}

/// A decoded response from the server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) action: String,
    pub(crate) id: String,
    pub(crate) queue: String,
    /// `ok`, or an error message.
    pub(crate) result: String,
    pub(crate) body: Option<Vec<u8>>,
    pub(crate) duplications: Option<u64>,
    pub(crate) message: Option<u64>,
    pub(crate) count: Option<u64>,
}

impl FrameFormat {
    /// Encodes a request as a frame. `body` is ignored unless the action is a push.
    pub(crate) fn request(self, action: &str, id: &str, queue: &str, body: &[u8]) -> Vec<u8> {
        let is_push = action.ends_with("push");
        if self == Self::Json {
            let mut request = json!({"action": action, "requestid": id, "queue": queue});
            if is_push {
                request["body"] = String::from_utf8_lossy(body).into();
            }
            return request.to_string().into_bytes();
        }
        let code = ACTIONS.iter().position(|name| *name == action);
        let mut frame = vec![code.map_or(99, |code| code as u8 + 1)];
        let fields = [id.as_bytes(), queue.as_bytes(), body];
        for field in fields.iter().take(if is_push { 3 } else { 2 }) {
            frame.extend((field.len() as u16).to_be_bytes());
            frame.extend(*field);
        }
        frame
    }

    /// Decodes a response. Returns `None` if it is malformed or has trailing bytes.
    pub(crate) fn reply(self, frame: &[u8]) -> Option<Reply> {
        match self {
            Self::Json => decode_json(frame),
            Self::Binary => decode_binary(frame),
        }
    }
}

fn decode_json(frame: &[u8]) -> Option<Reply> {
    let reply: Value = serde_json::from_slice(frame).ok()?;
    let text = |name: &str| Some(reply.get(name)?.as_str()?.to_owned());
    let number = |name: &str| reply.get(name).and_then(Value::as_u64);
    Some(Reply {
        action: text("action")?,
        id: text("requestid")?,
        queue: text("queue")?,
        result: text("result")?,
        body: text("body").map(String::into_bytes),
        duplications: number("duplications"),
        message: number("messageid"),
        count: number("count"),
    })
}

fn decode_binary(frame: &[u8]) -> Option<Reply> {
    let (code, mut rest) = frame.split_first()?;
    let mut take = |bytes: usize| {
        let (taken, tail) = rest.split_at_checked(bytes)?;
        rest = tail;
        Some(taken.to_vec())
    };
    let number = |bytes: Vec<u8>| {
        bytes
            .iter()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    };
    let field = |take: &mut dyn FnMut(usize) -> Option<Vec<u8>>| {
        let length = number(take(2)?);
        take(length as usize)
    };
    let text =
        |take: &mut dyn FnMut(usize) -> Option<Vec<u8>>| String::from_utf8(field(take)?).ok();
    let index = usize::from(*code).checked_sub(1);
    let action = index.and_then(|index| ACTIONS.get(index));
    let mut reply = Reply {
        action: action.map_or_else(|| code.to_string(), |name| (*name).to_owned()),
        id: text(&mut take)?,
        queue: text(&mut take)?,
        result: text(&mut take)?,
        ..Reply::default()
    };
    match (reply.result.as_str(), reply.action.as_str()) {
        ("ok", "lpush" | "rpush") => reply.message = Some(number(take(8)?)),
        ("ok", "count" | "clear") => reply.count = Some(number(take(4)?)),
        ("ok", "pull") => {
            let length = number(take(2)?);
            reply.body = Some(take(length as usize)?);
            reply.duplications = Some(number(take(2)?));
            reply.message = Some(number(take(8)?));
        }
        _ => {}
    }
    rest.is_empty().then_some(reply)
}
