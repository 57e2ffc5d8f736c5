//! Snapshots: the state of one applied index as a folder of files that never change.
//!
//! A checkpoint of the mirror (hard links) with a manifest written last; sent file by file with
//! checksums; taken in beside the state and only then swapped for it. Source: design 10.3 to 10.5
//! and 10.11.

mod directory;
mod incoming;
mod manifest;
mod rate_limiter;
mod stored;

pub(crate) use directory::SnapshotDir;
pub(crate) use incoming::{IncomingSnapshot, StagedSnapshot};
pub(crate) use rate_limiter::RateLimiter;
