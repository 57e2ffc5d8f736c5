use std::{
    io,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use trellis_consensus::testing::MemoryLog;
use trellis_node::membership::Disk;
use trellis_node::upkeep::DiskSpace;

/// Size of the volume; what is free is told of it.
const TOTAL_BYTES: u64 = 1 << 40;

/// As large as entries pretend to be when cluster-keeping is to be in a hurry: 300 of them call for a
/// snapshot, and so many are kept behind one.
const LARGE_ENTRY_BYTES: u64 = 1024 * 1024;

/// Entries that are kept for others behind a snapshot when cluster-keeping is in a hurry.
const ENTRIES_KEPT: u64 = 20;

/// What cluster-keeping is told of the storage. It counts entries, and can be made to believe that
/// they are large, so that snapshots and purges come often.
pub(super) struct SimDisk {
    log: MemoryLog,
    free_bytes: AtomicU64,
    frequent_snapshots: AtomicBool,
}

impl SimDisk {
    pub(super) fn new(log: MemoryLog) -> Self {
        Self {
            log,
            free_bytes: AtomicU64::new(TOTAL_BYTES / 2),
            frequent_snapshots: AtomicBool::new(false),
        }
    }

    /// Whether little is kept of the log from now on.
    pub(super) fn set_frequent_snapshots(&self, enabled: bool) {
        self.frequent_snapshots.store(enabled, Ordering::Relaxed);
    }

    /// Whether the volume is nearly full from now on.
    pub(super) fn set_full(&self, full: bool) {
        let free = if full { 1024 } else { TOTAL_BYTES / 2 };
        self.free_bytes.store(free, Ordering::Relaxed);
    }
}

impl Disk for SimDisk {
    fn space(&self) -> io::Result<DiskSpace> {
        Ok(DiskSpace {
            free: self.free_bytes.load(Ordering::Relaxed),
            total: TOTAL_BYTES,
        })
    }

    fn log_bytes_after(&self, index: Option<u64>) -> u64 {
        let last = self.log.index_range().map_or(0, |(_, last)| last);
        let entries = last.saturating_sub(index.unwrap_or(0));
        match self.frequent_snapshots.load(Ordering::Relaxed) {
            true => entries * LARGE_ENTRY_BYTES,
            false => entries,
        }
    }

    fn log_index_keeping(&self, _: u64) -> Option<u64> {
        let last = self.log.index_range().map_or(0, |(_, last)| last);
        self.frequent_snapshots
            .load(Ordering::Relaxed)
            .then(|| last.checked_sub(ENTRIES_KEPT))
            .flatten()
    }

    fn state_bytes(&self) -> u64 {
        0
    }

    fn oldest_write_age(&self) -> Option<Duration> {
        self.log.oldest_write_age()
    }

    fn compact(&self) -> io::Result<()> {
        Ok(())
    }

    // A difference ends a run at once: it is reported as a broken promise.
    fn quarantine(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn quarantine_reason(&self) -> Option<String> {
        None
    }
}
