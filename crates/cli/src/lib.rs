//! Layer 3: the HTTP client, and the commands that need only a connection to a running node.
//!
//! Doc comments on clap arguments are the `--help` texts.

// These macros panic if a write fails. Use the functions of `output` instead.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod admin;
pub mod aliases;
pub mod args;
pub mod client;
pub mod confirm;
mod defaults;
pub mod exit;
pub mod interrupt;
pub mod outgoing;
pub mod output;
pub mod preflight;
pub mod project;
pub mod queues;
mod slips;
mod sqs_attributes;
pub mod tokens;
pub mod units;
pub mod utc;
pub mod worker;
