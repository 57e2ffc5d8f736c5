//! Parses cron expressions and one-time timestamps, and computes a schedule's next run time.

use std::str::FromStr as _;

use croner::{
    Cron,
    errors::CronError,
    parser::{CronParser, FixedTimeRule, Seconds, Year},
};
use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use serde::{Deserialize, Serialize};

use super::{cron_syntax, zone_rules::ZoneRules};

/// When a schedule runs. The field names are a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Timing {
    /// Repeatedly, according to a cron expression.
    Cron {
        /// The expression: five fields, or a shorthand such as `@daily`.
        cron: String,
        /// The IANA name of the time zone in which the expression is evaluated.
        zone: String,
    },
    /// Once.
    At {
        /// The time of the run, in seconds since 1970.
        at: i64,
    },
}

/// Why a cron expression, time zone or timestamp is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimingError {
    /// The cron expression cannot be parsed. The fields are the expression and the reason.
    #[error("invalid cron expression {0:?}: {1}")]
    Cron(String, String),
    /// The cron expression exceeds the length limit.
    #[error("the cron expression has {0} characters; the limit is {CRON_BYTES_MAX}")]
    TooLong(usize),
    /// The cron expression matches no date, such as February 30.
    #[error("the cron expression {0:?} never matches")]
    NeverMatches(String),
    /// The time zone is unknown.
    #[error("unknown time zone {0:?}; expected a name such as Europe/Berlin or UTC")]
    Zone(String),
    /// The timestamp cannot be parsed.
    #[error(
        "invalid time {0:?}; expected a value such as 2027-01-04T09:00:00Z, or 2027-01-04T09:00 with a time zone"
    )]
    At(String),
}

/// The longest cron expression that is accepted. Stored ones may be longer.
pub(super) const CRON_BYTES_MAX: usize = 200;
/// The most by which two sets of rules can be assumed to disagree about the time in a zone.
const OFFSET_CHANGE_MAX_S: i64 = 24 * 3_600;

impl Timing {
    /// Parses a cron expression. It is evaluated in `zone`, unless it starts with `CRON_TZ=` or
    /// `TZ=`.
    pub fn cron(cron: &str, zone: &str, rules: &ZoneRules) -> Result<Self, TimingError> {
        let (explicit_zone, cron) = cron_syntax::split_zone(cron);
        let zone_name = explicit_zone.unwrap_or(zone);
        let zone = find_zone(zone_name, rules)?;
        let fields: Vec<&str> = cron.split_whitespace().collect();
        let cron = fields.join(" ");
        if cron.len() > CRON_BYTES_MAX {
            return Err(TimingError::TooLong(cron.len()));
        }
        // Only an expression that the parser rejects is rewritten, so rewriting cannot change the
        // times of a valid one.
        let cron = match parse(&cron) {
            Ok(_) => cron,
            Err(_) => normalize(cron)?,
        };
        let timing = Self::Cron {
            cron,
            zone: zone.iana_name().unwrap_or(zone_name.trim()).to_owned(),
        };
        timing.next_after(0, rules)?;
        Ok(timing)
    }

    /// Parses an RFC 3339 timestamp for a one-time schedule.
    pub fn at(text: &str) -> Result<Self, TimingError> {
        let at = Timestamp::from_str(text.trim()).map_err(|_| TimingError::At(text.to_owned()))?;
        Ok(Self::At { at: at.as_second() })
    }

    /// Parses a date and time without an offset, in `zone`. A time that occurs twice means the
    /// first occurrence, and one that a clock change skips is moved forward by the length of the
    /// gap.
    pub fn at_local(text: &str, zone: &str, rules: &ZoneRules) -> Result<Self, TimingError> {
        let zone = find_zone(zone, rules)?;
        // Reject a zone in brackets, which the parser would silently ignore.
        let local = DateTime::from_str(text.trim())
            .ok()
            .filter(|_| !text.contains('['));
        let at = local.and_then(|local| zone.to_timestamp(local).ok());
        let at = at.ok_or_else(|| TimingError::At(text.to_owned()))?;
        Ok(Self::At { at: at.as_second() })
    }

