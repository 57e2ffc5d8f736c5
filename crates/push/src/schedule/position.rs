//! Records how far a schedule has come in local time, so that it runs once at each of its times
//! even if the zone rules change or differ between leaders.
//!
//! Suppose that a daily schedule has run at 09:00, and the next leader's rules say that it is only
//! 08:10. Searching from the present would find today's 09:00 again. Searching from the recorded
//! 09:00 finds tomorrow's.

use jiff::{
    Timestamp,
    tz::{AmbiguousOffset, Offset, TimeZone},
};
use serde::{Deserialize, Serialize};

/// The time up to which the runs of a schedule have been handled. The field names are a stored
/// format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The time, in seconds since 1970.
    pub(super) at: i64,
    /// The zone's offset at that time by the rules of the node that recorded it, in seconds.
    offset: i32,
    /// The next run time that was stored with this position. Release 0.8.0 advances that time and
    /// preserves the position, which is outdated from then on.
    pub(super) next: i64,
}

impl Position {
    pub(super) fn new(at: i64, zone: &TimeZone, next: i64) -> Option<Self> {
        let offset = zone.to_offset(Timestamp::from_second(at).ok()?).seconds();
        Some(Self { at, offset, next })
    }

    pub(super) fn with_next(self, next: i64) -> Self {
        Self { next, ..self }
    }

    /// Returns when the clocks of `zone` reach the recorded local time, in seconds since 1970.
    pub(super) fn time_in(self, zone: &TimeZone) -> Option<i64> {
        let at = Timestamp::from_second(self.at).ok()?;
        let offset = Offset::from_seconds(self.offset).ok()?;
        // This also tells apart the two occurrences of a time that a clock change repeats.
        if zone.to_offset(at) == offset {
            return Some(self.at);
        }
        let candidates = zone.to_ambiguous_timestamp(offset.to_datetime(at));
        let is_skipped = matches!(candidates.offset(), AmbiguousOffset::Gap { .. });
        let earlier = candidates.earlier().ok()?;
        let time = if is_skipped {
            zone.following(earlier).next()?.timestamp()
        } else {
            earlier
        };
        Some(time.as_second())
    }
}
