//! Converts the convenient notations in settings: units, `~/`, and a price or an account without
//! quotes.

use std::{env, path::Path, time::Duration};

use toml::Value;
use trellis_cli::units::{bytes, duration_in};

/// Converts a value to the type of its setting, whose name determines the unit. The error describes
/// the expected form.
pub(super) fn normalize(key: &str, value: &Value) -> Result<Value, String> {
    let text = match value {
        Value::String(text) => text,
        Value::Integer(_) | Value::Float(_)
            if key == "price_per_million" || key == "sqs_account" =>
        {
            return Ok(value.to_string().into());
        }
        _ => return Ok(value.clone()),
    };
    let duration = |unit, name| {
        duration_in(unit, text).map_err(|_| {
            format!("a whole number of {name}, or a duration with a unit such as \"2h\"")
        })
    };
    let number = match key.rsplit('_').next() {
        Some("ms") => duration(Duration::from_millis(1), "milliseconds")?,
        Some("s") => duration(Duration::from_secs(1), "seconds")?,
        Some("hours") => duration(Duration::from_secs(3_600), "hours")?,
        Some("dir" | "access") => {
            return expand_home(text, env::home_dir().as_deref()).map(Value::String);
        }
        _ if key.contains("_bytes") => {
            bytes(text).map_err(|_| "a number of bytes, or a size such as \"256MiB\"")?
        }
        _ => return Ok(value.clone()),
    };
    i64::try_from(number)
        .map(Value::Integer)
        .map_err(|_| "a smaller value".to_owned())
}

fn expand_home(path: &str, home: Option<&Path>) -> Result<String, String> {
    let Ok(rest) = Path::new(path).strip_prefix("~") else {
        return Ok(path.to_owned());
    };
    // Earlier releases took `~` literally, and a node must keep finding its data.
    if Path::new(path).exists() {
        return Ok(path.to_owned());
    }
    let expanded = home.and_then(|home| home.join(rest).to_str().map(str::to_owned));
    expanded.ok_or_else(|| "a path without ~, because the home directory is unknown".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_setting_determines_its_unit() {
        for (key, text, number) in [
            ("node_lease_ms", "1.5s", 1_500),
            ("drain_timeout_s", "2min", 120),
            ("downtime_max_hours", "1w", 168),
            ("memory_bytes_max", "256MiB", 256 << 20),
            ("disk_low_bytes", "1GB", 1_000_000_000),
        ] {
            assert_eq!(normalize(key, &text.into()), Ok(Value::Integer(number)));
        }
        assert!(normalize("drain_timeout_s", &"500ms".into()).is_err());
        assert_eq!(normalize("name", &"5s".into()), Ok("5s".into()));
        assert_eq!(
            normalize("price_per_million", &0.4.into()),
            Ok("0.4".into())
        );
    }

    #[test]
    fn only_a_leading_tilde_is_the_home_directory() {
        let expand = |path| expand_home(path, Some(Path::new("/home/queue")));
        assert_eq!(expand("~/node").as_deref(), Ok("/home/queue/node"));
        for literal in ["~node", "a/~/b", ""] {
            assert_eq!(expand(literal).as_deref(), Ok(literal));
        }
        assert!(expand_home("~/node", None).is_err());
    }
}
