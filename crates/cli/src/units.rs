//! Parsers for durations, limits and rates.

use trellis_api::settings::Rate;

/// A value, or `None` for `unlimited`. The alias keeps clap from treating `Option<Option<T>>` as a flag with an optional value.
pub(crate) type Limit<T> = Option<T>;

const UNLIMITED: &str = "unlimited";

/// `90`, `90s`, `5m`, `2h` or `7d`, in seconds.
pub(crate) fn seconds(text: &str) -> Result<u32, String> {
    let invalid =
        || format!("invalid duration {text:?}; expected seconds or a value such as 5m, 2h or 7d");
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match &text[digits.len()..] {
        "" | "s" => 1,
        "m" => 60,
        "h" => 3_600,
        "d" => 86_400,
        _ => return Err(invalid()),
    };
    let number: u32 = digits.parse().map_err(|_| invalid())?;
    number.checked_mul(unit).ok_or_else(invalid)
}

/// An integer, or `unlimited`.
pub(crate) fn limit(text: &str) -> Result<Limit<u64>, String> {
    if text == UNLIMITED {
        return Ok(None);
    }
    let number = text.parse().map(Some);
    number.map_err(|_| format!("invalid number {text:?}; expected an integer or {UNLIMITED}"))
}

/// A duration, or `unlimited`.
pub(crate) fn age(text: &str) -> Result<Limit<u32>, String> {
    if text == UNLIMITED {
        return Ok(None);
    }
    let time = seconds(text).map(Some);
    time.map_err(|invalid| format!("{invalid}, or {UNLIMITED}"))
}

/// `10/s`, `500/1h` or `unlimited`.
pub(crate) fn rate(text: &str) -> Result<Limit<Rate>, String> {
    if text == UNLIMITED {
        return Ok(None);
    }
    let parsed = text.split_once('/').and_then(|(starts, per)| {
        let per = match per.starts_with(|c: char| c.is_ascii_alphabetic()) {
            true => seconds(&format!("1{per}")),
            false => seconds(per),
        };
        Some(Rate {
            starts: starts.parse().ok()?,
            per_s: per.ok()?,
            burst: None,
        })
    });
    let invalid = || {
        format!("invalid rate {text:?}; expected a value such as 10/s or 500/1h, or {UNLIMITED}")
    };
    parsed.map(Some).ok_or_else(invalid)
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
            ("7d", 604_800),
        ] {
            assert_eq!(seconds(text), Ok(time));
        }
        for invalid in ["", "s", "-1", "5 m", "1w", "1.5h", "99999999d", "é"] {
            assert!(seconds(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn limits_and_rates_accept_unlimited() {
        assert_eq!(json!(limit("unlimited").expect("a limit")), Value::Null);
        assert_eq!(json!(age("7d").expect("an age")), json!(604_800));
        assert_eq!(
            json!(limit("5000000000").expect("a limit")),
            json!(5_000_000_000_u64)
        );
        assert!(limit("7d").is_err() && limit("none").is_err() && age("none").is_err());
        let hourly = json!({ "starts": 500, "per_s": 3_600 });
        for text in ["500/h", "500/1h", "500/3600"] {
            assert_eq!(json!(rate(text).expect("a rate")), hourly);
        }
        assert_eq!(json!(rate("unlimited").expect("a rate")), Value::Null);
        for invalid in ["", "10", "10/", "/s", "10/week", "x/s"] {
            assert!(rate(invalid).is_err(), "{invalid}");
        }
    }
}
