//! The two indexes that keep the log and the stored state consistent across a power failure.
//!
//! - The log publishes its *synced* index. The state's writer waits for it, so the stored state
//!   never gets ahead of the log on disk (design 10.2).
//! - The state publishes its *durable* index. The log refuses to purge beyond it, so a restart can
//!   replay all that the state lacks (design 10.3).
//!
//! [`Watermarks`] also tracks the approximate size of the log, which determines when to flush,
//! snapshot and purge.

use std::collections::VecDeque;

use parking_lot::{Condvar, Mutex};

/// The only data, apart from a failure, that the log and the stored state exchange while the node
/// runs.
pub(crate) struct Watermarks {
    state: Mutex<WatermarkState>,
    changed: Condvar,
}

struct WatermarkState {
    /// The log is synced below this index.
    synced_end: u64,
    /// The stored state durably includes the entries below this index, so the log may purge them.
    durable_end: u64,
    offsets: LogOffsets,
}

impl Watermarks {
    /// Starts with nothing synced and nothing durable.
    pub(crate) fn new() -> Self {
        Self::with_ends(0, 0)
    }

    /// Returns watermarks that never block a write or a purge, for tests in which the log and the
    /// state are independent.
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

    /// Records that the log is synced up to and including `index`. A truncation lowers this index.
    pub(crate) fn set_synced(&self, index: Option<u64>) {
        let mut state = self.state.lock();
        if state.synced_end != u64::MAX {
            state.synced_end = index_after(index);
        }
        self.changed.notify_all();
    }

    /// Returns the last index that is synced.
    pub(crate) fn synced_index(&self) -> Option<u64> {
        self.state.lock().synced_end.checked_sub(1)
    }

    /// Blocks until the log is synced up to `index`. Returns false if `should_stop` returns true.
    /// Code that makes `should_stop` true must then call [`Watermarks::wake`].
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

    /// Makes the threads in [`Self::wait_synced`] check `should_stop` again.
    pub(crate) fn wake(&self) {
        // Without the lock, a thread that has checked its condition but is not waiting yet would
        // miss the notification.
        let _state = self.state.lock();
        self.changed.notify_all();
    }

    /// Records that the stored state is durable up to and including `index`.
    pub(crate) fn raise_durable(&self, index: u64) {
        let mut state = self.state.lock();
        state.durable_end = state.durable_end.max(index_after(Some(index)));
    }

    /// Whether the log may purge all entries up to and including `index`.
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

    /// Returns the approximate size of the entries after `index`. It may include up to one mark
    /// interval of earlier entries.
    pub(crate) fn bytes_after(&self, index: Option<u64>) -> u64 {
        self.state.lock().offsets.bytes_after(index)
    }

    /// Returns the approximate size of the log, including the entries purged since it was opened.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.state.lock().offsets.total_bytes
    }

    /// Returns the approximate size of the whole log.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.state.lock().offsets.retained_bytes()
    }

    /// Returns the highest marked index up to which the log can be purged while keeping at least
    /// `bytes` of it.
    pub(crate) fn index_keeping(&self, bytes: u64) -> Option<u64> {
        self.state.lock().offsets.index_keeping(bytes)
    }
}

/// The minimum size that is counted for an entry, because an entry that is written alone takes a
/// whole sector. Otherwise a log of small entries would reach several times its intended size
/// before it is purged.
const ENTRY_BYTES_MIN: usize = 512;

fn index_after(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index.saturating_add(1))
}

/// Maps log indexes to cumulative sizes. It keeps only about one *mark* per MiB, so it is small and
/// approximate.
#[derive(Default)]
struct LogOffsets {
    /// Pairs of an index and the total size of the entries up to and including it, in ascending
    /// order.
    marks: VecDeque<(u64, u64)>,
    /// The size of all entries that were appended and not truncated, including the purged ones.
    total_bytes: u64,
    /// The cumulative size at the last mark that was purged.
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
    fn appended_bytes_include_purged_entries() {
        let watermarks = Watermarks::new();
        for index in 0..3 {
            watermarks.on_append(index, MIB);
            watermarks.on_purge(index);
        }
        assert_eq!(watermarks.bytes_after(None), 0);
        assert_eq!(watermarks.appended_bytes(), 3 * MIB as u64);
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
