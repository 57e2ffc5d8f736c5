//! Prints the progress of a long step at intervals.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const PRINT_INTERVAL: Duration = Duration::from_secs(10);

/// A progress counter that several threads can share.
pub(super) struct Progress {
    label: &'static str,
    total: u64,
    done: AtomicU64,
    start: Instant,
    last_printed: Mutex<Instant>,
}

impl Progress {
    pub(super) fn new(total: u64, label: &'static str) -> Self {
        let now = Instant::now();
        Self {
            label,
            total,
            done: AtomicU64::new(0),
            start: now,
            last_printed: Mutex::new(now),
        }
    }

    /// Adds `count` completed items, and prints the progress if [`PRINT_INTERVAL`] has passed since
    /// the last time.
    pub(super) fn add(&self, count: u64) {
        let done = self.done.fetch_add(count, Ordering::Relaxed) + count;
        let Ok(mut last_printed) = self.last_printed.try_lock() else {
            return;
        };
        if last_printed.elapsed() >= PRINT_INTERVAL {
            *last_printed = Instant::now();
            eprintln!(
                "    {done} of {} {} after {:.0} s",
                self.total,
                self.label,
                self.start.elapsed().as_secs_f64()
            );
        }
    }
}
