//! Operations on the message history, which records delivery attempts and finished messages
//! (ADR 0019).

mod render;
pub(crate) mod resend;
pub(crate) mod search;
mod text;
pub(crate) mod timeline;
