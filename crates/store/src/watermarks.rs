use std::collections::VecDeque;

use parking_lot::{Condvar, Mutex};

/// What the log and the mirror must know of each other, and nothing more: how far the log is on
/// disk (a window may not be ahead of it), how far the mirror is durable (the log may not be
/// purged beyond), and how many bytes of log lie between two indexes.
///
/// Source: design 10.2 and 10.3.
pub(crate) struct Watermarks {
    state: Mutex<WatermarkState>,
    changed: Condvar,
}

struct WatermarkState {
    /// Every index below is on disk.
    synced_end: u64,
    /// Every index below is durable in the mirror, so that the log may forget it.
    durable_end: u64,
    offsets: LogOffsets,
}

impl Watermarks {
    /// Nothing is on disk yet.
    pub(crate) fn new() -> Self {
        Self::with_ends(0, 0)
    }

    /// Holds nothing back: for a log and a mirror that have nothing to do with each other.
    #[cfg(test)]
    pub(crate) fn unrestricted() -> Self {
        Self::with_ends(u64::MAX, u64::MAX)
    }

    fn with_ends(synced_end: u64, durable_end: u64) -> Self {
        Self {
            state: Mutex::new(WatermarkState {
                synced_end,
                durable_end,
                offsets: LogOffsets::default(),
            }),
            changed: Condvar::new(),
        }
    }

    /// The log is on disk up to and including `index`; it may also have moved back, by truncation.
    pub(crate) fn set_synced(&self, index: Option<u64>) {
        let mut state = self.state.lock();
        if state.synced_end != u64::MAX {
            state.synced_end = index_after(index);
        }
        self.changed.notify_all();
    }

    /// The newest index on disk.
    pub(crate) fn synced_index(&self) -> Option<u64> {
        self.state.lock().synced_end.checked_sub(1)
    }

    /// Blocks until the log is on disk up to `index`; false if `stop` said so before. Whoever
    /// makes `stop` true calls [`Gate::wake`].
    pub(crate) fn wait_synced(&self, index: u64, should_stop: impl Fn() -> bool) -> bool {
        let mut state = self.state.lock();
        while state.synced_end < index_after(Some(index)) {
            if should_stop() {
                return false;
            }
            self.changed.wait(&mut state);
        }
        !should_stop()
    }

    /// Lets those who wait look at their `stop`.
    pub(crate) fn wake(&self) {
        // Under the lock, or one who has just looked and not yet begun to wait would miss it.
        let _state = self.state.lock();
        self.changed.notify_all();
    }

    /// The mirror is durable up to `index`.
    pub(crate) fn raise_durable(&self, index: u64) {
        let mut state = self.state.lock();
        state.durable_end = state.durable_end.max(index_after(Some(index)));
    }

    /// Whether the log may forget everything up to `index`.
    pub(crate) fn may_purge(&self, index: u64) -> bool {
        index < self.state.lock().durable_end
    }

    pub(crate) fn on_append(&self, index: u64, bytes: usize) {
        let bytes = bytes.max(ENTRY_BYTES_MIN) as u64;
        self.state.lock().offsets.append(index, bytes);
    }

    pub(crate) fn on_truncate(&self, after: Option<u64>) {
        self.state.lock().offsets.truncate(after);
    }

    pub(crate) fn on_purge(&self, up_to: u64) {
        self.state.lock().offsets.purge(up_to);
    }

    /// Bytes of log behind `index`, up to a mark too many.
    pub(crate) fn bytes_after(&self, index: Option<u64>) -> u64 {
        self.state.lock().offsets.bytes_after(index)
    }

    /// Bytes of log held.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.state.lock().offsets.retained_bytes()
    }

    /// The greatest index behind which at least `bytes` of log are left, if there is one.
    pub(crate) fn index_keeping(&self, bytes: u64) -> Option<u64> {
        self.state.lock().offsets.index_keeping(bytes)
    }
}

/// What an entry counts at least, in bytes: alone in a write it takes a sector, however small it is.
/// A log of small entries would be several times as large as it is meant to be before it is purged.
const ENTRY_BYTES_MIN: usize = 512;

