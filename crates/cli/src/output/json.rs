//! JSON as indented text.

use std::fmt::Write as _;

use serde::Serialize;
use serde_json::{Value, json};

use super::text::one_line;

/// Formats a report for `--json`. The keys are sorted, so the output does not depend on the order
/// of a struct's fields.
pub fn sorted_json(report: &impl Serialize) -> String {
    format!("{:#}\n", json!(report))
}

/// Formats JSON as one `key: value` line per field, with nested values indented.
pub(crate) fn format_nested(value: &Value) -> String {
    let mut text = String::new();
    write_nested(&mut text, value, 0);
    text
}

fn write_nested(text: &mut String, value: &Value, depth: usize) {
    let pad = "  ".repeat(depth);
    // Writing to a string cannot fail.
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                write_field(text, key, value, depth);
            }
        }
        Value::Array(items) => {
            for item in items {
                if is_nested(item) && format_flat_object(item).is_none() {
                    let _ = writeln!(text, "{pad}-");
                    write_nested(text, item, depth + 1);
                } else {
                    let item = format_flat_object(item).unwrap_or_else(|| format_scalar(item));
                    let _ = writeln!(text, "{pad}- {item}");
                }
            }
        }
        value => {
            let _ = writeln!(text, "{pad}{}", format_scalar(value));
        }
    }
}

pub(crate) fn write_field(text: &mut String, key: &str, value: &Value, depth: usize) {
    let key = one_line(key);
    let pad = "  ".repeat(depth);
    // Writing to a string cannot fail.
    if let Some(flat) = format_flat_object(value) {
        let _ = writeln!(text, "{pad}{key}: {flat}");
    } else if is_nested(value) {
        let _ = writeln!(text, "{pad}{key}:");
        write_nested(text, value, depth + 1);
    } else {
        let _ = writeln!(text, "{pad}{key}: {}", format_scalar(value));
    }
}

/// Formats an object on one line, unless it has nested values.
fn format_flat_object(value: &Value) -> Option<String> {
    let fields = value.as_object().filter(|fields| !fields.is_empty())?;
    if fields.values().any(is_nested) {
        return None;
    }
    let fields = fields
        .iter()
        .map(|(key, value)| format!("{}: {}", one_line(key), format_scalar(value)));
    Some(fields.collect::<Vec<_>>().join(", "))
}

fn is_nested(value: &Value) -> bool {
    match value {
        Value::Object(fields) => !fields.is_empty(),
        Value::Array(items) => !items.is_empty(),
        _ => false,
    }
}

pub(crate) fn format_scalar(value: &Value) -> String {
    match value {
        Value::String(text) => one_line(text),
        Value::Null => "-".to_owned(),
        value => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::text::value_text;

    #[test]
    fn names_and_values_do_not_control_the_terminal() {
        let text = "a\u{9b}\nb";
        assert_eq!(
            format_nested(&json!({ text: { text: text } })),
            "a  b: a  b: a  b\n"
        );
        assert_eq!(value_text(&json!([text])), r#"["a \nb"]"#);
    }
}
