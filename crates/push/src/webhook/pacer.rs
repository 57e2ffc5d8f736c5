//! Keeps the retries of one webhook consumer on one node from flooding its receiver.
//!
//! The circuit breaker does not prevent that: it needs several failing messages, and takes a 4xx
//! status as proof that the receiver works. The queue's backoff does not either, because it may be
//! zero, and applies to each message separately. Only retries are delayed, so bad messages never
//! hold up new ones.

use std::time::Duration;

use tokio::time::Instant;

use super::breaker::{PAUSE_MAX, backoff};

/// The time between retries that take turns.
const RETRY_SPACING: Duration = Duration::from_millis(100);
/// A message with more failures than this is *persistent*. Its [`backoff`] has stopped growing.
const TRANSIENT_FAILURES_MAX: u32 = 6;
/// The longest wait of a persistent message for its turn.
const PERSISTENT_WAIT_MAX: Duration = Duration::from_secs(3_600);

#[derive(Debug, Default)]
pub(crate) struct RetryPacer {
    /// The earliest time of the retry that was planned last.
    last_turn: Option<Instant>,
    /// The same for persistent messages, which take turns even while others succeed.
    last_persistent_turn: Option<Instant>,
    /// The queue's count of finished messages at the latest failure.
    done: u64,
}

impl RetryPacer {
    /// Returns the minimum delay after a failure that counts against a message's retries.
    /// `failures` includes this one, and `done` is the queue's count of finished messages.
    ///
    /// If 50 messages fail at once, the last one waits for 5 s.
    pub(crate) fn delay(
        &mut self,
        failures: u32,
        queue_has_backoff: bool,
        done: u64,
        now: Instant,
    ) -> Duration {
        if std::mem::replace(&mut self.done, done) != done {
            self.last_turn = None;
        }
        let mut wait = take_turn(&mut self.last_turn, PAUSE_MAX, now);
        if failures > TRANSIENT_FAILURES_MAX {
            // With a fixed limit, the whole backlog would be sent once per limit, forever. This one
            // doubles, so a message waits for at most about as long as it has been failing.
            let factor = 2_u32.saturating_pow(failures - TRANSIENT_FAILURES_MAX);
            let limit = PAUSE_MAX.saturating_mul(factor).min(PERSISTENT_WAIT_MAX);
            wait = wait.max(take_turn(&mut self.last_persistent_turn, limit, now));
        }
        if queue_has_backoff {
            wait
        } else {
            wait.max(backoff(failures))
        }
    }
}

/// Plans a retry after `last_turn`, but within `limit`, and returns the time until then.
fn take_turn(last_turn: &mut Option<Instant>, limit: Duration, now: Instant) -> Duration {
    let ahead = last_turn.unwrap_or(now).saturating_duration_since(now);
    let wait = (ahead + RETRY_SPACING).min(limit);
    *last_turn = Some(now + wait.max(ahead));
    wait
}

#[cfg(test)]
mod tests {
    use std::{cmp::Reverse, collections::BinaryHeap};

    use super::*;

    #[test]
    fn a_large_backlog_that_keeps_failing_slows_down_even_while_others_succeed() {
        for successes_per_failure in [0, 1] {
            let (mut pacer, start) = (RetryPacer::default(), Instant::now());
            let mut due = BinaryHeap::from(vec![Reverse((Duration::ZERO, 1_u32)); 10_000]);
            let (mut done, mut last_minute) = (0, 0);
            while let Some(Reverse((time, failures))) = due.pop()
                && time.as_secs() < 3_600
            {
                done += successes_per_failure;
                last_minute += u32::from(time.as_secs() >= 3_540);
                let delay = pacer.delay(failures, false, done, start + time);
                due.push(Reverse((time + delay, failures + 1)));
            }
            assert_eq!(last_minute, 600);
        }
    }

    #[test]
    fn only_a_queue_without_a_backoff_gets_one() {
        let delays = |queue_has_backoff| {
            [1, 2, 3, 5, 6, u32::MAX].map(|failures| {
                let delay =
                    RetryPacer::default().delay(failures, queue_has_backoff, 0, Instant::now());
                delay.as_secs()
            })
        };
        assert_eq!(delays(false), [1, 2, 4, 16, 30, 30]);
        assert_eq!(delays(true), [0; 6]);
    }

    #[test]
    fn retries_take_turns_until_a_message_succeeds() {
        let mut pacer = RetryPacer::default();
        let now = Instant::now();
        let delays: Vec<_> = (0..1_000).map(|_| pacer.delay(1, true, 0, now)).collect();
        assert_eq!(delays[49], Duration::from_secs(5));
        assert_eq!(delays[999], PAUSE_MAX);

        let later = now + PAUSE_MAX - Duration::from_secs(1);
        assert_eq!(pacer.delay(1, true, 0, later).as_millis(), 1_100);
        assert_eq!(pacer.delay(1, true, 1, later), RETRY_SPACING);
    }
}
