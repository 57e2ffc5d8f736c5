//! Formats Unix times in milliseconds for display, in UTC and to the second.

use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;

use crate::output::format_duration;

/// Returns the system clock's Unix time in milliseconds.
pub fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |since| since.as_millis() as u64)
}

/// Formats a Unix time in milliseconds, for example as `2026-12-22T21:37:09Z`.
pub fn format_time(ms: u64) -> String {
    let time = Timestamp::from_second((ms / 1000) as i64).unwrap_or(Timestamp::MAX);
    format!("{time:.0}")
}

/// Formats the time since the Unix time `ms`, for example as `3h`.
pub fn format_age(ms: u64) -> String {
    format_duration(now_ms().saturating_sub(ms) / 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leap_years_and_month_ends_are_formatted_correctly() {
        for (seconds, expected) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399, "2000-02-28T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_709_251_199, "2024-02-29T23:59:59Z"),
            (1_798_675_200, "2026-12-31T00:00:00Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(format_time(seconds * 1000), expected);
        }
    }
}
