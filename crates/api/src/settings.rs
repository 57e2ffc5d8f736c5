//! Queue settings. CONTRIBUTING.md explains how to add one.

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};
use trellis_queue::managed::{self, Policy};
use trellis_types::Seconds;
use utoipa::ToSchema;

use crate::{
    error::Problem,
    fields::{check_range, integer, nullable_integer, parse_queue, present},
    sqs::SqsSettings,
};

/// The longest retry delay or processing timeout: 12 hours.
const DURATION_SECONDS_MAX: u32 = 43_200;
/// The longest retention of messages or history: ten years.
const RETENTION_SECONDS_MAX: u32 = 315_360_000;
/// The largest integer that all JSON parsers represent exactly.
const JSON_INTEGER_MAX: u64 = (1 << 53) - 1;
/// The minimum of the setting `history_bytes`.
const HISTORY_BYTES_MIN: u64 = 65_536;

/// The maximum of the settings `rate.starts` and `rate.burst`.
const RATE_DELIVERIES_MAX: u32 = 1_000_000;

/// All settings of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Settings {
    /// Maximum number of retries; null means unlimited.
    pub max_retries: Option<u32>,
    /// The delay after the first failure, in seconds. It doubles with each further failure.
    pub retry_delay_s: u32,
    /// The maximum backoff in seconds, before a jitter of ±20%.
    pub retry_delay_max_s: u32,
    /// The queue that receives messages that exhaust their retries.
    pub dead_letter_queue: Option<String>,
    /// What happens to messages that exhaust their retries if there is no dead-letter queue.
    pub exhausted: Exhausted,
    /// The visibility timeout in seconds, unless the worker requests another.
    pub processing_timeout_s: u32,
    /// Seconds after which a waiting message is discarded.
    pub retention_s: Option<u32>,
    /// Maximum number of messages.
    pub max_messages: Option<u64>,
    /// Maximum total size of the bodies.
    pub max_bytes: Option<u64>,
    /// Maximum operations per day, after which sends are refused.
    pub ops_per_day: Option<u64>,
    /// Maximum number of messages in flight.
    pub concurrency: Option<u32>,
    /// The delivery rate limit.
    pub rate: Option<Rate>,
    /// Settings for each message key.
    pub per_key: PerKey,
    /// Whether the queue refuses new messages.
    pub closed: bool,
    // The two history settings are omitted unless set, so that a client can pass the settings on to an earlier release.
    /// Seconds for which finished messages and attempts are kept. Omitted if the queue keeps no history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u32, required = false)]
    pub history_s: Option<u32>,
    /// Maximum size of the message history. Omitted if it is the default of 1 GiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub history_bytes: Option<u64>,
}

/// What happens to a message that exhausts its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Exhausted {
    /// It is kept as a dead message and can be retried.
    Bury,
    /// It is discarded and counted.
    Drop,
}

/// A delivery rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, expecting = "an object with starts and per_s")]
pub struct Rate {
    /// Deliveries per interval.
    #[serde(deserialize_with = "required_integer")]
    #[schema(minimum = 1, maximum = 1_000_000)]
    pub starts: u32,
    /// The interval in seconds. Default: 1.
    #[serde(default = "one", deserialize_with = "required_integer")]
    #[schema(minimum = 1, maximum = 86_400)]
    pub per_s: u32,
    /// Deliveries that may start at once after an idle period. Default: the allowance of 200 ms. A smaller burst may not
    /// reach the rate.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, minimum = 1, maximum = 1_000_000)]
    pub burst: Option<u32>,
}

/// Settings for each message key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PerKey {
    /// Maximum number of messages in flight per key.
    pub concurrency: Option<u32>,
    /// FIFO order: a message is delivered only after its predecessor is done or dead.
    pub ordered: bool,
    /// Serve keys in round-robin order, regardless of their backlog.
    pub fair: bool,
}

