//! The raft log: entries, vote, purge point. One writer thread, group commit, an fdatasync before
//! anything is acknowledged, the newest entries in memory.
//!
//! Source: design 10.8.

mod engine;
mod ops;
mod pause_detector;
mod reader;
mod recovery;
mod segments;
mod store;
mod tail;
mod view;
mod writer;

pub use engine::{LogEngine, LogOp};
pub use reader::LogReader;
pub use store::LogStore;

pub(crate) use ops::{empty_log_ops, forced_commit_ops};
pub(crate) use segments::SegmentLog;
#[cfg(feature = "tamper")]
pub(crate) use segments::inject_torn_write;

use trellis_consensus::raft::{Entry, LogId, RaftVote as Vote};

/// Names under which the engine keeps the small values.
mod names {
    pub(super) const VOTE: &str = "vote";
    pub(super) const PURGED: &str = "purged";
    pub(super) const COMMITTED: &str = "committed";
}
