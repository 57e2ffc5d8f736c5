//! Layer 0: the limits that keep clients from exhausting a process's memory, socket buffers, file
//! descriptors or log, and the bounded reading of text files.
//!
//! This crate parses no protocol and reads no settings. Its users choose the sizes of the budgets
//! and buffers, and decide what a refused client is told.

mod budget;
mod client_log;
mod descriptors;
mod pace;
mod socket_limits;
pub mod text;

pub use budget::{Budget, Permit};
pub use client_log::{ClientLog, sanitize};
pub use descriptors::{PortKind, descriptor_shortage, has_descriptor_for_webhook};
pub use pace::Pace;
pub use socket_limits::{SocketLimits, SocketShare};
