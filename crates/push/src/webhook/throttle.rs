//! Adapts the concurrency of one webhook consumer on one node to what its receiver can handle
//! (ADR 0017).
//!
//! There is no limit until the receiver refuses a request for overload. As in TCP's congestion
//! control, the limit then halves at most once per round trip, and grows slowly while requests
//! succeed.

use std::time::Duration;

use tokio::time::Instant;

/// After this long without a refusal, the limit doubles with each round trip.
const FAST_GROWTH_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Throttle {
    in_flight: u64,
    limit: Option<Limit>,
}

#[derive(Debug)]
struct Limit {
    requests: u64,
    lowered_at: Instant,
    has_succeeded: bool,
    /// The successes since `requests` last changed.
    successes: u64,
}

impl Throttle {
    /// Returns how many more deliveries may start.
    pub(crate) fn available(&self) -> u64 {
        let limit = self.limit.as_ref();
        limit.map_or(u64::MAX, |current| {
            current.requests.saturating_sub(self.in_flight)
        })
    }

    pub(crate) fn start(&mut self) {
        self.in_flight += 1;
    }

    pub(crate) fn finish(&mut self) {
        self.in_flight -= 1;
    }

    /// Halves the limit because the receiver responded with 429 to a request that was sent at
    /// `sent`.
    pub(crate) fn record_refusal(&mut self, sent: Instant, now: Instant) {
        let limit = self.limit.as_ref();
        // Ignore a request that was sent before the limit was last lowered, because the current
        // limit did not apply to it.
        if limit.is_none_or(|current| sent > current.lowered_at) {
            let used = limit.map_or(self.in_flight, |current| {
                current.requests.min(self.in_flight)
            });
            self.limit = Some(Limit {
                requests: (used / 2).max(1),
                lowered_at: now,
                has_succeeded: false,
                successes: 0,
            });
        }
    }

    /// Records that the receiver reported itself unavailable. This is treated as overload only if
    /// other requests are in flight and, once there is a limit, a request has succeeded since it
    /// was last lowered.
    pub(crate) fn record_unavailable(&mut self, sent: Instant, now: Instant) {
        if self.in_flight > 1
            && self
                .limit
                .as_ref()
                .is_none_or(|current| current.has_succeeded)
        {
            self.record_refusal(sent, now);
        }
    }

    pub(crate) fn record_success(&mut self, now: Instant) {
        let Some(limit) = &mut self.limit else { return };
        limit.has_succeeded = true;
        limit.successes += 1;
        if now >= limit.lowered_at + FAST_GROWTH_AFTER {
            limit.requests += 1;
        } else if limit.successes > limit.requests {
            limit.requests += 1 + limit.requests / 8;
            limit.successes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends as many requests as allowed, up to 1,000, to a receiver with this capacity. Returns
    /// how many were sent.
    fn round(throttle: &mut Throttle, capacity: u64, now: &mut Instant) -> u64 {
        *now += Duration::from_millis(100);
        let (count, sent) = (throttle.available().min(1_000), *now);
        (0..count).for_each(|_| throttle.start());
        for request in (0..count).rev() {
            if request < capacity {
                throttle.record_success(*now)
            } else {
                throttle.record_refusal(sent, *now)
            }
            throttle.finish();
        }
        count
    }

    #[test]
    fn the_concurrency_follows_the_capacity_of_the_receiver() {
        let (mut throttle, mut now) = (Throttle::default(), Instant::now());
        for capacity in [2, 100, 10, 1_000] {
            let rounds: Vec<_> = (0..200)
                .map(|_| round(&mut throttle, capacity, &mut now))
                .collect();
            let steady = capacity / 2..=capacity + capacity / 4 + 1;
            assert!(
                rounds[100..].iter().all(|sent| steady.contains(sent)),
                "{capacity}: {rounds:?}"
            );
        }
    }

    #[test]
    fn an_outage_halves_the_concurrency_only_once() {
        let (mut throttle, start) = (Throttle::default(), Instant::now());
        (0..100).for_each(|_| throttle.start());
        for second in 0..100 {
            let now = start + Duration::from_secs(second);
            throttle.record_unavailable(now, now);
            throttle.finish();
        }
        assert_eq!(throttle.available(), 50);
    }
}
