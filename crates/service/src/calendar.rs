//! Formatting of timestamps.

use trellis_node::DataPlane;
use trellis_types::Timestamp;

const DAY_MS: u64 = 86_400_000;

/// Converts cluster time to calendar time, by adding the current offset between them.
///
/// The offset is rounded to whole seconds, so that small differences between readings and between
/// nodes rarely change how a timestamp is formatted.
#[derive(Clone, Copy, Debug)]
pub struct Calendar {
    /// The cluster time of the state that is being rendered.
    pub(crate) now: Timestamp,
    offset_ms: i128,
}

impl Calendar {
    /// Measures the offset, for rendering a state that was read at the cluster time `now`.
    pub(crate) fn at(data_plane: &DataPlane, now: Timestamp) -> Self {
        let cluster_time = data_plane.cluster_time().unwrap_or_default().max(now);
        Self {
            now,
            ..Self::from_clocks(cluster_time, data_plane.wall_ms().into())
        }
    }

    fn from_clocks(now: Timestamp, wall_ms: i128) -> Self {
        let offset = wall_ms - i128::from(now.0);
        Self {
            now,
            offset_ms: (offset + 500).div_euclid(1_000) * 1_000,
        }
    }

    /// Returns the calendar day that covers most of a day of cluster time. Both count from 1970.
    pub(crate) fn day(self, cluster_day: u64) -> u64 {
        self.unix_ms(Timestamp(cluster_day * DAY_MS + DAY_MS / 2)) / DAY_MS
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
        let lagging = Calendar::from_clocks(sent, wall + i128::from(90 * DAY_MS));
        assert_eq!(lagging.day(20_819), 20_909);
        assert_eq!(format_day(20_819), "2027-01-01");
    }
}
