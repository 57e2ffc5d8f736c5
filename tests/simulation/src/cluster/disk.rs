//! The simulated disk usage and damage that drive a node's snapshots, log purges, disk space checks
//! and scrubs.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use trellis_cluster::{Disk, DiskSpace, ScrubOutcome, ScrubRecord};
use trellis_consensus::testing::MemoryLog;
use trellis_rpc::pb::ClockCheckpoint;

/// The reported size of the volume.
const TOTAL_BYTES: u64 = 1 << 40;

/// The reported size of a full volume. The room that history keeps on it is 1/128 of that, which
/// the workload exceeds.
const FULL_TOTAL_BYTES: u64 = 4 << 20;

/// The reported size of a log entry while snapshots are frequent. About 256 such entries reach the
/// threshold for a snapshot.
const LARGE_ENTRY_BYTES: u64 = 1024 * 1024;

/// While snapshots are frequent, the number of recent entries that a purge keeps for lagging
/// members.
const ENTRIES_KEPT: u64 = 20;

/// The total size of the entries up to an index. It is accumulated, so that it does not jump when
/// the reported size of an entry changes.
#[derive(Default)]
struct Appended {
    index: u64,
    bytes: u64,
}

/// Reports the free space and the size of the log. An entry normally counts as one byte, but can be
/// made to count as large so that snapshots and purges are frequent.
pub(super) struct SimDisk {
    log: MemoryLog,
    appended: Mutex<Appended>,
    is_full: AtomicBool,
    frequent_snapshots: AtomicBool,
    clock_checkpoint: Mutex<Option<ClockCheckpoint>>,
    scrub_record: Mutex<ScrubRecord>,
    /// Whether the state has damage in data that only a scrub reads.
    is_damaged: AtomicBool,
    /// Whether new files cannot be written. The log is already open, and still works.
    refuses_new_files: AtomicBool,
}

impl SimDisk {
    pub(super) fn new(log: MemoryLog) -> Self {
        Self {
            log,
            appended: Mutex::default(),
            is_full: AtomicBool::new(false),
            frequent_snapshots: AtomicBool::new(false),
            clock_checkpoint: Mutex::default(),
            scrub_record: Mutex::default(),
            is_damaged: AtomicBool::new(false),
            refuses_new_files: AtomicBool::new(false),
        }
    }

    /// Returns a disk with free space that holds `log`. It keeps this one's clock checkpoint, scrub
    /// record and damage.
    pub(super) fn reopen(&self, log: MemoryLog) -> Self {
        Self {
            clock_checkpoint: Mutex::new(self.clock_checkpoint()),
            scrub_record: Mutex::new(self.scrub_record()),
            is_damaged: AtomicBool::new(self.is_damaged()),
            ..Self::new(log)
        }
    }

    /// Sets whether entries count as large and only a short tail of the log is kept.
    pub(super) fn set_frequent_snapshots(&self, enabled: bool) {
        self.frequent_snapshots.store(enabled, Ordering::Relaxed);
    }

    /// Sets whether the volume is reported as nearly full. Writes still succeed.
    pub(super) fn set_full(&self, full: bool) {
        self.is_full.store(full, Ordering::Relaxed);
    }

    /// Sets whether the clock checkpoint cannot be written, as in a deleted or full directory.
    pub(super) fn set_refuses_new_files(&self, refuses: bool) {
        self.refuses_new_files.store(refuses, Ordering::Relaxed);
    }

    /// Damages or repairs the state. The node notices either only in its next scrub.
    pub(super) fn set_damaged(&self, is_damaged: bool) {
        self.is_damaged.store(is_damaged, Ordering::Relaxed);
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    /// Whether the last scrub has found damage.
    pub(super) fn has_known_damage(&self) -> bool {
        self.scrub_record.lock().damage.is_some()
    }

    /// Removes the damage and the record of it.
    pub(super) fn rebuild(&self) {
        self.set_damaged(false);
        self.scrub_record.lock().damage = None;
    }
}

impl Disk for SimDisk {
    fn space(&self) -> io::Result<DiskSpace> {
        if self.is_full.load(Ordering::Relaxed) {
            return Ok(DiskSpace {
                free: 1024,
                total: FULL_TOTAL_BYTES,
            });
        }
        Ok(DiskSpace {
            free: TOTAL_BYTES / 2,
            total: TOTAL_BYTES,
        })
    }

    fn log_bytes_after(&self, index: Option<u64>) -> u64 {
        let last = self.log.index_range().map_or(0, |(_, last)| last);
        let entries = last.saturating_sub(index.unwrap_or(0));
        if self.frequent_snapshots.load(Ordering::Relaxed) {
            entries * LARGE_ENTRY_BYTES
        } else {
            entries
        }
    }

    fn log_bytes_appended(&self) -> u64 {
        let mut appended = self.appended.lock();
        let last = self.log.index_range().map_or(0, |(_, last)| last);
        appended.bytes += self.log_bytes_after(Some(appended.index));
        appended.index = appended.index.max(last);
        appended.bytes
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

    fn scrub_record(&self) -> ScrubRecord {
        self.scrub_record.lock().clone()
    }

    fn schedule_scrubs_from(&self, seconds: u64) {
        self.scrub_record.lock().scheduled_from_s = seconds;
    }

    fn scrub(&self) -> BoxFuture<'static, ScrubOutcome> {
        let damage = self.is_damaged().then(|| "a bad block".to_owned());
        self.scrub_record.lock().damage.clone_from(&damage);
        Box::pin(async { damage.map_or(ScrubOutcome::Intact, ScrubOutcome::Damaged) })
    }

    fn oldest_write_age(&self) -> Option<Duration> {
        self.log.oldest_write_age()
    }

    fn compact(&self) -> io::Result<()> {
        Ok(())
    }

    // Nothing needs to be stored, because the world reports any digest mismatch as a violation.
    fn quarantine(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn clock_checkpoint(&self) -> Option<ClockCheckpoint> {
        *self.clock_checkpoint.lock()
    }

    fn write_clock_checkpoint(&self, checkpoint: ClockCheckpoint) -> io::Result<()> {
        if self.refuses_new_files.load(Ordering::Relaxed) {
            return Err(io::Error::other("the directory refuses new files"));
        }
        *self.clock_checkpoint.lock() = Some(checkpoint);
        Ok(())
    }

    fn quarantine_reason(&self) -> Option<String> {
        None
    }
}
