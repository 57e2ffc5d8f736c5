//! WebSocket handling shared by workers and Adf clients.

use std::{error::Error as _, time::Duration};

use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use tokio::time::timeout;
use trellis_service::SEND_TIMEOUT;
use trellis_types::limits;

const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of the read and write buffers.
const BUFFER: usize = 16 * 1024;

/// Limits the memory of a connection.
pub(crate) fn with_limits(upgrade: WebSocketUpgrade) -> WebSocketUpgrade {
    upgrade
        .read_buffer_size(BUFFER)
        .write_buffer_size(BUFFER)
        .max_frame_size(limits::API_REQUEST_BYTES_MAX)
        .max_message_size(limits::API_REQUEST_BYTES_MAX)
}

/// Sends a message. Returns false if the connection has failed.
pub(crate) async fn send(socket: &mut WebSocket, message: Message) -> bool {
    let sent = timeout(SEND_TIMEOUT, socket.send(message)).await;
    sent.is_ok_and(|sent| sent.is_ok())
}

/// Reads until the client closes. Dropping a socket with unread data resets it, which can discard the last frames sent.
pub(crate) async fn finish_close(mut socket: WebSocket) {
    let closed = async { while let Some(Ok(_)) = socket.recv().await {} };
    let _ = timeout(CLOSE_TIMEOUT, closed).await;
}

/// Tells the client to reconnect to another node.
pub(crate) fn going_away() -> CloseFrame {
    CloseFrame {
        code: close_code::AWAY,
        reason: "this node is not serving requests: connect to another node".into(),
    }
}

/// Tells the client why its frame could not be read.
pub(crate) fn unreadable(error: &axum::Error) -> CloseFrame {
    match error.source().and_then(|source| source.downcast_ref()) {
        Some(tungstenite::Error::Capacity(_)) => CloseFrame {
            code: close_code::SIZE,
            reason: format!(
                "a frame can have at most {} bytes",
                limits::API_REQUEST_BYTES_MAX
            )
            .into(),
        },
        _ => protocol_error("invalid WebSocket frame"),
    }
}

pub(crate) fn protocol_error(reason: &'static str) -> CloseFrame {
    CloseFrame {
        code: close_code::PROTOCOL,
        reason: reason.into(),
    }
}
