//! Detects a log writer or `apply` that has pending work but makes no progress.
//!
//! Heartbeats do not wait for the disk, so a leader with a hung disk would keep its leadership.
//! After [`STALL_TIMEOUT`] it therefore transfers leadership. Time during which the whole process
//! was paused does not count. See design 10.7.

use std::time::Duration;

/// How long the log writer or `apply` may make no progress on pending work before the node counts
/// as stalled.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A gap this long between two checks means that the process or its machine was paused. The missing
/// progress then says nothing about the disk or `apply`.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(1_500);

/// The positions of a node's log writer and `apply`, and of the work submitted to each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProgressSample {
    /// The last index submitted to the log writer.
    pub submitted: u64,
    /// The last index that the log writer has written.
    pub written: u64,
    /// The last committed index.
    pub committed: u64,
    /// The last applied index.
    pub applied: u64,
    /// How long the oldest pending log write has been waiting.
    pub oldest_write_age: Option<Duration>,
}

/// Remembers when the log writer and `apply` last advanced. Times are durations since the node's
/// start.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    previous: ProgressSample,
    last_check: Duration,
    /// When the last pause of the process ended.
    running_since: Duration,
    log_progress_at: Duration,
    apply_progress_at: Duration,
}

impl StallDetector {
    /// Checks the progress measured at `now`, and returns the activity that has stalled, if any.
    /// Call it at least every half second, because progress is noticed only here. After a gap of
    /// [`PAUSE_THRESHOLD`], all timeouts start again.
    pub(crate) fn check(
        &mut self,
        now: Duration,
        mut progress: ProgressSample,
    ) -> Option<&'static str> {
        if now.saturating_sub(self.last_check) >= PAUSE_THRESHOLD {
            (
                self.running_since,
                self.log_progress_at,
                self.apply_progress_at,
            ) = (now, now, now);
        }
        self.last_check = now;
        let running_for = now.saturating_sub(self.running_since);
        progress.oldest_write_age = progress.oldest_write_age.map(|age| age.min(running_for));
        if progress.written != self.previous.written || progress.submitted <= progress.written {
            self.log_progress_at = now;
        }
        if progress.applied != self.previous.applied || progress.committed <= progress.applied {
            self.apply_progress_at = now;
        }
        self.previous = progress;
        let write_is_late = progress
            .oldest_write_age
            .is_some_and(|age| age >= STALL_TIMEOUT);
        if write_is_late || now.saturating_sub(self.log_progress_at) >= STALL_TIMEOUT {
            Some("writing the log")
        } else if now.saturating_sub(self.apply_progress_at) >= STALL_TIMEOUT {
            Some("applying entries")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secs(seconds: f64) -> Duration {
        Duration::from_secs_f64(seconds)
    }

    #[test]
    fn an_idle_leader_is_not_stalled() {
        let mut detector = StallDetector::default();
        let idle = ProgressSample {
            submitted: 9,
            written: 9,
            committed: 9,
            applied: 9,
            oldest_write_age: None,
        };
        for second in 0..100 {
            assert_eq!(detector.check(secs(f64::from(second)), idle), None);
        }
        // The idle time before new work does not count toward a stall.
        let work = ProgressSample {
            submitted: 10,
            ..idle
        };
        assert_eq!(detector.check(secs(100.0), work), None);
        assert_eq!(detector.check(secs(100.9), work), None);
        assert_eq!(detector.check(secs(101.0), work), Some("writing the log"));
    }

    #[test]
    fn a_stuck_apply_is_stalled_until_it_advances() {
        let mut detector = StallDetector::default();
        let hung = ProgressSample {
            submitted: 9,
            written: 9,
            committed: 9,
            applied: 5,
            oldest_write_age: None,
        };
        assert_eq!(detector.check(secs(0.0), hung), None);
        assert_eq!(detector.check(secs(1.0), hung), None);
        assert_eq!(detector.check(secs(1.9), hung), None);
        assert_eq!(detector.check(secs(2.0), hung), Some("applying entries"));
        let moved = ProgressSample { applied: 6, ..hung };
        assert_eq!(detector.check(secs(2.5), moved), None);
    }

    #[test]
    fn a_write_that_takes_two_seconds_is_a_stall() {
        let mut detector = StallDetector::default();
        let late = |age| ProgressSample {
            oldest_write_age: Some(secs(age)),
            ..ProgressSample::default()
        };
        let statuses = (0..=20).map(|half| {
            let age = f64::from(half) / 2.0;
            detector.check(secs(1.0 + age), late(age))
        });
        let statuses: Vec<_> = statuses.collect();
        let stalled = Some("writing the log");
        assert_eq!(statuses[..4], [None; 4]);
        assert_eq!(statuses[4..], [stalled; 17]);
    }

    /// A write that is in flight when the process is frozen looks very old at the first check
    /// afterward. The node must not treat that as a stall.
    #[test]
    fn a_process_pause_is_not_a_stall() {
        let mut detector = StallDetector::default();
        let busy = |age| ProgressSample {
            submitted: 9,
            written: 8,
            committed: 8,
            applied: 7,
            oldest_write_age: Some(secs(age)),
        };
        assert_eq!(detector.check(secs(1.0), busy(0.1)), None);
        // The process was paused for 13 s.
        assert_eq!(detector.check(secs(14.0), busy(13.1)), None);
        assert_eq!(detector.check(secs(15.0), busy(14.1)), None);
        // A stall that continues after the pause is still detected.
        let stalled = Some("writing the log");
        for second in 16..24 {
            let now = f64::from(second);
            assert_eq!(detector.check(secs(now), busy(now - 0.9)), stalled);
        }
    }
}
