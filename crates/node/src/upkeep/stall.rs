use std::time::Duration;

/// How long log write or apply of a leader may stand still although there is work.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long one log write may be outstanding before it counts as failed.
pub(super) const FATAL_WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A look that comes so late after the one before tells that the process stood still (stopped, its
/// machine paused): nothing could come back meanwhile, which says nothing of disk or apply.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(1_500);

/// How far the two conveyors of a node have come, and how far they have work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProgressSample {
    /// Indexes handed to the log writer.
    pub submitted: u64,
    /// Indexes that it has written.
    pub written: u64,
    /// Committed indexes.
    pub committed: u64,
    /// Applied indexes.
    pub applied: u64,
    /// How long the oldest outstanding log write has been so.
    pub oldest_write_age: Option<Duration>,
}

/// What state still calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StallStatus {
    /// It moves, or has nothing to do.
    Progressing,
    /// Hand leadership over, and don't stand again before it moves.
    Stalled(&'static str),
    /// A failed write: close all sockets, then abort.
    Fatal,
}

/// Notices that a log write or apply does not move. Source: design 10.7.
#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    previous: ProgressSample,
    last_check: Duration,
    /// Since when the looks came in time.
    running_since: Duration,
    log_progress_at: Duration,
    apply_progress_at: Duration,
}

impl StallDetector {
    /// Judges the progress seen at `now` (since the node's start). To be called at least every
    /// half second: what moved in between is noticed only here. After a look that comes much later
    /// everything has its full time again.
    pub(crate) fn check(&mut self, now: Duration, mut progress: ProgressSample) -> StallStatus {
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
        if progress
            .oldest_write_age
            .is_some_and(|age| age >= FATAL_WRITE_TIMEOUT)
        {
            return StallStatus::Fatal;
        }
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
            StallStatus::Stalled("writing the log")
        } else if now.saturating_sub(self.apply_progress_at) >= STALL_TIMEOUT {
            StallStatus::Stalled("applying entries")
        } else {
            StallStatus::Progressing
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
            assert_eq!(
                detector.check(secs(f64::from(second)), idle),
                StallStatus::Progressing
            );
        }
        // Work that has just come is not late by the idle time before it.
        let work = ProgressSample {
            submitted: 10,
            ..idle
        };
        assert_eq!(detector.check(secs(100.0), work), StallStatus::Progressing);
        assert_eq!(detector.check(secs(100.9), work), StallStatus::Progressing);
        assert_eq!(
            detector.check(secs(101.0), work),
            StallStatus::Stalled("writing the log")
        );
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
        assert_eq!(detector.check(secs(0.0), hung), StallStatus::Progressing);
        assert_eq!(detector.check(secs(1.0), hung), StallStatus::Progressing);
        assert_eq!(detector.check(secs(1.9), hung), StallStatus::Progressing);
        assert_eq!(
            detector.check(secs(2.0), hung),
            StallStatus::Stalled("applying entries")
        );
        let moved = ProgressSample { applied: 6, ..hung };
        assert_eq!(detector.check(secs(2.5), moved), StallStatus::Progressing);
    }

    #[test]
    fn a_write_that_hangs_for_ten_seconds_has_failed() {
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
        let stalled = StallStatus::Stalled("writing the log");
        assert_eq!(statuses[..4], [StallStatus::Progressing; 4]);
        assert_eq!(statuses[4..20], [stalled; 16]);
        assert_eq!(statuses[20], StallStatus::Fatal);
    }

    /// Found by freezing a leader for twelve seconds: the write that was on its way just then had
    /// been "outstanding" for all of them at the first look after the thaw, and the node died of it.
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
        assert_eq!(
            detector.check(secs(1.0), busy(0.1)),
            StallStatus::Progressing
        );
        // Stopped for 13 s.
        assert_eq!(
            detector.check(secs(14.0), busy(13.1)),
            StallStatus::Progressing
        );
        assert_eq!(
            detector.check(secs(15.0), busy(14.1)),
            StallStatus::Progressing
        );
        // What hangs from then on is found out as ever.
        let stalled = StallStatus::Stalled("writing the log");
        for second in 16..24 {
            let now = f64::from(second);
            assert_eq!(detector.check(secs(now), busy(now - 0.9)), stalled);
        }
        assert_eq!(detector.check(secs(24.0), busy(23.1)), StallStatus::Fatal);
    }
}
