//! The difference between the desired and the current state of a queue or schedule.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Value};

use crate::output::value_text;

/// A planned change, in the form that `--json` prints.
#[derive(Debug, Serialize)]
pub(super) struct Step {
    pub(super) name: String,
    pub(super) change: Change,
    /// The settings that change.
    pub(super) settings: BTreeMap<String, Difference>,
    /// A newly generated webhook secret, which cannot be retrieved later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) secret: Option<String>,
    /// Existing messages that a shorter retention discards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) discards: Option<u64>,
}

#[derive(Debug, Serialize)]
pub(super) struct Difference {
    before: Value,
    pub(super) after: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    #[serde(rename = "made")]
    Created,
    Changed,
    None,
}

/// Compares two values. For objects, only the fields of `desired` count.
fn differs(desired: &Value, current: &Value) -> bool {
    match (desired, current) {
        (Value::Object(desired), Value::Object(current)) => desired
            .iter()
            .any(|(name, part)| differs(part, current.get(name).unwrap_or(&Value::Null))),
        (Value::Number(desired), Value::Number(current)) => desired.as_f64() != current.as_f64(),
        _ => desired != current,
    }
}

impl Step {
    /// `current` is null if the queue or schedule does not exist.
    pub(super) fn diff(name: &str, desired: Map<String, Value>, current: &Value) -> Self {
        let settings = desired
            .into_iter()
            .filter(|(name, value)| {
                // A schedule's body is replaced as a whole, so a removed field is a change too.
                current.is_null()
                    || differs(value, &current[name])
                    || (name == "body" && differs(&current[name], value))
            })
            .map(|(name, value)| {
                let change = Difference {
                    before: current[&name].clone(),
                    after: value,
                };
                (name, change)
            });
        let settings: BTreeMap<_, _> = settings.collect();
        Self {
            change: match (current.is_null(), settings.is_empty()) {
                (true, _) => Change::Created,
                (false, false) => Change::Changed,
                (false, true) => Change::None,
            },
            name: name.to_owned(),
            settings,
            secret: None,
            discards: None,
        }
    }

    pub(super) fn describe(&self, kind: &str) -> String {
        let settings = self.settings.iter().map(|(name, change)| {
            let after = value_text(&change.after);
            match self.change {
                Change::Created => format!("{name} {after}"),
                _ => format!("{name} {} -> {after}", value_text(&change.before)),
            }
        });
        let settings: Vec<_> = settings.collect();
        let change = match self.change {
            Change::Created => "new",
            Change::Changed => "changed",
            Change::None => "as it is",
        };
        let mut text = format!("{kind} {}: {change}", self.name);
        if !settings.is_empty() {
            text += &format!(": {}", settings.join(", "));
        }
        if let Some(secret) = &self.secret {
            text += &format!("\n  its webhooks are signed with {secret} (shown only once)");
        }
        text + "\n"
    }
}
