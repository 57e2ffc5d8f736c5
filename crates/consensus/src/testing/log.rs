//! An in-memory Raft log that simulates slow, stalled and failing syncs, and power failures.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Debug,
    io,
    ops::RangeBounds,
    sync::Arc,
    time::Duration,
};

use openraft::{
    OptionalSend, RaftLogReader,
    entry::RaftEntry,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::raft::{Entry, LogId, RaftVote, TypeConfig};

/// The maximum size of the entries in one read for replication. A single larger entry is still
/// returned. As in the real log, the limit is small, so that the leader sees a follower's progress
/// even on a slow link.
const READ_BYTES_MAX: usize = 32 * 1024;

/// A Raft log in memory that distinguishes appended entries from synced ones. Clones share the log.
#[derive(Clone, Default)]
pub struct MemoryLog(Arc<Mutex<Inner>>, Arc<Notify>);

#[derive(Default)]
struct Inner {
    entries: BTreeMap<u64, Entry>,
    purged: Option<LogId>,
    vote: Option<RaftVote>,
    committed: Option<LogId>,
    /// The last entry that would survive a power failure.
    synced: Option<LogId>,
    /// The commit position that would survive a power failure.
    synced_committed: Option<LogId>,
    /// The appends that are waiting for their sync, oldest first.
    pending: VecDeque<UnsyncedAppend>,
    sync_delay: Duration,
    read_delay: Duration,
    /// See [`MemoryLog::take_longest_read`].
    longest_read: usize,
    syncs_held: bool,
    syncs_fail: bool,
    /// Set by a simulated power failure, after which no sync completes.
    crashed: bool,
}

struct UnsyncedAppend {
    /// The last entry of the log after this append.
    last: Option<LogId>,
    /// Notifies openraft when the sync has completed or failed.
    callback: IOFlushed<TypeConfig>,
    appended_at: Instant,
}

impl MemoryLog {
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes each later sync take `delay`.
    pub fn delay_syncs(&self, delay: Duration) {
        self.0.lock().sync_delay = delay;
    }

    /// Makes each later read for replication take `delay`, as a read from disk does.
    pub fn delay_reads(&self, delay: Duration) {
        self.0.lock().read_delay = delay;
    }

    /// Returns and resets the largest number of entries that a single log read has returned. Reads
    /// with a byte limit are not counted.
    pub fn take_longest_read(&self) -> usize {
        std::mem::take(&mut self.0.lock().longest_read)
    }

    /// Blocks all syncs, including those of votes, or releases them again.
    pub fn hold_syncs(&self, hold: bool) {
        let mut inner = self.0.lock();
        inner.syncs_held = hold;
        if !hold {
            inner.sync_all();
        }
        self.1.notify_waiters();
    }

    /// Returns how long the oldest unsynced append has been waiting, or `None` if all are synced.
    pub fn oldest_write_age(&self) -> Option<Duration> {
        let inner = self.0.lock();
        inner
            .pending
            .front()
            .map(|write| write.appended_at.elapsed())
    }

    /// Returns the number of appends that are waiting for their sync.
    pub fn unsynced_appends(&self) -> usize {
        self.0.lock().pending.len()
    }

    /// Simulates the sync of a vote or a truncation, subject to the injected faults.
    async fn wait_for_sync(&self) -> io::Result<()> {
        let delay = self.0.lock().sync_delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        loop {
            let released = self.1.notified();
            {
                let inner = self.0.lock();
                if inner.syncs_fail {
                    return Err(io::Error::other("injected sync failure"));
                }
                if !inner.syncs_held && !inner.crashed {
                    return Ok(());
                }
            }
            released.await;
        }
    }

    /// Makes all later syncs fail.
    pub fn fail_syncs(&self) {
        self.0.lock().syncs_fail = true;
    }

    /// Simulates a power failure, and returns the log that a restart would find. Unsynced entries
    /// are lost.
    ///
    /// This instance completes no more syncs. The caller must disconnect any node that still uses
    /// it from the network.
    pub fn crash(&self) -> Self {
        self.crash_keeping(0)
    }

    /// Like [`Self::crash`], but the first `kept` unsynced appends survive whole. A real log would
    /// discard a partly written append at startup, so none is simulated.
    pub fn crash_keeping(&self, kept: usize) -> Self {
        self.0.lock().crashed = true;
        self.copy_keeping(kept)
    }

    /// Returns the synced part of the log, as a copy of the disk would contain it. This log
    /// continues to work.
    pub fn copy(&self) -> Self {
        self.copy_keeping(0)
    }

    fn copy_keeping(&self, kept: usize) -> Self {
        let mut inner = self.0.lock();
        let last = inner.last();
        let survived = kept
            .checked_sub(1)
            .and_then(|nth| inner.pending.get(nth).or(inner.pending.back()))
            .and_then(|write| write.last.min(last));
        inner.synced = inner.synced.max(survived);
        let synced = inner.synced.map_or(0, |last| last.index + 1);
        let copy = Inner {
            entries: inner
                .entries
                .range(..synced)
                .map(|(index, entry)| (*index, entry.clone()))
                .collect(),
            purged: inner.purged,
            vote: inner.vote,
            committed: inner.synced_committed,
            synced: inner.synced,
            synced_committed: inner.synced_committed,
            ..Inner::default()
        };
        Self(Arc::new(Mutex::new(copy)), Arc::default())
    }

    /// Returns the indexes of the first and last entries, or `None` if the log has no entries.
    pub fn index_range(&self) -> Option<(u64, u64)> {
        let inner = self.0.lock();
        let first = inner.entries.first_key_value()?.0;
        let last = inner.entries.last_key_value()?.0;
        Some((*first, *last))
    }
}

impl Inner {
    fn last(&self) -> Option<LogId> {
        self.entries
            .last_key_value()
            .map(|(_, entry)| entry.log_id())
            .or(self.purged)
    }

    /// Completes all pending syncs, oldest first, unless syncs are held or the log has crashed.
    fn sync_all(&mut self) {
        while !self.syncs_held && !self.crashed && self.sync_one() {}
    }

    fn sync_one(&mut self) -> bool {
        let Some(UnsyncedAppend { last, callback, .. }) = self.pending.pop_front() else {
            return false;
        };
        if self.syncs_fail {
            callback.io_completed(Err(io::Error::other("injected sync failure")));
            return true;
        }
        // The log may have been truncated since this append.
        self.synced = self.synced.max(last).min(self.last());
        self.synced_committed = self.committed.min(self.synced);
        callback.io_completed(Ok(()));
        true
    }
}

impl RaftLogStorage<TypeConfig> for MemoryLog {
    type LogReader = MemoryLogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let inner = self.0.lock();
        Ok(LogState {
            last_purged_log_id: inner.purged,
            last_log_id: inner.last(),
        })
    }

    async fn get_log_reader(&mut self) -> MemoryLogReader {
        MemoryLogReader(self.0.clone())
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        self.wait_for_sync().await?;
        self.0.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.0.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let inner = self.0.lock();
        Ok(inner.committed.min(inner.synced))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let delay = {
            let mut inner = self.0.lock();
            let mut next = inner.last().map(|last| last.index + 1);
            for mut entry in entries {
                let index = entry.index();
                if next.is_some_and(|next| next != index) {
                    return Err(io::Error::other(format!(
                        "entry {index} would leave a gap in the log"
                    )));
                }
                next = Some(index + 1);
                entry.seal();
                inner.entries.insert(index, entry);
            }
            let last = inner.last();
            inner.pending.push_back(UnsyncedAppend {
                last,
                callback,
                appended_at: Instant::now(),
            });
            if inner.sync_delay.is_zero() {
                inner.sync_all();
                return Ok(());
            }
            inner.sync_delay
        };
        let log = self.0.clone();
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            let mut inner = log.lock();
            if !inner.syncs_held && !inner.crashed {
                inner.sync_one();
            }
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.wait_for_sync().await?;
        let mut inner = self.0.lock();
        inner
            .entries
            .split_off(&last.map_or(0, |last| last.index + 1));
        inner.synced = inner.synced.min(last);
        Ok(())
    }

    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        let mut inner = self.0.lock();
        inner.entries = inner.entries.split_off(&(up_to.index + 1));
        inner.purged = inner.purged.max(Some(up_to));
        inner.synced = inner.synced.max(Some(up_to));
        Ok(())
    }
}

/// The reader that openraft uses for a [`MemoryLog`].
#[derive(Clone)]
pub struct MemoryLogReader(Arc<Mutex<Inner>>);

impl RaftLogReader<TypeConfig> for MemoryLogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let mut inner = self.0.lock();
        let entries: Vec<_> = inner
            .entries
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect();
        inner.longest_read = inner.longest_read.max(entries.len());
        Ok(entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let delay = self.0.lock().read_delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let inner = self.0.lock();
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in inner.entries.range(start..end).map(|(_, entry)| entry) {
            bytes += entry.to_bytes().len();
            if bytes > READ_BYTES_MAX && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.0.lock().vote)
    }
}