    /// Describes the parts of the expression that are probably mistakes.
    pub fn warnings(&self) -> Vec<String> {
        match self {
            Self::Cron { cron, .. } if cron.len() <= CRON_BYTES_MAX => cron_syntax::warnings(cron),
            _ => Vec::new(),
        }
    }

    /// Formats a Unix time with the offset of the schedule's zone. Returns `None` for UTC and
    /// one-time schedules.
    pub fn local_time(&self, second: i64, rules: &ZoneRules) -> Option<String> {
        let zone = match self {
            Self::Cron { zone, .. } if zone != "UTC" => find_zone(zone, rules).ok()?,
            _ => return None,
        };
        let time = Timestamp::from_second(second).ok()?;
        Some(time.display_with_offset(zone.to_offset(time)).to_string())
    }

    /// Returns the first run time after `now`, or `None` if a one-time schedule has passed.
    ///
    /// A time that a clock change skips runs right after the gap, and one that occurs twice runs at
    /// its first occurrence. An interval that runs in every hour follows elapsed time instead.
    pub fn next_after(&self, now: i64, rules: &ZoneRules) -> Result<Option<i64>, TimingError> {
        let (cron, zone) = match self {
            Self::At { at } => return Ok(Some(*at).filter(|at| *at > now)),
            Self::Cron { cron, zone } => (cron, zone),
        };
        let parsed = parse(cron)?;
        let never = || TimingError::NeverMatches(cron.clone());
        let now = Timestamp::from_second(now).map_err(|_| never())?;
        let now = now.to_zoned_datetime(find_zone(zone, rules)?);
        match parsed.find_next_occurrence(&now, false) {
            Ok(next) => Ok(Some(next.timestamp().as_second())),
            Err(CronError::TimeSearchLimitExceeded) => Err(never()),
            Err(error) => Err(TimingError::Cron(cron.clone(), error.to_string())),
        }
    }

    /// Returns the zone of a schedule that runs at certain local times. Returns `None` if a change
    /// of the zone rules cannot repeat or skip a run: in UTC, for a one-time schedule, and for one
    /// that runs in every hour and so follows elapsed time.
    pub(super) fn local_zone(&self, rules: &ZoneRules) -> Option<TimeZone> {
        let Self::Cron { cron, zone } = self else {
            return None;
        };
        if zone == "UTC" {
            return None;
        }
        if runs_in_every_hour(&parse(cron).ok()?) {
            return None;
        }
        find_zone(zone, rules).ok()
    }

    /// Returns the run time of a cron schedule that is closest to `time`.
    pub(super) fn nearest(&self, time: i64, rules: &ZoneRules) -> Option<i64> {
        let later = self.next_after(time - 1, rules).ok()??;
        let mut nearest = later;
        let mut from = time - (later - time).min(OFFSET_CHANGE_MAX_S) - 1;
        while let Some(earlier) = self.next_after(from, rules).ok()?
            && earlier < time
        {
            nearest = earlier;
            from = earlier;
        }
        Some(nearest)
    }
}

/// Rewrites an expression that the parser refuses. Errors quote it as it was written.
fn normalize(cron: String) -> Result<String, TimingError> {
    let Some(normalized) = cron_syntax::normalize(&cron) else {
        let expected = "expected five fields (minute, hour, day of month, month, day of week) such as */5 * * * *, or one of @hourly, @daily, @weekly, @monthly and @yearly";
        return Err(TimingError::Cron(cron, expected.to_owned()));
    };
    match parse(&normalized) {
        Err(TimingError::Cron(_, reason)) => Err(TimingError::Cron(cron, reason)),
        _ if normalized.len() > CRON_BYTES_MAX => Err(TimingError::TooLong(normalized.len())),
        _ => Ok(normalized),
    }
}

fn parse(cron: &str) -> Result<Cron, TimingError> {
    let parsed = parse_with(cron, FixedTimeRule::NoWildcard)?;
    if runs_in_every_hour(&parsed) {
        return Ok(parsed);
    }
    // As an interval, `0 2-22/12 * * *` would lose or repeat its run at 02:00 when clocks change.
    parse_with(cron, FixedTimeRule::All)
}

