//! The server side of WebSocket (RFC 6455), shared by workers and Adf clients.
//!
//! It replaces axum's implementation, which keeps a buffer as large as the largest frame for the
//! life of a socket, and reads a frame before memory can be reserved for it. This one reserves
//! memory for a large message before buffering it, and otherwise keeps only a small input buffer.

mod decoder;
mod socket;
mod upgrade;

use axum::extract::ws::{CloseFrame, close_code};

pub(crate) use decoder::ReadError;
pub(crate) use socket::{BudgetAccount, WebSocket};
pub(crate) use upgrade::Upgrade;

/// The close frame that tells the client to reconnect to another node.
pub(crate) fn going_away() -> CloseFrame {
    CloseFrame {
        code: close_code::AWAY,
        reason: "the session has ended: reconnect, preferably to another node".into(),
    }
}

pub(crate) fn protocol_error(reason: &'static str) -> CloseFrame {
    CloseFrame {
        code: close_code::PROTOCOL,
        reason: reason.into(),
    }
}

/// The close frame that tells the client why its frame could not be read.
pub(crate) fn close_frame_for(error: ReadError) -> CloseFrame {
    match error {
        ReadError::TooLarge => CloseFrame {
            code: close_code::SIZE,
            reason: format!(
                "a frame can have at most {} bytes",
                decoder::MESSAGE_BYTES_MAX
            )
            .into(),
        },
        ReadError::Overloaded => CloseFrame {
            code: close_code::AWAY,
            reason: "this node is overloaded: retry later or on another node".into(),
        },
        ReadError::TooSlow => protocol_error("the frame was not received in time"),
        ReadError::Invalid | ReadError::Disconnected => protocol_error("invalid WebSocket frame"),
    }
}