/// Settings to change. Omitted settings keep their value, or get their default in a new queue. `PUT` resets most of
/// them.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangedSettings {
    /// Maximum number of retries; null means unlimited. Default: 3.
    #[serde(
        default,
        deserialize_with = "nullable_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u32>, required = false, maximum = 1_000)]
    pub max_retries: Option<Option<u32>>,
    /// The delay after the first failure, in seconds. It doubles with each further failure. Default: 5.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, maximum = 43_200)]
    pub retry_delay_s: Option<u32>,
    /// The maximum backoff in seconds, before a jitter of ±20%. Default: 43200.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, maximum = 43_200)]
    pub retry_delay_max_s: Option<u32>,
    /// The queue that receives messages that exhaust their retries. It must exist.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<String>, required = false, min_length = 1, max_length = 200,
        pattern = "^[A-Za-z0-9+/;.$_()][A-Za-z0-9+/;.$_()-]*$")]
    pub dead_letter_queue: Option<Option<String>>,
    /// What happens to messages that exhaust their retries if there is no dead-letter queue. Default: `drop`, or `bury`
    /// for a tube that already had jobs.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Exhausted, required = false)]
    pub exhausted: Option<Exhausted>,
    /// The visibility timeout in seconds, unless the worker requests another. Default: 30.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, minimum = 1, maximum = 43_200)]
    pub processing_timeout_s: Option<u32>,
    /// Seconds after which a waiting message is discarded.
    #[serde(
        default,
        deserialize_with = "nullable_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u32>, required = false, minimum = 1, maximum = 315_360_000)]
    pub retention_s: Option<Option<u32>>,
    /// Maximum number of messages.
    #[serde(
        default,
        deserialize_with = "nullable_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u64>, required = false, minimum = 1, maximum = 9_007_199_254_740_991_i64)]
    pub max_messages: Option<Option<u64>>,
    /// Maximum total size of the bodies.
    #[serde(
        default,
        deserialize_with = "nullable_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u64>, required = false, minimum = 1, maximum = 9_007_199_254_740_991_i64)]
    pub max_bytes: Option<Option<u64>>,
    /// Maximum operations per day, after which sends are refused.
    #[serde(
        default,
        deserialize_with = "nullable_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u64>, required = false, minimum = 1, maximum = 9_007_199_254_740_991_i64)]
    pub ops_per_day: Option<Option<u64>>,
    /// Maximum number of messages in flight.
    #[serde(
        default,
        deserialize_with = "nullable_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u64>, required = false, minimum = 1, maximum = 4_294_967_295_i64)]
    pub concurrency: Option<Option<u32>>,
    /// The delivery rate limit.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<Rate>, required = false)]
    pub rate: Option<Option<Rate>>,
    /// Settings for each message key.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = ChangedPerKey, required = false)]
    pub per_key: Option<ChangedPerKey>,
    /// Whether the queue refuses new messages.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = bool, required = false)]
    pub closed: Option<bool>,
    /// Seconds for which finished messages and attempts are kept; null deletes the history. Requires feature level 3.
    #[serde(
        default,
        deserialize_with = "nullable_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u32>, required = false, minimum = 1, maximum = 315_360_000)]
    pub history_s: Option<Option<u32>>,
    /// Maximum size of the message history; the oldest part is deleted first. Default: 1 GiB.
    #[serde(
        default,
        deserialize_with = "nullable_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u64>, required = false, minimum = 65_536, maximum = 9_007_199_254_740_991_i64)]
    pub history_bytes: Option<Option<u64>>,
    /// Makes it a queue for SQS clients, even if the object is empty. A new queue then gets the defaults of SQS:
    /// unlimited retries without a delay, a retention of four days, and ordered keys if its name ends with `.fifo`. Any
    /// other queue that has no `sqs` yet gets these retries and this order, but keeps its `max_retries` if it has a
    /// dead-letter queue.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = SqsSettings, required = false)]
    pub sqs: Option<SqsSettings>,
}

/// Per-key settings to change. Omitted settings keep their value.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(
    deny_unknown_fields,
    expecting = "an object with concurrency, ordered or fair"
)]
pub struct ChangedPerKey {
    /// Maximum number of messages in flight per key.
    #[serde(
        default,
        deserialize_with = "nullable_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u64>, required = false, minimum = 1, maximum = 4_294_967_295_i64)]
    pub concurrency: Option<Option<u32>>,
    /// FIFO order: a message is delivered only after its predecessor is done or dead.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = bool, required = false)]
    pub ordered: Option<bool>,
    /// Serve keys in round-robin order, regardless of their backlog.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = bool, required = false)]
    pub fair: Option<bool>,
}

/// A policy in the form that the API returns and accepts.
pub fn settings_json(policy: &Policy) -> Map<String, Value> {
    match json!(Settings::from(policy)) {
        Value::Object(settings) => settings,
        _ => Map::new(),
    }
}

/// The names of all top-level settings, in the order of [`Settings`].
pub fn setting_names() -> Vec<String> {
    let policy = Policy {
        history: Some(Seconds(1)),
        history_bytes: Some(HISTORY_BYTES_MIN),
        ..Policy::default()
    };
    let mut names: Vec<_> = settings_json(&policy).keys().cloned().collect();
    // A `Map` is sorted by name, so the order of the fields is taken from the serialized text.
    let text = serde_json::to_string(&Settings::from(&policy)).unwrap_or_default();
    names.sort_by_key(|name| text.find(&format!("\"{name}\":")));
    names
}

