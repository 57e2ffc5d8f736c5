//! Limits the read rate of snapshots and backups.

use std::time::{Duration, Instant};

/// The maximum read rate. Snapshots and backups are background work, and compete with client
/// commands for the CPU and the disk.
const BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;
/// Shorter delays are skipped, so that a small snapshot is built without sleeping.
const SLEEP_MIN: Duration = Duration::from_millis(10);

/// Slows a long sequential read down to [`BYTES_PER_SECOND`] by sleeping.
pub(crate) struct RateLimiter {
    started_at: Instant,
    bytes: u64,
    is_urgent: bool,
}

impl RateLimiter {
    /// An urgent limiter never sleeps. This is for a snapshot that is needed at once, for example
    /// to free disk space.
    pub(crate) fn new(is_urgent: bool) -> Self {
        Self {
            is_urgent,
            started_at: Instant::now(),
            bytes: 0,
        }
    }

    /// Records that `bytes` more were read, and sleeps if the reader is ahead of the rate limit.
    pub(crate) fn throttle(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        let delay = time_to_read(self.bytes).saturating_sub(self.started_at.elapsed());
        if delay >= SLEEP_MIN && !self.is_urgent {
            std::thread::sleep(delay);
        }
    }
}

/// Returns how long reading `bytes` takes at the maximum rate.
fn time_to_read(bytes: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1000) / BYTES_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_reads_are_throttled_and_small_ones_are_not() {
        assert_eq!(time_to_read(10 * BYTES_PER_SECOND), Duration::from_secs(10));
        assert!(time_to_read(512 * 1024) < SLEEP_MIN);
        let mut limiter = RateLimiter::new(false);
        limiter.throttle(4 * 1024 * 1024);
        assert!(limiter.started_at.elapsed() >= time_to_read(4 * 1024 * 1024));
    }
}