fn index_after(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index.saturating_add(1))
}

/// How many bytes of log lie before some indexes: one mark a MiB, so that it stays small.
#[derive(Default)]
struct LogOffsets {
    /// (index, bytes of all entries up to and including it), both ascending.
    marks: VecDeque<(u64, u64)>,
    /// Bytes of all entries ever appended and not truncated.
    total_bytes: u64,
    /// Bytes of all purged ones.
    purged_bytes: u64,
}

impl LogOffsets {
    const MARK_INTERVAL_BYTES: u64 = 1024 * 1024;

    fn append(&mut self, index: u64, bytes: u64) {
        self.total_bytes += bytes;
        let last_mark = self
            .marks
            .back()
            .map_or(self.purged_bytes, |(_, bytes)| *bytes);
        if self.total_bytes - last_mark >= Self::MARK_INTERVAL_BYTES {
            self.marks.push_back((index, self.total_bytes));
        }
    }

    fn truncate(&mut self, after: Option<u64>) {
        while let Some((index, _)) = self.marks.back() {
            if after.is_some_and(|after| *index <= after) {
                break;
            }
            self.marks.pop_back();
        }
        self.total_bytes = self
            .marks
            .back()
            .map_or(self.purged_bytes, |(_, bytes)| *bytes);
    }

    fn purge(&mut self, up_to: u64) {
        while let Some((index, bytes)) = self.marks.front() {
            if *index > up_to {
                break;
            }
            self.purged_bytes = *bytes;
            self.marks.pop_front();
        }
    }

    fn bytes_up_to(&self, index: Option<u64>) -> u64 {
        let Some(index) = index else {
            return self.purged_bytes;
        };
        let next_mark = self.marks.partition_point(|(mark, _)| *mark <= index);
        match next_mark
            .checked_sub(1)
            .and_then(|position| self.marks.get(position))
        {
            Some((_, bytes)) => *bytes,
            None => self.purged_bytes,
        }
    }

    fn bytes_after(&self, index: Option<u64>) -> u64 {
        self.total_bytes - self.bytes_up_to(index)
    }

    fn retained_bytes(&self) -> u64 {
        self.total_bytes - self.purged_bytes
    }

    fn index_keeping(&self, bytes: u64) -> Option<u64> {
        let limit = self.total_bytes.checked_sub(bytes)?;
        let next_mark = self.marks.partition_point(|(_, offset)| *offset <= limit);
        let (index, _) = self.marks.get(next_mark.checked_sub(1)?)?;
        Some(*index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    #[test]
    fn log_size_follows_appends_purges_and_truncations() {
        let watermarks = Watermarks::new();
        for index in 0..10 {
            watermarks.on_append(index, MIB);
        }
        assert_eq!(watermarks.bytes_after(None), 10 * MIB as u64);
        assert_eq!(watermarks.bytes_after(Some(3)), 6 * MIB as u64);
        assert_eq!(
            watermarks.index_keeping(4 * MIB as u64),
            Some(5),
            "6, 7, 8, 9 are kept"
        );
        assert_eq!(watermarks.index_keeping(11 * MIB as u64), None);

        watermarks.on_purge(5);
        assert_eq!(watermarks.log_bytes(), 4 * MIB as u64);
        watermarks.on_truncate(Some(7));
        assert_eq!(watermarks.log_bytes(), 2 * MIB as u64);
        watermarks.on_truncate(None);
        assert_eq!(watermarks.log_bytes(), 0);
    }

    #[test]
    fn a_small_entry_counts_as_one_sector() {
        let watermarks = Watermarks::new();
        for index in 0..2 * MIB as u64 / 512 {
            watermarks.on_append(index, 60);
        }
        assert_eq!(watermarks.log_bytes(), 2 * MIB as u64);
        assert!(watermarks.index_keeping(MIB as u64).is_some());
    }

    #[test]
    fn the_log_may_be_purged_only_up_to_the_durable_state() {
        let watermarks = Watermarks::new();
        assert!(!watermarks.may_purge(0));
        watermarks.raise_durable(7);
        assert!(watermarks.may_purge(7));
        assert!(!watermarks.may_purge(8));
    }
}