fn runs_in_every_hour(cron: &Cron) -> bool {
    (0..24).all(|hour| cron.pattern.hour_match(hour).unwrap_or(false))
}

fn parse_with(cron: &str, rule: FixedTimeRule) -> Result<Cron, TimingError> {
    let parser = CronParser::builder()
        .seconds(Seconds::Disallowed)
        .year(Year::Disallowed)
        .fixed_time_rule(rule)
        .build();
    let parsed = parser.parse(cron);
    parsed.map_err(|error| TimingError::Cron(cron.to_owned(), error.to_string()))
}

fn find_zone(name: &str, rules: &ZoneRules) -> Result<TimeZone, TimingError> {
    let zone = rules.find(name.trim());
    zone.ok_or_else(|| TimingError::Zone(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unix_time(text: &str) -> i64 {
        Timestamp::from_str(text)
            .expect("a valid timestamp")
            .as_second()
    }

    /// Returns the run times after `from` and up to `to`, in UTC.
    fn times(cron: &str, zone: &str, from: &str, to: &str) -> Vec<String> {
        let timing = Timing::cron(cron, zone, &ZoneRules::default()).expect("a valid expression");
        let (mut now, end) = (unix_time(from), unix_time(to));
        let mut times = Vec::new();
        while let Some(next) = timing
            .next_after(now, &ZoneRules::default())
            .expect("a valid expression")
            && next <= end
        {
            assert!(next > now, "{cron} in {zone} does not advance after {now}");
            times.push(
                Timestamp::from_second(next)
                    .expect("a valid timestamp")
                    .to_string(),
            );
            now = next;
        }
        times
    }

    #[test]
    fn a_time_skipped_by_daylight_saving_runs_right_after_the_gap() {
        // In Berlin on 2027-03-28, the clocks jump from 02:00 to 03:00, which is 01:00 UTC.
        let found = times(
            "30 2 * * *",
            "Europe/Berlin",
            "2027-03-27T12:00:00Z",
            "2027-03-29T12:00:00Z",
        );
        assert_eq!(found, ["2027-03-28T01:00:00Z", "2027-03-29T00:30:00Z"]);
    }

    #[test]
    fn a_time_repeated_by_daylight_saving_runs_once() {
        // In Berlin on 2027-10-31, the clocks go back from 03:00 to 02:00.
        let found = times(
            "30 2 * * *",
            "Europe/Berlin",
            "2027-10-30T12:00:00Z",
            "2027-11-01T12:00:00Z",
        );
        assert_eq!(found, ["2027-10-31T00:30:00Z", "2027-11-01T01:30:00Z"]);
    }

    #[test]
    fn steps_in_some_hours_run_at_each_local_time_once_across_clock_changes() {
        let spring = ("2027-03-27T22:59:00Z", "2027-03-28T21:59:00Z");
        let autumn = ("2027-10-30T21:59:00Z", "2027-10-31T22:59:00Z");
        // All runs in the skipped hour become one.
        for (cron, in_spring, in_autumn) in [
            ("0 2-22/12 * * *", 2, 2),
            ("0 */2 * * *", 12, 12),
            ("*/30 2 * * *", 1, 2),
        ] {
            for ((from, to), runs) in [(spring, in_spring), (autumn, in_autumn)] {
                let found = times(cron, "Europe/Berlin", from, to);
                assert_eq!(found.len(), runs, "{cron}: {found:?}");
            }
        }
    }

    #[test]
    fn a_half_hourly_schedule_keeps_its_interval_across_clock_changes() {
        for (zone, from, to) in [
            (
                "Europe/Berlin",
                "2027-03-27T22:00:00Z",
                "2027-03-28T06:00:00Z",
            ),
            (
                "Europe/Berlin",
                "2027-10-30T22:00:00Z",
                "2027-10-31T06:00:00Z",
            ),
            // This zone shifts by only half an hour.
            (
                "Australia/Lord_Howe",
                "2027-04-03T10:00:00Z",
                "2027-04-03T18:00:00Z",
            ),
        ] {
            let found = times("*/30 * * * *", zone, from, to);
            assert_eq!(found.len(), 16, "{zone}: {found:?}");
        }
    }

    /// These zones have unusual rules: a change during Ramadan, a shift of half an hour, a change
    /// at midnight, and a skipped day.
    #[test]
    fn every_minute_runs_once_across_unusual_clock_changes() {
        for (zone, day) in [
            ("Africa/Casablanca", "2027-02-03T00:00:00Z"),
            ("Australia/Lord_Howe", "2027-04-01T00:00:00Z"),
            ("America/Santiago", "2027-04-01T00:00:00Z"),
            ("Africa/Cairo", "2027-04-25T00:00:00Z"),
            ("Pacific/Apia", "2011-12-25T00:00:00Z"),
            ("Asia/Kathmandu", "2027-01-01T00:00:00Z"),
        ] {
            let timing =
                Timing::cron("* * * * *", zone, &ZoneRules::default()).expect("a valid expression");
            let mut now = unix_time(day);
            for _ in 0..10 * 24 * 60 {
                let next = timing
                    .next_after(now, &ZoneRules::default())
                    .expect("a time")
                    .expect("a next run");
                assert_eq!(next, now + 60, "{zone}");
                now = next;
            }
        }
    }

    #[test]
    fn a_daily_schedule_runs_once_a_day_for_a_hundred_years() {
        for zone in [
            "Europe/Berlin",
            "America/New_York",
            "Africa/Casablanca",
            "UTC",
        ] {
            let timing = Timing::cron("30 2 * * *", zone, &ZoneRules::default())
                .expect("a valid expression");
            let mut now = unix_time("2027-01-01T12:00:00Z");
            for day in 0..36_500 {
                let next = timing
                    .next_after(now, &ZoneRules::default())
                    .expect("a time")
                    .expect("a next run");
                let hours = (next - now) / 3_600;
                assert!(
                    day == 0 || (22..=26).contains(&hours),
                    "{zone}, day {day}: {hours} h"
                );
                now = next;
            }
        }
    }

    #[test]
    fn invalid_timings_are_rejected_with_a_reason() {
        for (cron, zone) in [
            ("", "UTC"),
            ("* * * *", "UTC"),
            ("0 * * * * *", "UTC"),
            ("60 * * * *", "UTC"),
            ("0 0 30 2 *", "UTC"),
            ("@reboot", "UTC"),
            ("0 9 * * MON", "Berlin"),
            ("0 9 * * MON", ""),
        ] {
            let refused = Timing::cron(cron, zone, &ZoneRules::default()).expect_err(cron);
            assert!(!refused.to_string().is_empty());
        }
        assert!(Timing::at("tomorrow").is_err());
        let daily = Timing::cron("@daily", "europe/berlin", &ZoneRules::default())
            .expect("a valid expression");
        assert!(matches!(daily, Timing::Cron { zone, .. } if zone == "Europe/Berlin"));
    }

    #[test]
    fn local_times_use_the_offset_of_their_date() {
        let at = unix_time("2027-07-04T07:00:00Z");
        assert_eq!(
            Timing::at_local("2027-07-04 09:00", "Europe/Berlin", &ZoneRules::default()),
            Ok(Timing::At { at })
        );
        let daily = Timing::cron("0 9 * * *", "Europe/Berlin", &ZoneRules::default())
            .expect("a valid expression");
        assert_eq!(
            daily.local_time(at, &ZoneRules::default()).as_deref(),
            Some("2027-07-04T09:00:00+02:00")
        );
    }

    #[test]
    fn a_one_time_schedule_runs_once() {
        let timing = Timing::at("2027-01-04T09:00:00+01:00").expect("a valid timestamp");
        let at = unix_time("2027-01-04T08:00:00Z");
        assert_eq!(
            timing.next_after(at - 1, &ZoneRules::default()),
            Ok(Some(at))
        );
        assert_eq!(timing.next_after(at, &ZoneRules::default()), Ok(None));
    }
}
