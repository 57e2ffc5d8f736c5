//! Text output that several commands share.

pub(crate) mod consumer;
pub(crate) mod json;
pub(crate) mod table;
mod text;

pub use table::aligned;
pub(crate) use text::{duration, milliseconds, one_line, setting_change, unreachable_groups};
pub use text::{message_count, notice, print, value_text};
