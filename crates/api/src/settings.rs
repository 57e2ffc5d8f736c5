//! Queue settings. CONTRIBUTING.md explains how to add one.

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};
use trellis_queue::managed::{self, Policy};
use trellis_types::Seconds;
use utoipa::ToSchema;

use crate::{
    error::Problem,
    fields::parse_queue,
    from_body::FromBody,
    lenient,
    patch::{Range, Setting, describe_range, given, patch},
    sqs::SqsSettings,
};

/// The longest retry delay or processing timeout: 12 hours.
const DURATION_SECONDS_MAX: u64 = 43_200;
/// The longest retention of messages or history: ten years.
const RETENTION_SECONDS_MAX: u64 = 315_360_000;
/// The largest integer that all JSON parsers represent exactly.
pub const JSON_INTEGER_MAX: u64 = (1 << 53) - 1;
/// The range of the settings `rate.starts` and `rate.burst`.
const RATE_DELIVERIES: Range = 1..=1_000_000;
/// The range of the setting `rate.per_s`: up to a day.
const RATE_SECONDS: Range = 1..=86_400;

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
    // The remaining settings are omitted unless set, so that a client can pass the settings on to a
    // release that lacks them.
    /// Seconds for which finished messages and attempts are kept. Omitted if the queue keeps no
    /// history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u32, required = false)]
    pub history_s: Option<u32>,
    /// Maximum size of the message history. Omitted if it is the default of 1 GiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub history_bytes: Option<u64>,
    /// Seconds for which unresolved failed jobs are kept. Omitted if they have no period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u32, required = false)]
    pub failed_history_s: Option<u32>,
    /// Where new messages have their key, labels and deduplication ID. Omitted if it is not set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = FromBody, required = false)]
    pub from_body: Option<FromBody>,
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
#[serde(deny_unknown_fields)]
pub struct Rate {
    /// Deliveries per interval.
    #[serde(deserialize_with = "Setting::parse")]
    pub starts: u32,
    /// The interval in seconds. Default: 1.
    #[serde(default = "one", deserialize_with = "Setting::parse")]
    pub per_s: u32,
    /// Deliveries that may start at once after an idle period. Default: the allowance of 200 ms. A
    /// smaller burst may not reach the rate.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false)]
    pub burst: Option<u32>,
}

/// Settings for each message key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PerKey {
    /// Maximum number of messages in flight per key.
    pub concurrency: Option<u32>,
    /// FIFO order: a message is delivered only after its predecessor is done or dead.
    pub ordered: bool,
    /// Serve the key with the fewest messages in flight first, and equal ones in turn.
    pub fair: bool,
    /// The delivery rate limit of each key. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Rate, required = false)]
    pub rate: Option<Rate>,
    /// Maximum number of messages per key. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub max_messages: Option<u64>,
}

patch! {
    /// Settings to change. Omitted settings keep their value, or get their default in a new queue.
    /// `PUT` resets most of them.
    pub struct ChangedSettings {
        /// Maximum number of retries; null means unlimited. Default: 3.
        max_retries: Option<u32> = 0..=1_000,
        /// The delay after the first failure, in seconds. It doubles with each further failure.
        /// Default: 5.
        retry_delay_s: u32 = 0..=DURATION_SECONDS_MAX,
        /// The maximum backoff in seconds, before a jitter of ±20%. Default: 43200.
        retry_delay_max_s: u32 = 0..=DURATION_SECONDS_MAX,
        /// The queue that receives messages that exhaust their retries. It must exist.
        #[schema(min_length = 1, max_length = 200)]
        #[schema(pattern = "^[A-Za-z0-9+/;.$_()][A-Za-z0-9+/;.$_()-]*$")]
        dead_letter_queue: Option<String>,
        /// What happens to messages that exhaust their retries if there is no dead-letter queue.
        /// Default: `bury`.
        exhausted: Exhausted,
        /// The visibility timeout in seconds, unless the worker requests another. Default: 30.
        processing_timeout_s: u32 = 1..=DURATION_SECONDS_MAX,
        /// Seconds after which a waiting message is discarded.
        retention_s: Option<u32> = 1..=RETENTION_SECONDS_MAX,
        /// Maximum number of messages.
        max_messages: Option<u64> = 1..=JSON_INTEGER_MAX,
        /// Maximum total size of the bodies.
        max_bytes: Option<u64> = 1..=JSON_INTEGER_MAX,
        /// Maximum operations per day, after which sends are refused.
        ops_per_day: Option<u64> = 1..=JSON_INTEGER_MAX,
        /// Maximum number of messages in flight.
        concurrency: Option<u32> = 1..=u32::MAX.into(),
        /// The delivery rate limit.
        rate: Option<Rate>,
        /// Settings for each message key.
        per_key: ChangedPerKey,
        /// Whether the queue refuses new messages.
        closed: bool,
        /// Seconds for which finished messages and attempts are kept; null deletes the history.
        history_s: Option<u32> = 1..=RETENTION_SECONDS_MAX,
        /// Maximum size of the message history; failed jobs are deleted last. Default: 1 GiB.
        history_bytes: Option<u64> = 65_536..=JSON_INTEGER_MAX,
        /// Seconds for which unresolved failed jobs are kept, if that exceeds `history_s`. With
        /// null, they stay until they are resolved.
        failed_history_s: Option<u32> = 1..=RETENTION_SECONDS_MAX,
        /// Where new messages have their key, labels and deduplication ID; null removes all three.
        from_body: Option<FromBody>,
        /// Makes it a queue for SQS clients, even if the object is empty. A new queue then gets the
        /// defaults of SQS: unlimited retries without a delay, a retention of four days, and
        /// ordered keys if its name ends with `.fifo`. Any other queue that has no `sqs` yet gets
        /// these retries and this order, but keeps its `max_retries` if it has a dead-letter queue.
        sqs: SqsSettings,
    }
}

