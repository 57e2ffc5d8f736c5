//! The parsers for durations, sizes and rates in flags, project files and settings.

use std::{ops::RangeInclusive, time::Duration};

use bytesize::ByteSize;
use jiff::{Span, SpanRelativeTo};
use trellis_api::settings::Rate;

/// A value, or `None` for `unlimited`. The alias keeps clap from treating `Option<Option<T>>` as a
/// flag with an optional value.
pub(crate) type Limit<T> = Option<T>;

pub(crate) const UNLIMITED: &str = "unlimited";

/// A shorter period without a unit was probably meant in hours or days.
const BARE_PERIOD_MIN_S: f64 = 3_600.0;

/// Parses `90s`, `1h30m` or `1w` as a whole number of `unit`s. A bare number is already in that
/// unit.
pub fn duration_in(unit: Duration, text: &str) -> Result<u64, String> {
    if let Ok(number) = text.trim().parse() {
        return Ok(number);
    }
    // Months and years have no fixed length, so the conversion refuses them.
    let nanoseconds = text
        .trim()
        .parse::<Span>()
        .and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()))
        .ok()
        .and_then(|duration| u128::try_from(duration.as_nanos()).ok())
        .ok_or_else(|| {
            format!("invalid duration {text:?}; expected a value such as 90s, 5m, 1h30m or 7d")
        })?;
    if !nanoseconds.is_multiple_of(unit.as_nanos()) {
        return Err(format!(
            "invalid duration {text:?}; expected a multiple of {unit:?}"
        ));
    }
    u64::try_from(nanoseconds / unit.as_nanos()).map_err(|_| too_long_error(text))
}

fn too_long_error(text: &str) -> String {
    format!("the duration {text:?} is too long")
}

/// Parses a duration as seconds.
pub(crate) fn seconds(text: &str) -> Result<u32, String> {
    u32::try_from(duration_in(Duration::from_secs(1), text)?).map_err(|_| too_long_error(text))
}

/// Parses a positive duration as whole days.
pub fn days(text: &str) -> Result<u32, String> {
    let days = duration_in(Duration::from_secs(24 * 3_600), text)?;
    match u32::try_from(days) {
        Ok(0) => Err("expected at least one day".to_owned()),
        days => days.map_err(|_| too_long_error(text)),
    }
}

/// A parser for a flag whose duration must lie within `range`, in seconds.
pub fn seconds_within<N: From<u32>>(
    range: RangeInclusive<u32>,
) -> impl Fn(&str) -> Result<N, String> + Clone {
    move |text| match seconds(text)? {
        seconds if range.contains(&seconds) => Ok(seconds.into()),
        _ => Err(format!(
            "expected {} to {} seconds",
            range.start(),
            range.end()
        )),
    }
}

/// Parses `1000`, `10MB` or `1.5GiB` as bytes.
pub fn bytes(text: &str) -> Result<u64, String> {
    // Copied text can have a no-break space before its unit, which the parser would refuse.
    let spaced = text.trim().replace(char::is_whitespace, " ");
    // The parser would read "1.000", which is a thousand in many countries, as one byte.
    let is_fraction_of_bytes = spaced.contains('.') && !spaced.contains(char::is_alphabetic);
    let size = if is_fraction_of_bytes {
        None
    } else {
        spaced.parse::<ByteSize>().ok()
    };
    size.map(|size| size.as_u64()).ok_or_else(|| {
        format!("invalid size {text:?}; expected bytes or a value such as 500kB, 10MB or 10MiB")
    })
}