/// Validates the types and ranges of queue settings as the API does, without a cluster. The error names the first
/// invalid setting.
pub fn validate_settings(settings: &Map<String, Value>) -> Result<(), String> {
    for (name, value) in settings {
        let changes = ChangedSettings::deserialize(json!({ name: value }));
        let changes = changes.map_err(|error| format!("{name}: {error}"))?;
        changes
            .apply(&Policy::default())
            .map_err(|problem| problem.detail().to_owned())?;
    }
    Ok(())
}

fn required_integer<'de, D: Deserializer<'de>>(value: D) -> Result<u32, D::Error> {
    Ok(integer(value)?.unwrap_or_default())
}

fn one() -> u32 {
    1
}

impl ChangedSettings {
    /// Validates the changes and applies them to a policy.
    pub fn apply(&self, base: &Policy) -> Result<Policy, Problem> {
        // No `..`: a new setting must not compile until it is handled here.
        let Self {
            max_retries,
            retry_delay_s,
            retry_delay_max_s,
            dead_letter_queue,
            exhausted,
            processing_timeout_s,
            retention_s,
            max_messages,
            max_bytes,
            ops_per_day,
            concurrency,
            rate,
            per_key,
            closed,
            history_s,
            history_bytes,
            sqs,
        } = self.clone();
        // The SQS settings are not part of the policy, so they are only validated here.
        sqs.unwrap_or_default().check_ranges()?;
        let mut policy = base.clone();
        if let Some(max) = max_retries {
            policy.max_retries = check_optional_range("max_retries", max, 0, 1_000)?;
        }
        if let Some(delay) = retry_delay_s {
            policy.retry_delay = Seconds(check_range(
                "retry_delay_s",
                delay,
                0..=DURATION_SECONDS_MAX,
            )?);
        }
        if let Some(delay) = retry_delay_max_s {
            policy.retry_delay_max = Seconds(check_range(
                "retry_delay_max_s",
                delay,
                0..=DURATION_SECONDS_MAX,
            )?);
        }
        if let Some(name) = dead_letter_queue {
            let name = name.as_deref();
            let parsed = name.map(|name| parse_queue("dead_letter_queue", name));
            policy.dead_letter_queue = parsed.transpose()?;
        }
        if let Some(action) = exhausted {
            policy.exhausted = Some(match action {
                Exhausted::Bury => managed::ExhaustedAction::Bury,
                Exhausted::Drop => managed::ExhaustedAction::Drop,
            });
        }
        if let Some(timeout) = processing_timeout_s {
            let timeout = check_range("processing_timeout_s", timeout, 1..=DURATION_SECONDS_MAX)?;
            policy.processing_timeout = Seconds(timeout);
        }
        if let Some(age) = retention_s {
            policy.retention =
                check_optional_range("retention_s", age, 1, RETENTION_SECONDS_MAX)?.map(Seconds);
        }
        if let Some(max) = max_messages {
            policy.messages_max = check_optional_range("max_messages", max, 1, JSON_INTEGER_MAX)?;
        }
        if let Some(max) = max_bytes {
            policy.bytes_max = check_optional_range("max_bytes", max, 1, JSON_INTEGER_MAX)?;
        }
        if let Some(max) = ops_per_day {
            policy.operations_per_day =
                check_optional_range("ops_per_day", max, 1, JSON_INTEGER_MAX)?;
        }
        if let Some(max) = concurrency {
            policy.concurrency = check_optional_range("concurrency", max, 1, u32::MAX)?;
        }
        if let Some(rate) = rate {
            policy.rate = rate.map(Rate::into_policy_rate).transpose()?;
        }
        if let Some(ChangedPerKey {
            concurrency,
            ordered,
            fair,
        }) = per_key
        {
            let per_key = &mut policy.per_key;
            if let Some(max) = concurrency {
                per_key.concurrency =
                    check_optional_range("per_key.concurrency", max, 1, u32::MAX)?;
            }
            per_key.ordered = ordered.unwrap_or(per_key.ordered);
            per_key.fair = fair.unwrap_or(per_key.fair);
        }
        if let Some(age) = history_s {
            policy.history =
                check_optional_range("history_s", age, 1, RETENTION_SECONDS_MAX)?.map(Seconds);
        }
        if let Some(max) = history_bytes {
            policy.history_bytes =
                check_optional_range("history_bytes", max, HISTORY_BYTES_MIN, JSON_INTEGER_MAX)?;
        }
        policy.closed = closed.unwrap_or(policy.closed);
        Ok(policy)
    }
}

