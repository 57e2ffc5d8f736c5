//! Formatting of timestamps.

use std::time::{SystemTime, UNIX_EPOCH};

use trellis_types::Timestamp;

/// Converts cluster time to wall-clock time.
///
/// The cluster clock is set from wall clocks only in a cold start, so the current offset between
/// them is added. The offset is truncated to whole seconds, so that small differences between
/// readings rarely change how a timestamp is formatted.
#[derive(Clone, Copy, Debug)]
pub struct Calendar {
    offset_ms: i128,
}

impl Calendar {
    /// Measures the offset from `now`, the current cluster time, to this node's wall clock.
    pub fn at(now: Timestamp) -> Self {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH);
        let wall = wall.map_or(0, |since| i128::try_from(since.as_millis()).unwrap_or(0));
        Self::from_clocks(now, wall)
    }

    fn from_clocks(now: Timestamp, wall_ms: i128) -> Self {
        let offset = wall_ms - i128::from(now.0);
        Self {
            offset_ms: offset / 1_000 * 1_000,
        }
    }

    /// Converts a cluster timestamp to milliseconds since 1970.
    pub fn unix_ms(self, at: Timestamp) -> u64 {
        u64::try_from(i128::from(at.0) + self.offset_ms).unwrap_or_default()
    }

    /// Formats a timestamp, such as `2027-01-04T10:00:00.120Z`. The fixed width aligns columns and
    /// lets timestamps sort as text.
    pub(crate) fn format(self, at: Timestamp) -> String {
        let at = jiff::Timestamp::from_nanosecond((i128::from(at.0) + self.offset_ms) * 1_000_000);
        format!("{:.3}", at.unwrap_or_default())
    }
}

/// Formats days since 1970, such as `2027-01-04`.
pub(crate) fn format_day(number: u64) -> String {
    let mut text = format_nanos(i128::from(number) * 86_400_000_000_000);
    text.truncate(10);
    text
}

/// Formats seconds since 1970, such as `2027-01-04T10:00:00Z`.
pub(crate) fn format_seconds(at: i64) -> String {
    format_nanos(i128::from(at) * 1_000_000_000)
}

fn format_nanos(ns: i128) -> String {
    jiff::Timestamp::from_nanosecond(ns)
        .unwrap_or_default()
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatting_is_stable_over_time() {
        let sent = Timestamp(1_798_797_600_120);
        let wall = 1_798_797_700_000;
        let earlier = Calendar::from_clocks(Timestamp(1_798_797_700_000), wall).format(sent);
        let later =
            Calendar::from_clocks(Timestamp(1_798_797_800_000), wall + 100_007).format(sent);
        assert_eq!(
            (&*earlier, &*later),
            ("2027-01-01T10:00:00.120Z", "2027-01-01T10:00:00.120Z")
        );
        let off = Calendar::from_clocks(Timestamp(1_798_797_700_000), wall + 3_600_007);
        assert_eq!(off.format(sent), "2027-01-01T11:00:00.120Z");
        assert_eq!(format_day(20_819), "2027-01-01");
    }
}
