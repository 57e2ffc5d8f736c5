//! Moves snapshots between the state store, openraft and other nodes.

pub(crate) mod handle;
pub(crate) mod receive;
pub(crate) mod send;

/// The size of the chunks in which a snapshot is copied or sent.
pub(crate) const CHUNK_BYTES: usize = 1024 * 1024;
