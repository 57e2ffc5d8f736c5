//! Applies the fault rules to operations on the simulated [`Disk`].
//!
//! The FUSE adapter first evaluates the rules for an operation, and then runs it with the resulting
//! [`Effects`]. A delayed or slowed operation runs on its own thread, so that it does not block
//! other requests.
//!
//! Lock order: `disk`, then `rules`. An injected delay holds neither lock while it sleeps.

use std::{
    ffi::OsStr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use fuser::Errno;
use parking_lot::Mutex;
use serde::Serialize;

use crate::{
    disk::Disk,
    fault::{Effects, Operation, Rules},
};

/// How often a delayed operation checks whether its delay was canceled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The minimum duration of a sync before a `slow` rule multiplies it, so that the rule has an
/// effect on a fast machine too.
const SYNC_TIME_MIN: Duration = Duration::from_micros(200);

/// The state of the file system, shared by the FUSE threads and the control socket.
pub struct FaultyFs {
    pub disk: Mutex<Disk>,
    pub rules: Mutex<Rules>,
    pub counters: IoCounters,
    /// Whether a sync also syncs the backing file, so that it takes as long as on the real disk.
    pub sync_backing_files: bool,
    /// The number of power cuts so far. A change ends all pending delays.
    pub power_cuts: AtomicU64,
}

/// Counts the successful reads, writes and syncs since the file system was mounted.
#[derive(Debug, Default)]
pub struct IoCounters {
    reads: AtomicU64,
    writes: AtomicU64,
    syncs: AtomicU64,
    read_bytes: AtomicU64,
    written_bytes: AtomicU64,
    sync_micros: AtomicU64,
}

/// A copy of the values of [`IoCounters`], as reported by the command `counters`.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct IoStats {
    pub reads: u64,
    pub writes: u64,
    /// Includes syncs of directories.
    pub syncs: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// The total duration of the syncs, in microseconds.
    pub sync_micros: u64,
}

impl IoCounters {
    pub(crate) fn record_read(&self, bytes: usize) {
        add(&self.reads, 1);
        add(&self.read_bytes, bytes as u64);
    }

    /// Returns the current values.
    pub fn stats(&self) -> IoStats {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        IoStats {
            reads: get(&self.reads),
            writes: get(&self.writes),
            syncs: get(&self.syncs),
            read_bytes: get(&self.read_bytes),
            written_bytes: get(&self.written_bytes),
            sync_micros: get(&self.sync_micros),
        }
    }
}

fn add(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Ordering::Relaxed);
}

impl FaultyFs {
    /// Evaluates the rules for an operation on the inode `ino`.
    pub(crate) fn effects_for(&self, operation: Operation, ino: u64) -> Effects {
        // Skip the path lookup if there are no rules.
        if self.rules.lock().is_empty() {
            return Effects::default();
        }
        let path = self.disk.lock().path(ino);
        self.rules.lock().evaluate(operation, &path)
    }

    /// Evaluates the rules for creating the entry `name` in `dir`. The entry need not exist yet.
    fn effects_for_create(&self, dir: u64, name: &OsStr) -> Effects {
        if self.rules.lock().is_empty() {
            return Effects::default();
        }
        let path = self.disk.lock().entry_path(dir, name);
        self.rules.lock().evaluate(Operation::Create, &path)
    }

    /// Dispatches an operation that creates the entry `name` in `dir`. `work` receives the disk, or
    /// the error to reply with, and the name.
    pub(crate) fn dispatch_create(
        self: &Arc<Self>,
        dir: u64,
        name: &OsStr,
        work: impl FnOnce(Result<&mut Disk, Errno>, &OsStr) + Send + 'static,
    ) {
        // Read the count first, because a test may cut the power as soon as it sees that the rule
        // has triggered.
        let power_cuts = self.power_cuts.load(Ordering::SeqCst);
        let effects = self.effects_for_create(dir, name);
        let name = name.to_owned();
        self.dispatch(effects, move |fs| {
            let mut disk = fs.disk.lock();
            // The operation has no handle for a power cut to invalidate, but it must not take
            // effect after one.
            let was_cut = fs.power_cuts.load(Ordering::SeqCst) != power_cuts;
            match effects.error {
                Some(errno) => work(Err(errno), &name),
                None if was_cut => work(Err(Errno::EIO), &name),
                None => work(Ok(&mut disk), &name),
            }
        });
    }

