//! An in-memory log, state store and network with fault injection, for tests in this crate and
//! others.

mod log;
mod network;
mod snapshot;
mod state;

pub use log::{MemoryLog, MemoryLogReader};
pub use network::LocalNetwork;
pub use state::MemoryState;
