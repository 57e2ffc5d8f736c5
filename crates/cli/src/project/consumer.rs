//! Converts a `[[queues.consumers]]` table to the API's settings and consumer.

use serde_json::{Map, Value, json};
use trellis_api::{
    Problem,
    consumer::NewConsumer,
    settings::{ChangedSettings, Settings, setting_names},
};

use super::source::Entry;
use crate::{
    client::ClientError,
    exit::Failure,
    output::value_text,
    preflight::parse_body,
    units::{self, UNLIMITED},
};

/// The key of the consumer among the settings of a queue.
pub(super) const CONSUMER: &str = "consumer";

/// Keys that belong to the consumer rather than to the queue's settings.
const CONSUMER_KEYS: [&str; 5] = ["kind", "url", "outage_grace_s", "headers", "id_prefix"];

/// Whether `key` is a setting of a queue or its consumer, with or without the suffix `_s`.
pub(super) fn is_setting(key: &str) -> bool {
    let mut names = setting_names().chain(CONSUMER_KEYS);
    names.any(|name| name == key || name.strip_suffix("_s") == Some(key))
}

/// Validates the table of `queue`. Values get the form in which the API returns them, so that they
/// can be compared.
pub(super) fn normalize(section: &str, queue: &str, entry: &mut Entry) -> Result<(), Failure> {
    let known_keys: Vec<_> = ["queue"]
        .into_iter()
        .chain(CONSUMER_KEYS)
        .chain(setting_names())
        .collect();
    check_periods(entry)?;
    translate_wrangler_keys(entry)?;
    for name in &known_keys {
        if let Some(alias) = name.strip_suffix("_s") {
            entry.rename(alias, name)?;
        }
    }
    entry.check_keys(section, &known_keys)?;
    let Entry { fields, location } = entry;
    let mut consumer = Map::new();
    for (key, value) in std::mem::take(fields) {
        if !CONSUMER_KEYS.contains(&key.as_str()) {
            let value = normalize_setting(&key, value)
                .map_err(|detail| ClientError::from(Problem::malformed(&key, detail)));
            fields.insert(
                key,
                value.map_err(|error| location.locate(&format!("queue {queue}"), error))?,
            );
            continue;
        }
        let value = normalize_consumer_field(&key, value)
            .map_err(|reason| location.invalid(&key, format!("{key}: {reason}")))?;
        consumer.insert(key, value);
    }
    if consumer.contains_key("url") {
        consumer.entry("kind").or_insert("url".into());
    } else if let Some(key) = consumer.keys().find(|key| *key != "kind") {
        return Err(location.invalid(key, format!("{key} requires url")));
    }
    if !consumer.is_empty() {
        parse_body::<NewConsumer>(&json!(consumer).to_string()).map_err(|error| {
            error
                .failure
                .context(format!("{}: kind", location.position("kind")))
        })?;
        fields.insert(CONSUMER.to_owned(), consumer.into());
    }
    Ok(())
}

fn translate_wrangler_keys(entry: &mut Entry) -> Result<(), Failure> {
    const TIMEOUT: &str = "visibility_timeout_ms";
    if let Some(value) = entry.fields.get_mut(TIMEOUT) {
        let invalid = || {
            entry
                .location
                .invalid(TIMEOUT, format!("{TIMEOUT} must be a positive integer"))
        };
        *value = value.as_u64().ok_or_else(invalid)?.div_ceil(1_000).into();
        entry.rename(TIMEOUT, "processing_timeout_s")?;
    }
    match entry.fields.get("type").map(Value::as_str) {
        None => {}
        // Any kind of worker can consume a queue by default, so this type needs no setting.
        Some(Some("worker")) => drop(entry.fields.remove("type")),
        Some(Some("http_pull")) => {
            entry.fields.insert("type".to_owned(), "pull".into());
            entry.rename("type", "kind")?;
        }
        Some(_) => {
            return Err(entry
                .location
                .invalid("type", "type must be \"worker\" or \"http_pull\""));
        }
    }
    Ok(())
}

