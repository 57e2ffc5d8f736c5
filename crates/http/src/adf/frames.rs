//! What travels on an Adf client's WebSocket.

use axum::{
    body::Bytes,
    extract::ws::{CloseFrame, Message},
};
use futures::FutureExt as _;
use trellis_types::limits;
use trellis_wire::adf::Encoding;

use crate::websocket::{ReadError, WebSocket, close_frame_for, protocol_error};

/// Requests that are read before the first of them is carried out: those of one kind are one command.
const READ_AHEAD_FRAMES_MAX: usize = limits::MESSAGES_PER_COMMAND_MAX;
/// Bytes of them.
const READ_AHEAD_BYTES_MAX: usize = 512 * 1024;

/// What has arrived, and how the connection ends, if it does.
#[derive(Default)]
pub(super) struct ReceivedFrames {
    pub(super) frames: Vec<Bytes>,
    pub(super) close: Option<Option<CloseFrame>>,
}

/// Takes along what has arrived by now.
pub(super) fn read_available(
    encoding: Encoding,
    first: Option<Result<Message, ReadError>>,
    socket: &mut WebSocket,
) -> ReceivedFrames {
    let mut received = ReceivedFrames::default();
    let mut next = first;
    let mut bytes = 0;
    loop {
        let frame = match (next, encoding) {
            (Some(Ok(Message::Text(text))), Encoding::Json) => Some(Bytes::from(text)),
            (Some(Ok(Message::Binary(frame))), Encoding::Binary) => Some(frame),
            (Some(Ok(Message::Ping(_) | Message::Pong(_))), _) => None,
            (Some(Ok(Message::Text(_) | Message::Binary(_))), _) => {
                let reason =
                    "/queue/json requires text frames, and /queue/bin requires binary frames";
                received.close = Some(Some(protocol_error(reason)));
                return received;
            }
            (Some(Err(error @ (ReadError::Overloaded | ReadError::TooSlow))), _) => {
                received.close = Some(Some(close_frame_for(error)));
                return received;
            }
            (Some(Err(_)), _) => {
                received.close = Some(Some(protocol_error("the frame is invalid or too long")));
                return received;
            }
            (Some(Ok(Message::Close(_))) | None, _) => {
                received.close = Some(None);
                return received;
            }
        };
        bytes += frame.as_ref().map_or(0, Bytes::len);
        received.frames.extend(frame);
        if received.frames.len() >= READ_AHEAD_FRAMES_MAX || bytes >= READ_AHEAD_BYTES_MAX {
            return received;
        }
        match socket.recv().now_or_never() {
            Some(frame) => next = frame,
            None => return received,
        }
    }
}

/// Whether the client takes it.
pub(super) async fn send_response(
    encoding: Encoding,
    socket: &mut WebSocket,
    response: Vec<u8>,
) -> bool {
    let message = match encoding {
        Encoding::Json => String::from_utf8(response).map_or_else(
            |_| Message::Close(None),
            |response| Message::Text(response.into()),
        ),
        Encoding::Binary => Message::Binary(response.into()),
    };
    socket.send(message).await
}