patch! {
    /// Per-key settings to change. Omitted settings keep their value.
    #[derive(Copy, PartialEq)]
    pub struct ChangedPerKey {
        /// Maximum number of messages in flight per key.
        concurrency: Option<u32> = 1..=u32::MAX.into(),
        /// FIFO order: a message is delivered only after its predecessor is done or dead.
        ordered: bool,
        /// Serve the key with the fewest messages in flight first, and equal ones in turn.
        fair: bool,
        /// The delivery rate limit of each key.
        rate: Option<Rate>,
        /// Maximum number of messages per key, above which its sends are refused.
        max_messages: Option<u64> = 1..=JSON_INTEGER_MAX,
    }
}

/// A policy in the form that the API returns and accepts.
pub fn settings_json(policy: &Policy) -> Map<String, Value> {
    match json!(Settings::from(policy)) {
        Value::Object(settings) => settings,
        _ => Map::new(),
    }
}

/// Returns the names of a queue's top-level settings, except `sqs`, which is stored separately from
/// the queue's `Policy`.
pub fn setting_names() -> impl Iterator<Item = &'static str> {
    let names = ChangedSettings::FIELDS.iter().copied();
    names.filter(|name| *name != "sqs")
}

/// Validates the types and ranges of queue settings as the API does, without a cluster. The error
/// names the first invalid setting.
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

fn one() -> u32 {
    1
}

impl ChangedSettings {
    /// Validates the changes and applies them to a policy.
    pub fn apply(&self, base: &Policy) -> Result<Policy, Problem> {
        self.check("", None)?;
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
            failed_history_s,
            from_body,
            // These are stored in the queue's annotations.
            sqs: _,
        } = self.clone();
        let ChangedPerKey {
            concurrency: key_concurrency,
            ordered,
            fair,
            rate: key_rate,
            max_messages: key_max_messages,
        } = per_key.unwrap_or_default();
        Ok(Policy {
            max_retries: max_retries.unwrap_or(base.max_retries),
            retry_delay: retry_delay_s.map_or(base.retry_delay, Seconds),
            retry_delay_max: retry_delay_max_s.map_or(base.retry_delay_max, Seconds),
            dead_letter_queue: match dead_letter_queue {
                Some(Some(name)) => Some(parse_queue("dead_letter_queue", &name)?),
                Some(None) => None,
                None => base.dead_letter_queue.clone(),
            },
            exhausted: match exhausted {
                Some(Exhausted::Bury) => Some(managed::ExhaustedAction::Bury),
                Some(Exhausted::Drop) => Some(managed::ExhaustedAction::Drop),
                None => base.exhausted,
            },
            processing_timeout: processing_timeout_s.map_or(base.processing_timeout, Seconds),
            retention: retention_s.map_or(base.retention, |age| age.map(Seconds)),
            messages_max: max_messages.unwrap_or(base.messages_max),
            bytes_max: max_bytes.unwrap_or(base.bytes_max),
            operations_per_day: ops_per_day.unwrap_or(base.operations_per_day),
            concurrency: concurrency.unwrap_or(base.concurrency),
            rate: rate.map_or(base.rate, |rate| rate.map(Rate::into_policy_rate)),
            per_key: managed::PerKeyPolicy {
                concurrency: key_concurrency.unwrap_or(base.per_key.concurrency),
                ordered: ordered.unwrap_or(base.per_key.ordered),
                fair: fair.unwrap_or(base.per_key.fair),
                rate: key_rate.map_or(base.per_key.rate, |rate| rate.map(Rate::into_policy_rate)),
                messages_max: key_max_messages.unwrap_or(base.per_key.messages_max),
            },
            closed: closed.unwrap_or(base.closed),
            history: history_s.map_or(base.history, |age| age.map(Seconds)),
            failed_history: failed_history_s.map_or(base.failed_history, |age| age.map(Seconds)),
            history_bytes: history_bytes.unwrap_or(base.history_bytes),
            from_body: match from_body {
                Some(Some(change)) => change.apply(base.from_body.as_deref())?,
                Some(None) => None,
                None => base.from_body.clone(),
            },
        })
    }
}

