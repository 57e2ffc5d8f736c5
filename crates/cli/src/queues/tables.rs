//! Tables of messages.

use std::iter::once;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::json;
use trellis_api::{exit::Exit, messages::Message};

use crate::output::{align_columns, excerpt, format_duration, one_line, optional_cell, value_text};

/// The number of characters of a job's name that a table shows.
const NAME_CHARS: usize = 40;

/// The body on one line, with spaces for control characters.
pub(super) fn body_line(message: &Message) -> String {
    let text = match (&message.body, &message.body_base64) {
        (Some(json), _) => json.get().to_owned(),
        (None, Some(encoded)) => {
            String::from_utf8_lossy(&STANDARD.decode(encoded).unwrap_or_default()).into_owned()
        }
        (None, None) => format!("({} bytes)", message.body_bytes),
    };
    one_line(&text)
}

/// The decoded arguments, or else the start of the body.
fn content(message: &Message) -> String {
    match message.arguments_summary.as_deref() {
        Some("") => "-".to_owned(),
        Some(arguments) => excerpt(arguments),
        None => excerpt(&body_line(message)),
    }
}

fn content_heading(messages: &[Message]) -> &'static str {
    if messages
        .iter()
        .any(|message| message.arguments_summary.is_some())
    {
        "arguments"
    } else {
        "body"
    }
}

/// Shortens a long job name to its end, because class names often start with the same namespace.
fn short_name(name: &str) -> String {
    match name.char_indices().nth_back(NAME_CHARS - 1) {
        Some((start @ 1.., _)) => format!("…{}", one_line(&name[start..])),
        _ => one_line(name),
    }
}

fn format_state(message: &Message) -> String {
    if let Some(exit) = &message.finished {
        return format!("{} at {}", format_exit(exit), exit.at);
    }
    let state = message.state.map(|state| value_text(&json!(state)));
    let state = state.unwrap_or_default().replace('_', " ");
    match message.ready_in_ms.or(message.lease_ends_in_ms) {
        Some(ms) => format!("{state}, {} left", format_duration(ms.div_ceil(1_000))),
        None => state,
    }
}

fn last_error(message: &Message) -> String {
    if message.error.is_empty() {
        "-".to_owned()
    } else {
        excerpt(&message.error)
    }
}

/// Aligns `rows`, which are a header followed by one row per message. If any message has a job
/// name, a name column is inserted after the ID column.
fn align_with_names<const N: usize>(mut rows: Vec<[String; N]>, messages: &[Message]) -> String {
    if messages.iter().any(|message| message.name.is_some()) {
        let width = rows.iter().map(|row| row[0].len()).max().unwrap_or(0);
        let names = messages.iter().map(|message| message.name.as_deref());
        for (row, name) in rows.iter_mut().zip(once(Some("name")).chain(names)) {
            row[0] = format!("{:width$}  {}", row[0], short_name(name.unwrap_or("-")));
        }
    }
    align_columns(&rows)
}

pub(super) fn message_table(messages: &[Message]) -> String {
    let header = [
        "id",
        "state",
        "sent",
        "attempt",
        "failures",
        "last error",
        content_heading(messages),
    ]
    .map(str::to_owned);
    let rows = messages.iter().map(|message| {
        [
            message.id.clone(),
            format_state(message),
            message.sent_at.clone(),
            message.attempt.to_string(),
            message.shown_failures().to_string(),
            last_error(message),
            content(message),
        ]
    });
    align_with_names(once(header).chain(rows).collect(), messages)
}

pub(super) fn failed_job_table(messages: &[Message]) -> String {
    let header = [
        "id",
        "failed",
        "attempts",
        "error",
        content_heading(messages),
    ]
    .map(str::to_owned);
    let rows = messages.iter().map(|message| {
        [
            message.id.clone(),
            optional_cell(message.finished.as_ref().map(|exit| &exit.at)),
            message.attempt.to_string(),
            last_error(message),
            content(message),
        ]
    });
    align_with_names(once(header).chain(rows).collect(), messages)
}

pub(super) fn dead_letter_table(messages: &[Message]) -> String {
    let header = [
        "id",
        "died",
        "reason",
        "failures",
        "last error",
        content_heading(messages),
    ]
    .map(str::to_owned);
    let rows = messages.iter().map(|message| {
        let (at, reason, failures) = match &message.died {
            Some(died) => (
                died.at.clone(),
                value_text(&json!(died.reason)),
                died.failures,
            ),
            // The message has no dead-letter details, as when a beanstalkd client buried it.
            None => ("-".to_owned(), "buried".to_owned(), message.failures),
        };
        [
            message.id.clone(),
            at,
            reason,
            failures.to_string(),
            last_error(message),
            content(message),
        ]
    });
    align_with_names(once(header).chain(rows).collect(), messages)
}

pub(super) fn format_exit(exit: &Exit) -> String {
    match &exit.moved_to {
        Some(target) => format!("moved to {target}"),
        None if exit.failed => match exit.resolution {
            Some(resolution) => format!("failed ({})", value_text(&json!(resolution))),
            None => "failed".to_owned(),
        },
        None if exit.retried_as_copy => "retried as a copy".to_owned(),
        None => format_outcome(&json!(exit.outcome)),
    }
}

/// Formats the outcome of a job or an attempt in the words of the counters and the dashboard.
pub(super) fn format_outcome(outcome: &serde_json::Value) -> String {
    value_text(outcome).replace('_', " ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{from_str, to_string, value::RawValue};

    use super::*;

    /// Parses a message, with defaults for omitted fields.
    fn message(json: &str) -> Message {
        let parse = |json| from_str::<BTreeMap<String, &RawValue>>(json).expect("an object");
        let defaults = to_string(&Message::default()).expect("JSON");
        let mut fields = parse(&defaults);
        fields.extend(parse(json));
        from_str(&to_string(&fields).expect("JSON")).expect("a message")
    }

    #[test]
    fn any_body_is_shown_on_one_line() {
        let line = |json: &str| content(&message(json));
        assert_eq!(
            line(r#"{"body": {"n": 12345678901234567890123,  "a": 1}}"#),
            r#"{"n": 12345678901234567890123,  "a": 1}"#
        );
        assert_eq!(line(r#"{"body": null}"#), "null");
        assert_eq!(line(r#"{"body_base64": "aGVsbG8KeW91"}"#), "hello you");
        assert_eq!(line(r#"{"body_bytes": 70000}"#), "(70000 bytes)");
        let long = line(&format!(r#"{{"body": "{}"}}"#, "ä".repeat(100)));
        assert_eq!(long.chars().count(), 61);
        assert_eq!(short_name(&"ä".repeat(100)).chars().count(), NAME_CHARS + 1);
    }

    #[test]
    fn dead_letters_show_their_reason() {
        let dead = r#"[{"id": "msg_4", "failures": 0, "error": "smtp", "body": 1,
                        "died": {"queue": "mail", "reason": "attempts", "at": "2027-01-04T10:00:00Z", "failures": 3}},
                       {"id": "msg_5", "body": 2}]"#;
        let dead: Vec<&RawValue> = from_str(dead).expect("an array");
        let dead: Vec<_> = dead.iter().map(|json| message(json.get())).collect();
        assert_eq!(
            dead_letter_table(&dead),
            "id     died                  reason    failures  last error  body\n\
             msg_4  2027-01-04T10:00:00Z  attempts  3         smtp        1\n\
             msg_5  -                     buried    0         -           2\n"
        );
    }
}
