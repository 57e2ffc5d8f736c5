//! Formats client-supplied text for the audit log. The text is escaped, so that it cannot forge a
//! field of the log line. Each path segment and JSON field has its own size limit, so that a long
//! one cannot cause the others to be cut off.

use serde_json::{Value, json};
use trellis_types::is_unprintable;

/// The limit for one segment of a path, which fits a percent-encoded queue name.
const SEGMENT_CHARS_MAX: usize = 600;
/// The maximum length of one JSON field in an audit log entry. It is large enough for the longest
/// list of message IDs that a request may contain.
const FIELD_CHARS_MAX: usize = 8_000;
/// The maximum number of path segments or fields. It is large enough for a path whose queue name
/// consists entirely of slashes.
const PARTS_MAX: usize = 256;

/// Formats a method and a path.
pub(crate) fn operation(text: &str) -> String {
    let segments = text
        .split('/')
        .take(PARTS_MAX)
        .map(|segment| shorten(segment, SEGMENT_CHARS_MAX));
    escape(&segments.collect::<Vec<_>>().join("/"))
}

/// Formats the description of a change as JSON.
pub(crate) fn change(change: &Value) -> String {
    let Some(fields) = change.as_object() else {
        return escape(&shorten(&change.to_string(), FIELD_CHARS_MAX));
    };
    let fields = fields
        .iter()
        .take(PARTS_MAX)
        .map(|(name, value)| shorten(&format!("{}:{value}", json!(name)), FIELD_CHARS_MAX));
    escape(&format!("{{{}}}", fields.collect::<Vec<_>>().join(",")))
}

/// Formats the name of a person.
pub(crate) fn user(name: &str) -> String {
    escape(&shorten(name, SEGMENT_CHARS_MAX))
}

/// Omits the middle of a long text. Both ends are kept, because a client could hide the significant
/// part by adding padding before or after it.
fn shorten(text: &str, chars_max: usize) -> String {
    let count = text.chars().count();
    if count <= chars_max {
        return text.to_owned();
    }
    let kept = chars_max / 2;
    let (start, end) = (text.chars().take(kept), text.chars().skip(count - kept));
    start.chain(['…']).chain(end).collect()
}

/// Uses the escapes of JSON for characters that could start a field or a line, or control a
/// terminal.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_unprintable(character) || matches!(character, '=' | '\u{2028}' | '\u{2029}') {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_imitate_a_field_or_a_line() {
        let text = "a\n\u{9b}\u{202e}\u{2028} result=ok";
        let described = json!({ text: text });
        for logged in [operation(text), user(text), change(&described)] {
            assert!(
                logged.is_ascii() && !logged.contains(['\n', '=']),
                "{logged}"
            );
        }
        assert_eq!(
            serde_json::from_str::<Value>(&change(&described)).ok(),
            Some(described)
        );
    }

    #[test]
    fn a_long_part_does_not_displace_the_others() {
        let padding = "0".repeat(20_000);
        let path = operation(&format!("POST /messages/{padding}7/resend"));
        assert!(path.ends_with("07/resend") && path.len() < 1_000, "{path}");
        let logged = change(&json!({"ids": [padding], "to": "target"}));
        assert!(logged.ends_with(r#""to":"target"}"#) && logged.len() < 9_000);
    }
}