impl Setting for Exhausted {}

impl Setting for Rate {
    fn parse<'de, D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        lenient::object(value)
    }

    fn check(&self, path: &str, _: Option<Range>) -> Result<(), Problem> {
        self.starts
            .check(&format!("{path}.starts"), Some(RATE_DELIVERIES))?;
        self.per_s
            .check(&format!("{path}.per_s"), Some(RATE_SECONDS))?;
        self.burst
            .check(&format!("{path}.burst"), Some(RATE_DELIVERIES))
    }

    fn describe(schemas: &mut Value) {
        let fields = &mut schemas["Rate"]["properties"];
        describe_range(&mut fields["starts"], RATE_DELIVERIES);
        describe_range(&mut fields["per_s"], RATE_SECONDS);
        describe_range(&mut fields["burst"], RATE_DELIVERIES);
    }
}

impl Rate {
    fn into_policy_rate(self) -> managed::Rate {
        // The default burst is the allowance of 200 ms. An empty token bucket is refilled only
        // after at least 100 ms, and tokens beyond the burst are lost, so a much smaller burst
        // would not reach the rate.
        managed::Rate {
            deliveries: self.starts,
            per: Seconds(self.per_s),
            burst: self.burst.unwrap_or(self.starts.div_ceil(self.per_s * 5)),
        }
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
            failed_history,
            from_body,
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
            rate: rate.map(Rate::from),
            per_key: PerKey {
                concurrency: per_key.concurrency,
                ordered: per_key.ordered,
                fair: per_key.fair,
                rate: per_key.rate.map(Rate::from),
                max_messages: per_key.messages_max,
            },
            closed,
            history_s: history.map(|age| age.0),
            failed_history_s: failed_history.map(|age| age.0),
            history_bytes,
            from_body: from_body.as_deref().map(FromBody::from),
        }
    }
}

impl From<managed::Rate> for Rate {
    fn from(rate: managed::Rate) -> Self {
        Self {
            starts: rate.deliveries,
            per_s: rate.per.0,
            burst: Some(rate.burst),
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
            "rate": {"starts": 500}, "per_key": {"fair": true, "rate": {"starts": 2}, "max_messages": 9},
            "from_body": {"key": ["/a~1b", "/c"], "labels": {"x": "/0"}, "dedup": {"id": [""], "max_wait_s": 5}},
            "ops_per_day": 7, "closed": true}"#;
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
            rate.into_policy_rate().burst
        });
        assert_eq!(bursts, [1, 2, 3, 6, 4, 1_000]);
    }

    #[test]
    fn an_invalid_body_rule_is_refused_with_its_field() {
        for (rule, field) in [
            (r#"{"key": ["tenant"]}"#, "from_body.key"),
            (r#"{"key": [""]}"#, "from_body.key"),
            (r#"{"key": []}"#, "from_body.key"),
            (
                r#"{"key": ["/1", "/2", "/3", "/4", "/5"]}"#,
                "from_body.key",
            ),
            (r#"{"labels": {"a": "/~"}}"#, "from_body.labels"),
            (r#"{"labels": {"": "/a"}}"#, "from_body.labels"),
            (
                r#"{"dedup": {"id": ["/a"], "mode": "until_started", "max_wait_s": 1}}"#,
                "from_body.dedup.max_wait_s",
            ),
        ] {
            let change = changes(&format!(r#"{{"from_body": {rule}}}"#)).expect(rule);
            let problem = change.apply(&Policy::default()).expect_err(rule);
            assert_eq!(json!(problem)["field"], field, "{rule}");
        }
        for rule in [
            r#"{"dedup": {"id": ["/a"], "mode": "until_done"}}"#,
            r#"{"dedup": [["/a"]]}"#,
            r#"[["/a"]]"#,
        ] {
            let change = changes(&format!(r#"{{"from_body": {rule}}}"#));
            assert!(change.is_err(), "{rule}");
        }
    }

    #[test]
    fn a_change_of_one_period_keeps_the_other() {
        let apply = |json: &str, base: &Policy| changes(json).expect("settings").apply(base);
        let both = r#"{"history_s": 60, "failed_history_s": 600}"#;
        let base = apply(both, &Policy::default()).expect("valid settings");
        for (json, history, failed_history) in [
            (r#"{"history_s": 59}"#, Some(59), Some(600)),
            (r#"{"history_s": 900}"#, Some(900), Some(600)),
            (r#"{"failed_history_s": 30}"#, Some(60), Some(30)),
            (r#"{"failed_history_s": null}"#, Some(60), None),
        ] {
            let policy = apply(json, &base).expect(json);
            assert_eq!(policy.history, history.map(Seconds), "{json}");
            assert_eq!(policy.failed_history, failed_history.map(Seconds), "{json}");
        }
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
