//! The difference between the desired and the current state of a queue or schedule.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Map, Value};

use super::consumer::CONSUMER;
use crate::{
    exit::Failure,
    output::{check_secret_printed, one_line, setting_change, setting_text},
    sqs_attributes::SQS,
};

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
    /// Why the file's version is not applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) skipped: Option<&'static str>,
    /// The queue's resulting retry policy, if it may surprise the file's author.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) retry_policy: Option<String>,
    /// Whether the queue to create exists as a plain tube.
    #[serde(skip)]
    pub(super) is_tube: bool,
}

#[derive(Debug, Serialize)]
pub(super) struct Difference {
    before: Value,
    after: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    #[serde(rename = "made")]
    Created,
    Changed,
    None,
}

/// Whether applying `desired` would change the value of `key`.
fn differs(key: &str, desired: &Value, current: &Value) -> bool {
    match (key, desired) {
        // A queue without SQS settings always changes if the file declares it for SQS. For the
        // four objects below, omitted parts keep their values. Everything else is replaced as a
        // whole.
        (SQS, _) if current.is_null() => true,
        ("per_key" | "from_body" | CONSUMER | SQS, Value::Object(parts)) => {
            parts.iter().any(|(name, part)| *part != current[name])
        }
        _ => desired != current,
    }
}

impl Step {
    /// Fails if the step has generated a secret and output was lost.
    pub(super) fn check_secret_printed(&self) -> Result<(), Failure> {
        self.secret
            .as_ref()
            .map_or(Ok(()), |_| check_secret_printed())
            .map_err(|failure| failure.context(&self.name))
    }

    /// Compares the desired settings with `current`, which is null if the queue or schedule does
    /// not exist.
    pub(super) fn diff(name: &str, desired: Map<String, Value>, current: &Value) -> Self {
        let settings = desired
            .into_iter()
            .filter(|(name, value)| current.is_null() || differs(name, value, &current[name]))
            .map(|(name, value)| {
                let mut before = current[&name].clone();
                // A consumer of the same kind keeps the parts that the file omits, such as its
                // headers, so they must not look removed.
                if name == CONSUMER
                    && before["kind"] == value["kind"]
                    && let Value::Object(parts) = &mut before
                {
                    parts.retain(|part, _| value.get(part).is_some());
                }
                let change = Difference {
                    before,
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
            skipped: None,
            retry_policy: None,
            is_tube: false,
        }
    }

    /// Whether the step sets a webhook with this URL.
    pub(super) fn sets_webhook(&self, url: &str) -> bool {
        let change = self.settings.get(CONSUMER);
        change.is_some_and(|change| change.after["url"] == url)
    }

    /// Masks the values of webhook headers, because they are often credentials and reports end up
    /// in CI logs.
    pub(super) fn hide_header_values(&mut self) {
        let changes = self.settings.get_mut(CONSUMER).into_iter();
        for consumer in changes.flat_map(|change| [&mut change.before, &mut change.after]) {
            if let Some(Value::Object(headers)) = consumer.get_mut("headers") {
                headers
                    .values_mut()
                    .for_each(|value| *value = "(hidden)".into());
            }
        }
    }

    pub(super) fn describe(&self, kind: &str) -> String {
        let settings = self
            .settings
            .iter()
            .map(|(name, change)| match self.change {
                Change::Created => format!("{name} {}", setting_text(name, &change.after)),
                _ => setting_change(name, &change.before, &change.after),
            });
        let settings: Vec<_> = settings.collect();
        let change = match self.change {
            Change::Created => "new",
            Change::Changed => "changed",
            Change::None if self.skipped.is_some() => "skipped",
            Change::None => "unchanged",
        };
        let mut text = format!("{kind} {}: {change}", self.name);
        if !settings.is_empty() {
            text += &format!(": {}", one_line(&settings.join(", ")));
        }
        text.extend(self.skipped.map(|reason| format!(": {reason}")));
        text.extend(
            self.retry_policy
                .iter()
                .map(|policy| format!("\n  {policy}")),
        );
        if let Some(secret) = &self.secret {
            text += &format!("\n  its webhooks are signed with {secret} (shown only once)");
        }
        text + "\n"
    }
}