fn check_optional_range<N: PartialOrd + std::fmt::Display>(
    field: &str,
    value: Option<N>,
    min: N,
    max: N,
) -> Result<Option<N>, Problem> {
    value
        .map(|value| check_range(field, value, min..=max))
        .transpose()
}

impl Rate {
    fn into_policy_rate(self) -> Result<managed::Rate, Problem> {
        let deliveries = check_range("rate.starts", self.starts, 1..=RATE_DELIVERIES_MAX)?;
        let per = check_range("rate.per_s", self.per_s, 1..=86_400)?;
        // The default burst is the allowance of 200 ms. An empty token bucket is refilled only after at least 100 ms,
        // and tokens beyond the burst are lost, so a much smaller burst would not reach the rate.
        let burst = self.burst.unwrap_or(deliveries.div_ceil(per * 5));
        Ok(managed::Rate {
            deliveries,
            per: Seconds(per),
            burst: check_range("rate.burst", burst, 1..=RATE_DELIVERIES_MAX)?,
        })
    }
}

impl From<&Policy> for Settings {
    fn from(policy: &Policy) -> Self {
        let Policy {
            max_retries,
            retry_delay,
            retry_delay_max,
            dead_letter_queue,
            exhausted,
            processing_timeout,
            retention,
            messages_max,
            bytes_max,
            operations_per_day,
            concurrency,
            rate,
            per_key,
            closed,
            history,
            history_bytes,
        } = policy.clone();

        Self {
            max_retries,
            retry_delay_s: retry_delay.0,
            retry_delay_max_s: retry_delay_max.0,
            dead_letter_queue: dead_letter_queue.as_ref().map(ToString::to_string),
            exhausted: match exhausted {
                Some(managed::ExhaustedAction::Drop) => Exhausted::Drop,
                Some(managed::ExhaustedAction::Bury) | None => Exhausted::Bury,
            },
            processing_timeout_s: processing_timeout.0,
            retention_s: retention.map(|age| age.0),
            max_messages: messages_max,
            max_bytes: bytes_max,
            ops_per_day: operations_per_day,
            concurrency,
            rate: rate.map(|rate| Rate {
                starts: rate.deliveries,
                per_s: rate.per.0,
                burst: Some(rate.burst),
            }),
            per_key: PerKey {
                concurrency: per_key.concurrency,
                ordered: per_key.ordered,
                fair: per_key.fair,
            },
            closed,
            history_s: history.map(|age| age.0),
            history_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(json: &str) -> Result<ChangedSettings, serde_json::Error> {
        serde_json::from_str(json)
    }

    #[test]
    fn returned_settings_can_be_sent_back() {
        let requested = r#"{"max_retries": null, "dead_letter_queue": "dead", "exhausted": "drop",
            "rate": {"starts": 500}, "per_key": {"fair": true}, "ops_per_day": 7, "closed": true}"#;
        let policy = changes(requested)
            .expect("settings")
            .apply(&Policy::default());
        let policy = policy.expect("valid settings");
        let returned = serde_json::to_string(&Settings::from(&policy)).expect("JSON");
        let reapplied = changes(&returned)
            .expect("settings")
            .apply(&Policy::default());
        assert_eq!(reapplied.expect("valid settings"), policy, "{returned}");
        assert_eq!(
            policy.rate.expect("a rate").burst,
            100,
            "the default burst is the allowance of 200 ms"
        );
    }

    #[test]
    fn the_default_burst_covers_the_refill_interval() {
        let bursts = [(1, 60), (9, 1), (15, 1), (29, 1), (1_000, 60), (5_000, 1)].map(|rate| {
            let (starts, per_s) = rate;
            let burst = None;
            let rate = Rate {
                starts,
                per_s,
                burst,
            };
            rate.into_policy_rate().expect("a valid rate").burst
        });
        assert_eq!(bursts, [1, 2, 3, 6, 4, 1_000]);
    }

    #[test]
    fn only_optional_limits_accept_null() {
        let set = changes(r#"{"max_retries": 7, "retention_s": 60}"#).expect("settings");
        let policy = set.apply(&Policy::default()).expect("valid settings");
        let cleared = changes(r#"{"retention_s": null}"#).expect("settings");
        let policy = cleared.apply(&policy).expect("valid settings");
        assert_eq!((policy.max_retries, policy.retention), (Some(7), None));
        assert!(changes(r#"{"retry_delay_s": null}"#).is_err());
        assert!(changes(r#"{"retries": 3}"#).is_err());
    }
}
