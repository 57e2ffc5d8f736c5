//! Keeps the log's watchdog from blaming the disk for a pause of the whole process.

use std::time::{Duration, Instant};

/// A check that runs this much later than scheduled means that the process was paused.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);

/// Detects pauses from the gaps between periodic checks. While the process is stopped or its
/// virtual machine is suspended, no write can complete, so that time says nothing about the disk.
#[derive(Debug)]
pub(super) struct PauseDetector {
    interval: Duration,
    last_check: Instant,
    /// When the latest pause was noticed, or when the detector was created.
    running_since: Instant,
}

impl PauseDetector {
    /// The caller must call [`Self::exclude_pauses`] every `interval` from `now` on.
    pub(super) fn new(interval: Duration, now: Instant) -> Self {
        Self {
            interval,
            last_check: now,
            running_since: now,
        }
    }

    /// Records a check, and returns `outstanding` limited to the time since the latest pause.
    pub(super) fn exclude_pauses(&mut self, outstanding: Duration, now: Instant) -> Duration {
        if now.saturating_duration_since(self.last_check) > self.interval + PAUSE_THRESHOLD {
            self.running_since = now;
        }
        self.last_check = now;
        outstanding.min(now.saturating_duration_since(self.running_since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_pause_does_not_count_as_disk_latency() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut detector = PauseDetector::new(Duration::from_secs(1), start);
        let mut counted = |outstanding, now| {
            let counted = detector.exclude_pauses(Duration::from_secs(outstanding), at(now));
            counted.as_secs()
        };
        assert_eq!(counted(0, 1), 0);
        assert_eq!(counted(1, 2), 1);
        // The process was stopped for 13 s during a write.
        assert_eq!(counted(14, 15), 0);
        // If the disk hangs after the pause, that time is counted normally.
        for second in 1..=10 {
            assert_eq!(counted(14 + second, 15 + second), second);
        }
    }
}
