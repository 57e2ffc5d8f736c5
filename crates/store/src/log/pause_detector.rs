use std::time::{Duration, Instant};

/// A look that comes so much too late tells that the process stood still.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);

/// How long a write that has not come back counts as outstanding, to one who looks every now and
/// then. While the process stood still (stopped, its machine paused) nothing could come back, so
/// that time says nothing of the disk.
#[derive(Debug)]
pub(super) struct PauseDetector {
    interval: Duration,
    last_check: Instant,
    /// Since when the looks came in time.
    running_since: Instant,
}

impl PauseDetector {
    /// From `now` on there is to be a look every `pause`.
    pub(super) fn new(interval: Duration, now: Instant) -> Self {
        Self {
            interval,
            last_check: now,
            running_since: now,
        }
    }

    /// Looks: what counts of the time that a write is outstanding. A look that comes too late
    /// begins anew.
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
        // Stopped for 13 s with a write on its way.
        assert_eq!(counted(14, 15), 0);
        // A disk that hangs from then on is found out as ever.
        for second in 1..=10 {
            assert_eq!(counted(14 + second, 15 + second), second);
        }
    }
}
