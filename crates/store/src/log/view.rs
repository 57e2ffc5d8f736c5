//! The in-memory state of the log.

use super::tail::Tail;
use super::{Entry, LogId, Vote};

/// The log as Raft sees it, including appends, truncations and purges that are not synced yet.
pub(super) struct LogView {
    /// The index of the first entry, or of the next one if the log is empty.
    pub(super) first: u64,
    pub(super) purged: Option<LogId>,
    /// The last entry, or the purge point if the log is empty.
    pub(super) last: Option<LogId>,
    /// The latest commit position that Raft has reported. It may not be stored yet.
    pub(super) committed: Option<LogId>,
    /// The latest vote that is synced.
    pub(super) vote: Option<Vote>,
    pub(super) tail: Tail<Entry>,
    /// Counts truncations and purges, so that a reader can detect one that happened during its disk
    /// read.
    pub(super) removal_count: u64,
}

impl LogView {
    /// Returns the index of the next entry to be appended.
    pub(super) fn end(&self) -> u64 {
        index_after(&self.last)
    }

    /// Whether the log has neither entries nor a purge point.
    pub(super) fn is_pristine(&self) -> bool {
        self.last.is_none()
    }
}

/// Returns the index that follows `id`, or 0 for `None`.
pub(super) fn index_after(id: &Option<LogId>) -> u64 {
    id.as_ref().map_or(0, |id| id.index + 1)
}
