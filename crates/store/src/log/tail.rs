//! The in-memory cache of the newest log entries.

use std::collections::VecDeque;

/// The newest entries, with consecutive indexes. Replication and `apply` normally read only these.
///
/// The entry type is generic so that tests need no Raft entries.
pub(crate) struct Tail<E> {
    /// The index of the first entry, or of the next one to be pushed if the tail is empty.
    first: u64,
    /// Each entry with its encoded size.
    entries: VecDeque<(E, usize)>,
    bytes: usize,
}

impl<E: Clone> Tail<E> {
    pub(crate) fn new(first: u64) -> Self {
        Self {
            first,
            entries: VecDeque::new(),
            bytes: 0,
        }
    }

    /// Returns the index of the first entry, or of the next one to be pushed if the tail is empty.
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn push(&mut self, entry: E, bytes: usize) {
        self.bytes += bytes;
        self.entries.push_back((entry, bytes));
    }

    /// Returns the entries in `start..end` that fit in `bytes_max`, but at least the first. `start`
    /// must not precede the tail.
    pub(crate) fn read(&self, start: u64, end: u64, bytes_max: usize) -> Vec<E> {
        let skip = usize::try_from(start.saturating_sub(self.first)).unwrap_or(usize::MAX);
        let count = usize::try_from(end.saturating_sub(start)).unwrap_or(usize::MAX);
        let mut bytes = 0usize;
        self.entries
            .iter()
            .skip(skip)
            .take(count)
            .take_while(|(_, size)| {
                let first = bytes == 0;
                bytes = bytes.saturating_add((*size).max(1));
                first || bytes <= bytes_max
            })
            .map(|(entry, _)| entry.clone())
            .collect()
    }

    /// Drops the oldest entries until at most `bytes_max` bytes remain. Entries from `synced_end`
    /// on are kept, because they cannot be read from disk yet.
    pub(crate) fn evict(&mut self, bytes_max: usize, synced_end: u64) {
        while self.bytes > bytes_max && self.first < synced_end {
            self.drop_first();
        }
    }

    /// Drops all entries up to and including `index`.
    pub(crate) fn purge(&mut self, index: u64) {
        while self.first <= index && !self.entries.is_empty() {
            self.drop_first();
        }
        self.first = self.first.max(index.saturating_add(1));
    }

    /// Drops all entries from `index` on.
    pub(crate) fn truncate(&mut self, index: u64) {
        let keep = usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX);
        while self.entries.len() > keep {
            if let Some((_, bytes)) = self.entries.pop_back() {
                self.bytes -= bytes;
            }
        }
        self.first = self.first.min(index);
    }

    /// Sets the index of the next entry, if the tail is empty.
    pub(crate) fn reset_if_empty(&mut self, first: u64) {
        if self.entries.is_empty() {
            self.first = first;
        }
    }

    fn drop_first(&mut self) {
        if let Some((_, bytes)) = self.entries.pop_front() {
            self.bytes -= bytes;
            self.first += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tail(range: std::ops::Range<u64>) -> Tail<u64> {
        let mut tail = Tail::new(range.start);
        for index in range {
            tail.push(index, 10);
        }
        tail
    }

    #[test]
    fn only_synced_entries_are_evicted() {
        let mut tail = tail(5..15);
        tail.evict(50, 8);
        assert_eq!(tail.first(), 8, "8 is not synced yet");
        tail.evict(50, 15);
        assert_eq!((tail.first(), tail.bytes()), (10, 50));
    }

    #[test]
    fn a_read_respects_the_byte_limit_but_returns_at_least_one_entry() {
        let tail = tail(5..15);
        assert_eq!(tail.read(7, 100, 25), [7, 8]);
        assert_eq!(tail.read(7, 100, 1), [7]);
        assert_eq!(tail.read(13, 100, 1000), [13, 14]);
        assert_eq!(tail.read(7, 7, 1000), [0; 0]);
    }

    #[test]
    fn truncating_before_the_first_entry_restarts_the_tail_there() {
        let mut tail = tail(5..15);
        tail.evict(50, 15);
        tail.truncate(7);
        tail.push(70, 10);
        assert_eq!(tail.read(7, 8, 1000), [70]);
    }

    #[test]
    fn purging_beyond_the_end_restarts_the_tail_after_the_purge_point() {
        let mut tail = tail(5..15);
        tail.purge(20);
        tail.push(210, 10);
        assert_eq!(tail.read(21, 22, 1000), [210]);
    }
}
