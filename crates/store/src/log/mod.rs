//! The Raft log: its entries, the vote, the purge point and the commit position.
//!
//! The log has two layers:
//!
//! - [`LogStore`] and [`LogReader`] implement openraft's storage traits. They keep the newest
//!   entries in memory and queue all changes for one writer thread.
//! - A [`LogEngine`] stores encoded entries (*frames*) and a few *named values* atomically, and
//!   knows nothing about Raft. The only production engine is [`SegmentLog`]. The [`segments`]
//!   module describes its file format.
//!
//! An append makes its entries readable at once, and then queues them. The writer combines the
//! queued requests into one write with one sync (group commit), and only then acknowledges them, in
//! order.
//!
//! Recovery has the same two layers. The engine verifies every sector and discards a torn last
//! write. [`recovery`] then decodes every entry and checks their sequence. Any other irregularity
//! is damage, and quarantines the node.
//!
//! Invariants:
//! - An append, vote or truncation is acknowledged only after it is synced (P1).
//! - The log has no gaps, and its log IDs increase. An append that violates this stops the store.
//! - The stored commit position never exceeds the synced log (design 10.2).
//! - The log is purged only as far as the stored state is durable (design 10.3).
//! - An entry that is known to be committed is never truncated. Such a request quarantines the
//!   node.
//! - A failed write is never retried (design 10.7).
//!
//! Lock order: the view, then the watermarks. The write queue's lock is not held together with
//! either. See design 10.8.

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
pub(crate) use recovery::verified_bounds;
#[cfg(feature = "tamper")]
pub(crate) use segments::inject_torn_write;
pub(crate) use segments::{ReadOnlyLog, SegmentLog, verify_sectors};

use trellis_consensus::raft::{Entry, LogId, RaftVote as Vote};

/// The names under which the engine stores Raft's metadata. They are part of the disk format.
mod names {
    pub(super) const VOTE: &str = "vote";
    pub(super) const PURGED: &str = "purged";
    pub(super) const COMMITTED: &str = "committed";
}
