//! The mirror of the machine: what apply decided in memory, written behind it.
//!
//! A restart loads what was durable and replays the log from there, so nothing here needs a
//! write-ahead log; what it needs is that every state that can be found on disk is exactly that of
//! one applied index. Source: design 10.1 and 10.9.

mod archive;
mod bodies;
mod body_files;
mod families;
mod front;
mod generation;
mod loading;
mod mirror;
mod moment;
mod pointer;
mod saving;
mod shared;
mod window;
mod writer;

pub use mirror::StateMirror;
pub use saving::{BackupOrigin, Frozen};

pub(crate) use generation::Generation;
#[cfg(test)]
pub(crate) use loading::look_through_and;
pub(crate) use loading::{look_through, position_in};
pub(crate) use pointer::Pointer;
pub(crate) use window::Window;