    /// Runs `work` after the delay in `effects`, if any. A delayed or slowed operation gets its own
    /// thread, so that other requests continue.
    pub(crate) fn dispatch(
        self: &Arc<Self>,
        effects: Effects,
        work: impl FnOnce(&Self) + Send + 'static,
    ) {
        if effects.delay.is_none() && effects.slow_factor.is_none() {
            return work(self);
        }
        let fs = Arc::clone(self);
        let builder = thread::Builder::new().name("disk-wait".to_owned());
        // If the thread cannot be started, the operation is dropped. It was meant to stall anyway.
        let _ = builder.spawn(move || {
            if let Some((duration, rule)) = effects.delay {
                fs.wait(duration, rule);
            }
            work(&fs);
        });
    }

    /// Sleeps for `duration`, but returns early if the rule is removed or the power is cut.
    fn wait(&self, duration: Duration, rule: u64) {
        let power_cuts = self.power_cuts.load(Ordering::SeqCst);
        let deadline = Instant::now() + duration;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero()
                || self.power_cuts.load(Ordering::SeqCst) != power_cuts
                || !self.rules.lock().contains(rule)
            {
                return;
            }
            thread::sleep(remaining.min(POLL_INTERVAL));
        }
    }

    /// If a `slow` rule applies, sleeps until the operation has taken its factor times as long. The
    /// time that is multiplied is the time since `start`, and at least `time_min`.
    fn slow_down(effects: Effects, start: Instant, time_min: Duration) {
        if let Some(factor) = effects.slow_factor {
            let base_time = start.elapsed().max(time_min);
            let total_time = base_time * factor;
            thread::sleep(total_time.saturating_sub(start.elapsed()));
        }
    }

    /// Syncs a file or directory, subject to `effects`.
    pub(crate) fn sync(&self, ino: u64, handle: u64, effects: Effects) -> Result<(), Errno> {
        let start = Instant::now();
        self.disk.lock().check_handle(handle)?;
        if let Some(errno) = effects.error {
            return Err(errno);
        }
        if !effects.ignore_sync {
            let backing_file = self.disk.lock().sync(ino)?;
            if let Some(backing_file) = backing_file.filter(|_| self.sync_backing_files) {
                backing_file.sync_data()?;
            }
        }
        Self::slow_down(effects, start, SYNC_TIME_MIN);
        add(&self.counters.syncs, 1);
        add(
            &self.counters.sync_micros,
            u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX),
        );
        Ok(())
    }

    /// Writes to a file, subject to `effects`. Returns the length to report to the caller, even if
    /// the write was lost.
    pub(crate) fn write(
        &self,
        ino: u64,
        handle: u64,
        offset: u64,
        data: &[u8],
        effects: Effects,
    ) -> Result<u32, Errno> {
        let start = Instant::now();
        let mut disk = self.disk.lock();
        disk.check_handle(handle)?;
        if let Some(errno) = effects.error {
            return Err(errno);
        }
        let len = if effects.short_write && data.len() > 1 {
            data.len() / 2
        } else {
            data.len()
        };
        if effects.misdirect_write {
            disk.write(ino, offset + 4096, &data[..len])?;
        } else if !effects.lose_write {
            disk.write(ino, offset, &data[..len])?;
        }
        drop(disk);
        Self::slow_down(effects, start, Duration::from_micros(10));
        add(&self.counters.writes, 1);
        add(&self.counters.written_bytes, len as u64);
        u32::try_from(len).map_err(|_| Errno::EFBIG)
    }
}
