//! Reads and writes the frames of an Adf WebSocket.

use axum::{
    body::Bytes,
    extract::ws::{CloseFrame, Message},
};
use futures::FutureExt as _;
use trellis_types::limits;
use trellis_wire::adf::Encoding;

use crate::websocket::{ReadError, WebSocket, close_frame_for, protocol_error};

/// The maximum number of requests that are read before any is executed. Reading ahead lets
/// consecutive pushes or settlements share one command.
const READ_AHEAD_FRAMES_MAX: usize = limits::MESSAGES_PER_COMMAND_MAX;
/// Reading ahead also stops once the frames total this many bytes.
const READ_AHEAD_BYTES_MAX: usize = 512 * 1024;

/// The frames of one read, and whether the connection must end after them.
#[derive(Default)]
pub(super) struct ReceivedFrames {
    pub(super) frames: Vec<Bytes>,
    /// `Some` if the connection must end. It contains the close frame to send, if any.
    pub(super) close: Option<Option<CloseFrame>>,
}

/// Collects `first` and the frames that can be read after it without waiting, up to the read-ahead
/// limits.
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

/// Sends an encoded response in a text or binary frame. Returns false if the connection has failed.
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
