//! Raft snapshots: immutable copies of the stored state at one applied index.
//!
//! A snapshot is a directory with a RocksDB checkpoint in `data/`, and a `manifest` that lists the
//! files with their checksums. A checkpoint hard-links the state's table and blob files, so it
//! initially takes almost no additional space.
//!
//! A snapshot is built or received in a temporary directory. Its manifest is written last, and a
//! rename then makes it the current snapshot. The previous one is deleted when its last reader has
//! finished. Snapshots are sent file by file, and the receiver verifies them before its own state
//! is replaced.
//!
//! The position and membership of a snapshot are always read from its own files. See design 10.3 to
//! 10.5, 10.10 and 10.11.

mod directory;
mod incoming;
mod linked_copy;
mod manifest;
mod rate_limiter;
mod stored;

pub(crate) use directory::SnapshotDir;
pub(crate) use incoming::{IncomingSnapshot, StagedSnapshot};
pub(crate) use rate_limiter::RateLimiter;
pub(crate) use stored::data_path_of;
