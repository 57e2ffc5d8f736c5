//! What travels on an Adf client's WebSocket.

use axum::{
    body::Bytes,
    extract::ws::{CloseFrame, Message},
};
use futures::FutureExt as _;
use trellis_types::limits;
use trellis_wire::adf::Encoding;

use crate::websocket::{ReadError, WebSocket, protocol_error, unreadable};

/// Requests that are read before the first of them is carried out: those of one kind are one command.
const AHEAD_MAX: usize = limits::MESSAGES_PER_COMMAND_MAX;
/// Bytes of them.
const AHEAD_BYTES_MAX: usize = 512 * 1024;

/// What has arrived, and how the connection ends, if it does.
#[derive(Default)]
pub(super) struct Heard {
    pub(super) frames: Vec<Bytes>,
    pub(super) end: Option<Option<CloseFrame>>,
}

/// Takes along what has arrived by now.
pub(super) fn hear(
    encoding: Encoding,
    first: Option<Result<Message, ReadError>>,
    socket: &mut WebSocket,
) -> Heard {
    let mut heard = Heard::default();
    let mut next = first;
    let mut bytes = 0;
    loop {
        let frame = match (next, encoding) {
            (Some(Ok(Message::Text(text))), Encoding::Json) => Some(Bytes::from(text)),
            (Some(Ok(Message::Binary(frame))), Encoding::Binary) => Some(frame),
            (Some(Ok(Message::Ping(_) | Message::Pong(_))), _) => None,
            (Some(Ok(Message::Text(_) | Message::Binary(_))), _) => {
                let why = "/queue/json requires text frames, and /queue/bin requires binary frames";
                heard.end = Some(Some(protocol_error(why)));
                return heard;
            }
            (Some(Err(error @ (ReadError::Overloaded | ReadError::TooSlow))), _) => {
                heard.end = Some(Some(unreadable(error)));
                return heard;
            }
            (Some(Err(_)), _) => {
                heard.end = Some(Some(protocol_error("the frame is invalid or too long")));
                return heard;
            }
            (Some(Ok(Message::Close(_))) | None, _) => {
                heard.end = Some(None);
                return heard;
            }
        };
        bytes += frame.as_ref().map_or(0, Bytes::len);
        heard.frames.extend(frame);
        if heard.frames.len() >= AHEAD_MAX || bytes >= AHEAD_BYTES_MAX {
            return heard;
        }
        match socket.recv().now_or_never() {
            Some(frame) => next = frame,
            None => return heard,
        }
    }
}

/// Whether the client takes it.
pub(super) async fn tell(encoding: Encoding, socket: &mut WebSocket, answer: Vec<u8>) -> bool {
    let message = match encoding {
        Encoding::Json => String::from_utf8(answer).map_or_else(
            |_| Message::Close(None),
            |answer| Message::Text(answer.into()),
        ),
        Encoding::Binary => Message::Binary(answer.into()),
    };
    socket.send(message).await
}