fn or_unlimited<T>(
    text: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Limit<T>, String> {
    match text {
        UNLIMITED => Ok(None),
        _ => parse(text)
            .map(Some)
            .map_err(|invalid| format!("{invalid}, or {UNLIMITED}")),
    }
}

/// Parses an integer or `unlimited`.
pub(crate) fn limit(text: &str) -> Result<Limit<u64>, String> {
    or_unlimited(text, |text| {
        text.parse()
            .map_err(|_| format!("invalid number {text:?}; expected an integer"))
    })
}

/// Parses a size in bytes or `unlimited`.
pub(crate) fn size(text: &str) -> Result<Limit<u64>, String> {
    or_unlimited(text, bytes)
}

/// Parses a duration in seconds or `unlimited`.
pub(crate) fn time_limit(text: &str) -> Result<Limit<u32>, String> {
    or_unlimited(text, seconds)
}

/// Refuses a short period without a unit. It is for settings that discard data when the period
/// ends, where `7` must not silently mean seven seconds.
pub(crate) fn require_unit(text: &str) -> Result<(), String> {
    match text.trim().parse::<f64>() {
        Ok(number) if number > 0.0 && number < BARE_PERIOD_MIN_S => Err(format!(
            "{number} has no unit; write {number}d for days, or {number}s for seconds"
        )),
        _ => Ok(()),
    }
}

/// Parses a period after which data is discarded.
pub(crate) fn period(text: &str) -> Result<u32, String> {
    require_unit(text)?;
    seconds(text)
}

/// Parses a [`period`] or `unlimited`.
pub(crate) fn retention_period(text: &str) -> Result<Limit<u32>, String> {
    require_unit(text)?;
    time_limit(text)
}

/// Parses a [`period`] of history, or `off`.
pub(crate) fn history_period(text: &str) -> Result<Limit<u32>, String> {
    require_unit(text)?;
    history(text)
}

/// Parses a rate such as `10/s`, `100/min` or `500/2h`, or `unlimited`.
pub(crate) fn rate(text: &str) -> Result<Limit<Rate>, String> {
    or_unlimited(text, |text| {
        let parsed = text.split_once('/').and_then(|(starts, per)| {
            let per = if per.trim_start().starts_with(char::is_alphabetic) {
                seconds(&format!("1{per}"))
            } else {
                seconds(per)
            };
            Some(Rate {
                starts: starts.trim().parse().ok()?,
                per_s: per.ok()?,
                burst: None,
            })
        });
        parsed.ok_or_else(|| {
            format!("invalid rate {text:?}; expected a value such as 10/s, 100/min or 500/2h")
        })
    })
}

/// Parses the retention of the message history in seconds. `off`, `none` and `0` disable it.
pub(crate) fn history(text: &str) -> Result<Limit<u32>, String> {
    match text {
        "off" | "none" | "0" => Ok(None),
        _ => seconds(text)
            .map(Some)
            .map_err(|error| format!("{error}, or `off`")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn durations_default_to_seconds() {
        for (text, time) in [
            ("0", 0),
            ("90", 90),
            ("90s", 90),
            ("5m", 300),
            ("5min", 300),
            ("5 minutes", 300),
            ("1h30m", 5_400),
            ("1.5h", 5_400),
            ("7d", 604_800),
            ("1w", 604_800),
            ("PT5M", 300),
        ] {
            assert_eq!(seconds(text), Ok(time), "{text}");
        }
        for invalid in [
            "", "s", "-1", "-5m", "1.5", "500ms", "5M", "1mo", "1y", "99999d", "é",
        ] {
            assert!(seconds(invalid).is_err(), "{invalid}");
        }
        let milliseconds = |text| duration_in(Duration::from_millis(1), text);
        assert_eq!(["250", "1.5s"].map(milliseconds), [Ok(250), Ok(1_500)]);
        let wait = seconds_within::<u64>(1..=60);
        assert!(wait("1m") == Ok(60) && wait("61").is_err() && wait("0").is_err());
    }

    #[test]
    fn sizes_have_decimal_or_binary_units() {
        for (text, count) in [
            ("1000", 1_000),
            ("10MB", 10_000_000),
            ("10 mb", 10_000_000),
            ("10\u{a0}MB", 10_000_000),
            ("10MiB", 10 << 20),
            ("256Mi", 256 << 20),
            ("1.5GiB", 3 << 29),
        ] {
            assert_eq!(bytes(text), Ok(count), "{text}");
        }
        for invalid in ["", "MB", "-1", "1.000", "1,5GB", "10 apples"] {
            assert!(bytes(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn limits_and_rates_accept_unlimited() {
        assert_eq!(json!(limit("unlimited").expect("a limit")), Value::Null);
        assert_eq!(json!(time_limit("7d").expect("a time")), json!(604_800));
        assert_eq!(limit("5000000000"), Ok(Some(5_000_000_000)));
        assert!(limit("7d").is_err() && limit("none").is_err() && time_limit("none").is_err());
        let hourly = json!({ "starts": 500, "per_s": 3_600 });
        for text in ["500/h", "500/1h", "500/3600", "500 / hour", "500/60min"] {
            assert_eq!(json!(rate(text).expect("a rate")), hourly);
        }
        assert_eq!(json!(rate("unlimited").expect("a rate")), Value::Null);
        for invalid in ["", "10", "10/", "/s", "10/month", "x/s"] {
            assert!(rate(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn days_are_whole_and_positive() {
        assert_eq!(["30", "30d", "2w"].map(days), [Ok(30), Ok(30), Ok(14)]);
        for invalid in ["0", "12h", "-1", "4294967296"] {
            assert!(days(invalid).is_err(), "{invalid}");
        }
    }
}
