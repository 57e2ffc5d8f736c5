//! Formatting of single values.

use serde_json::Value;
use trellis_types::{GroupId, is_unprintable};

/// The number of characters of a body or an error that a table shows.
const EXCERPT_CHARS: usize = 60;

/// Formats a count as `1 message` or `3 messages`.
pub fn message_count(messages: u64) -> String {
    match messages {
        1 => "1 message".to_owned(),
        n => format!("{n} messages"),
    }
}

/// Formats a count as `1 job` or `3 jobs`.
pub fn job_count(jobs: u64) -> String {
    match jobs {
        1 => "1 job".to_owned(),
        n => format!("{n} jobs"),
    }
}

/// Formats a count as `1 failed job` or `3 failed jobs`.
pub fn failed_job_count(jobs: u64) -> String {
    job_count(jobs).replace(' ', " failed ")
}

/// Formats the value of a setting or an enum, without quotes.
pub fn value_text(value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::String(text) => one_line(text),
        other => one_line(&other.to_string()),
    }
}

/// Formats a change as `max_retries 3 -> 5`, with a warning if it deletes the history.
pub(crate) fn setting_change(name: &str, old: &Value, new: &Value) -> String {
    let effect = match (name, new) {
        ("history_s", Value::Null) => " (deletes the history)",
        _ => "",
    };
    let [old, new] = [old, new].map(|value| setting_text(name, value));
    format!("{name} {old} -> {new}{effect}")
}

/// Formats the value of the setting `name`. `max_retries none` would read as no retries.
pub fn setting_text(name: &str, value: &Value) -> String {
    match (name, value) {
        ("max_retries" | "failed_history_s", Value::Null) => "unlimited".to_owned(),
        _ => value_text(value),
    }
}

/// Replaces control characters with spaces, so that text from a server or a file cannot break a
/// line or send escape sequences to the terminal.
pub(crate) fn one_line(text: &str) -> String {
    text.replace(is_unprintable, " ")
}

/// As [`one_line`], but cut to fit into a table.
pub(crate) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARS) {
        Some((end, _)) => one_line(&text[..end]) + "…",
        None => one_line(text),
    }
}

/// Formats seconds as `12s`, `5m`, `3h` or `2d`.
pub fn format_duration(seconds: u64) -> String {
    match seconds {
        0..100 => format!("{seconds}s"),
        100..6_000 => format!("{}m", seconds / 60),
        6_000..172_800 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Formats milliseconds as `40ms`, `2.5s` or `5m`.
pub fn format_milliseconds(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms}ms"),
        1_000..10_000 => format!("{}.{}s", ms / 1_000, ms % 1_000 / 100),
        _ => format_duration(ms / 1_000),
    }
}

/// A warning that a response lacks the data of `groups`, if there are any.
pub(crate) fn unreachable_groups_warning(groups: &[GroupId]) -> Option<String> {
    let groups: Vec<String> = groups.iter().map(ToString::to_string).collect();
    let suffix = "the results are incomplete";
    match &*groups {
        [] => None,
        [one] => Some(format!("shard {one} did not respond: {suffix}\n")),
        several => Some(format!(
            "shards {} did not respond: {suffix}\n",
            several.join(", ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_unreachable_groups() {
        assert_eq!(unreachable_groups_warning(&[]), None);
        let warning = |groups| unreachable_groups_warning(groups).expect("a sentence");
        assert!(warning(&[GroupId(1)]).starts_with("shard 1 did not respond"));
        assert!(warning(&[GroupId(1), GroupId(2)]).starts_with("shards 1, 2 did not respond"));
    }
}