/// Refuses a short period without a unit in the settings that discard data. A key such as
/// `retention_s` names the unit itself.
fn check_periods(Entry { fields, location }: &Entry) -> Result<(), Failure> {
    for key in ["retention", "history", "failed_history"] {
        if let Some(value) = fields.get(key) {
            units::require_unit(&value_text(value))
                .map_err(|reason| location.invalid(key, format!("{key}: {reason}")))?;
        }
    }
    Ok(())
}

/// Validates and normalizes a key of the consumer. Errors do not repeat header values, which may be
/// credentials.
fn normalize_consumer_field(key: &str, value: Value) -> Result<Value, String> {
    match (key, value) {
        ("outage_grace_s", Value::String(text)) => units::seconds(&text).map(Value::from),
        ("outage_grace_s", value) => units::seconds(&value.to_string()).map(Value::from),
        ("headers", Value::Object(headers)) if headers.values().all(Value::is_string) => {
            let count = headers.len();
            let headers: Map<_, _> = headers
                .into_iter()
                .map(|(name, value)| (name.to_ascii_lowercase(), value))
                .collect();
            if headers.len() == count {
                Ok(headers.into())
            } else {
                Err("a name is given twice".to_owned())
            }
        }
        ("headers", _) => Err("expected a table of strings".to_owned()),
        (_, value @ Value::String(_)) => Ok(value),
        _ => Err("expected a string".to_owned()),
    }
}

fn normalize_setting(key: &str, value: Value) -> Result<Value, String> {
    let with_key = |reason: String| format!("{key}: {reason}");
    let value = match value {
        // A null `history_s` deletes the history, so `unlimited` must not become null as it does
        // below.
        Value::String(text) if key == "history_s" => {
            json!(units::history(&text).map_err(with_key)?)
        }
        Value::String(text) if key == "history_bytes" => {
            units::bytes(&text).map_err(with_key)?.into()
        }
        // TOML has no null, so an empty string or `unlimited` stands for it.
        Value::String(text) if text.is_empty() || text == UNLIMITED => Value::Null,
        Value::String(text) if key.ends_with("_s") => {
            units::seconds(&text).map_err(with_key)?.into()
        }
        Value::String(text) if key == "max_bytes" => units::bytes(&text).map_err(with_key)?.into(),
        Value::String(text) if key == "rate" => json!(units::rate(&text).map_err(with_key)?),
        Value::Object(mut parts) => {
            parts
                .values_mut()
                .filter(|part| **part == UNLIMITED)
                .for_each(|part| *part = Value::Null);
            if let Some(Value::String(text)) = parts.get("rate") {
                parts["rate"] = json!(units::rate(text).map_err(with_key)?);
            }
            if let Some(wait) = parts
                .get_mut("dedup")
                .and_then(|dedup| dedup.get_mut("max_wait_s"))
                && let Value::String(text) = wait
            {
                *wait = units::seconds(text).map_err(with_key)?.into();
            }
            parts.into()
        }
        value => value,
    };
    let changes: ChangedSettings =
        serde_json::from_value(json!({ key: value })).map_err(|error| match value {
            Value::Null => format!("{key} cannot be empty or {UNLIMITED}"),
            _ => with_key(
                error
                    .to_string()
                    .replace("a JSON number", "a number without quotes"),
            ),
        })?;
    let policy = changes
        .apply(&Default::default())
        .map_err(|problem| problem.detail().to_owned())?;
    Ok(match key {
        // A rate is replaced as a whole, so its defaults are part of the desired state.
        "rate" => json!(Settings::from(&policy).rate),
        "per_key" if policy.per_key.rate.is_some() => {
            let mut parts = json!(changes.per_key);
            parts["rate"] = json!(Settings::from(&policy).per_key.rate);
            parts
        }
        // The file has the whole rule, so a part that it omits is removed.
        "from_body" => Settings::from(&policy)
            .from_body
            .map_or(Value::Null, |rule| {
                let rule = json!(rule);
                json!({"key": rule["key"], "labels": rule["labels"], "dedup": rule["dedup"]})
            }),
        _ => json!(changes)[key].clone(),
    })
}
