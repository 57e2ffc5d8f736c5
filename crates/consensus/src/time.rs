//! The monotonic clock of the layers above. It is read through tokio, so that tests can pause and
//! advance it.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use tokio::time::{Interval, MissedTickBehavior, interval_at};

/// Set by [`align_timers`].
static TIMER_ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Reads the monotonic clock.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Returns the monotonic time that has passed since `earlier`.
pub fn since(earlier: Instant) -> Duration {
    now().saturating_duration_since(earlier)
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Makes all periodic timers of this process expire at multiples of their period after now. Timers
/// with related periods then share one wakeup.
///
/// Only the server calls this. Tests and the simulation run many nodes on separate clocks in one
/// process.
pub fn align_timers() {
    TIMER_ORIGIN.get_or_init(now);
}

/// Returns a periodic timer whose first tick is immediate. It skips the ticks that it has missed.
pub fn ticker(period: Duration) -> Interval {
    let mut ticker = interval_at(period_start(period).into(), period);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticker
}

/// Returns when a periodic task should run next, which is at most `period` from now.
pub fn next_tick(period: Duration) -> tokio::time::Instant {
    (period_start(period) + period).into()
}

fn period_start(period: Duration) -> Instant {
    let now = now();
    TIMER_ORIGIN
        .get()
        .map_or(now, |origin| round_down(now, *origin, period))
}

/// Returns the latest multiple of `period` after `origin` that is not later than `now`.
fn round_down(now: Instant, origin: Instant, period: Duration) -> Instant {
    let elapsed = now.saturating_duration_since(origin).as_nanos();
    let excess = elapsed.checked_rem(period.as_nanos()).unwrap_or(0);
    now - Duration::from_nanos_u128(excess)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_start_at_multiples_after_the_origin() {
        let origin = Instant::now();
        let at = |ms| origin + Duration::from_millis(ms);
        for (now, period, start) in [(1_234, 100, 1_200), (1_234, 500, 1_000), (500, 250, 500)] {
            let period = Duration::from_millis(period);
            assert_eq!(round_down(at(now), origin, period), at(start));
        }
    }
}
