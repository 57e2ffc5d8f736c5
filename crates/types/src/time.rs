//! Cluster time and durations.

use serde::{Deserialize, Serialize};

/// A point in *cluster time*, the replicated clock, in milliseconds (design 4).
///
/// The leader stamps each log entry with it, and it never decreases. It is comparable only with
/// other values of the same cluster, and need not match any wall clock.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Adds `delay`, saturating at the maximum.
    pub fn after(self, delay: Seconds) -> Self {
        self.after_ms(delay.as_ms())
    }

    /// Adds `ms` milliseconds, saturating at the maximum.
    pub fn after_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// Subtracts `ms` milliseconds, saturating at 0.
    pub fn before_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_sub(ms))
    }

    /// Returns the milliseconds from `earlier` to `self`, or 0 if `earlier` is later.
    pub fn ms_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the seconds from `earlier` to `self`, rounded down as in beanstalkd's statistics.
    pub fn seconds_since(self, earlier: Self) -> u64 {
        self.ms_since(earlier) / 1000
    }
}

/// A duration in whole seconds, such as a delay, TTR or pause (protocol 2.3).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Seconds(pub u32);

impl Seconds {
    pub fn as_ms(self) -> u64 {
        u64::from(self.0) * 1000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_arithmetic_saturates() {
        let (start, end) = (Timestamp(0), Timestamp(u64::MAX));
        assert_eq!(end.after(Seconds(1)), end);
        assert_eq!(end.after_ms(1), end);
        assert_eq!(start.before_ms(1), start);
        assert_eq!(start.ms_since(end), 0);
        assert_eq!(Seconds(u32::MAX).as_ms(), 4_294_967_295_000);
    }

    #[test]
    fn seconds_are_truncated_towards_zero() {
        assert_eq!(Timestamp(2_999).seconds_since(Timestamp(1_000)), 1);
        assert_eq!(Timestamp(1_999).seconds_since(Timestamp(1_000)), 0);
    }
}
