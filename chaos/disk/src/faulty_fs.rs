//! The disk with what is to go wrong on it: what an operation comes to.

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

/// Between two looks whether what is waited for is called off.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What a slow disk's operation takes at least before it is multiplied, so that it is slow on a fast machine, too.
const SYNC_TIME_MIN: Duration = Duration::from_micros(200);

/// The disk and what is to go wrong with it, shared by the kernel's side and the one that gives orders.
pub struct FaultyFs {
    /// The disk.
    pub disk: Mutex<Disk>,
    /// What is to go wrong.
    pub rules: Mutex<Rules>,
    /// What happened.
    pub counters: IoCounters,
    /// Whether a sync also waits for the disk beneath, so that it takes as long as one there.
    pub sync_backing_files: bool,
    /// How often the power was cut.
    pub power_cuts: AtomicU64,
}

/// What happened so far.
#[derive(Debug, Default)]
pub struct IoCounters {
    reads: AtomicU64,
    writes: AtomicU64,
    syncs: AtomicU64,
    read_bytes: AtomicU64,
    written_bytes: AtomicU64,
    sync_micros: AtomicU64,
}

/// [`Counts`] at one moment.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct IoStats {
    /// Reads.
    pub reads: u64,
    /// Writes.
    pub writes: u64,
    /// Syncs of files and folders.
    pub syncs: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Bytes written.
    pub written_bytes: u64,
    /// Time that syncs took in all, in microseconds.
    pub sync_micros: u64,
}

impl IoCounters {
    /// A read was answered with so many bytes.
    pub(crate) fn record_read(&self, bytes: usize) {
        add(&self.reads, 1);
        add(&self.read_bytes, bytes as u64);
    }

    /// What happened so far.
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
    /// What the rules say of an operation on a file.
    pub(crate) fn effects_for(&self, operation: Operation, ino: u64) -> Effects {
        // No path is looked up while nothing is to go wrong.
        if self.rules.lock().is_empty() {
            return Effects::default();
        }
        let path = self.disk.lock().path(ino);
        self.rules.lock().evaluate(operation, &path)
    }

    /// The same of a name that may not be there yet.
    pub(crate) fn effects_for_entry(
        &self,
        operation: Operation,
        dir: u64,
        name: &OsStr,
    ) -> Effects {
        if self.rules.lock().is_empty() {
            return Effects::default();
        }
        let path = self.disk.lock().entry_path(dir, name);
        self.rules.lock().evaluate(operation, &path)
    }

    /// Does `work` when `fate` lets it. Whoever has to wait waits on a thread of its own, so that the others go on.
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
        // Without a thread the process that asked hangs, which is what was to happen.
        let _ = builder.spawn(move || {
            if let Some((duration, rule)) = effects.delay {
                fs.wait(duration, rule);
            }
            work(&fs);
        });
    }

    /// Waits, but no longer than the rule is there and the power stays.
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

    /// The rest of a slow operation that began then.
    fn slow_down(effects: Effects, start: Instant, time_min: Duration) {
        if let Some(factor) = effects.slow_factor {
            let base_time = start.elapsed().max(time_min);
            let total_time = base_time * factor;
            thread::sleep(total_time.saturating_sub(start.elapsed()));
        }
    }

    /// A sync as its fate has it.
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

    /// A write as its fate has it; how many bytes it says.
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
        let len = match effects.short_write {
            true if data.len() > 1 => data.len() / 2,
            _ => data.len(),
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
