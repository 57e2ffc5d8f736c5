use std::time::{Duration, Instant};

/// Bytes a second at which the files of a new snapshot are read: nobody waits for it, and commands
/// need the same two cores and the same disk.
const BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;
/// A lead shorter than this is not slept off: a small snapshot is made at once.
const SLEEP_MIN: Duration = Duration::from_millis(10);

/// Keeps a long reading slow.
pub(crate) struct RateLimiter {
    started_at: Instant,
    bytes: u64,
    is_urgent: bool,
}

impl RateLimiter {
    /// An urgent one is not slowed down: the disk fills up, and a snapshot makes room.
    pub(crate) fn new(is_urgent: bool) -> Self {
        Self {
            is_urgent,
            started_at: Instant::now(),
            bytes: 0,
        }
    }

    /// So many bytes were read: sleeps until that was not too fast.
    pub(crate) fn throttle(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        let delay = time_to_read(self.bytes).saturating_sub(self.started_at.elapsed());
        if delay >= SLEEP_MIN && !self.is_urgent {
            std::thread::sleep(delay);
        }
    }
}

/// When so many bytes may have been read.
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
