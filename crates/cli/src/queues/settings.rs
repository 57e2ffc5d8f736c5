//! Flags and display of queue settings. Patterns here have no `..`, so a new setting does not
//! compile until it is handled.

use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use trellis_api::{
    Problem,
    settings::{self, ChangedPerKey, ChangedSettings, PerKey, Rate, Settings},
};

use super::from_body::FromBodyArgs;
use crate::{
    client::ClientError,
    output::{format_duration, json::format_nested},
    preflight::parse_body,
    sqs_attributes,
    units::{Limit, bytes, history_period, limit, rate, retention_period, seconds, size},
};

/// The number of retry delays listed before the ellipsis.
const DELAYS_SHOWN: u64 = 4;

/// Settings flags. Omitted settings keep their value, or get their default in a new queue.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Settings")]
pub struct SettingsArgs {
    /// Maximum number of retries, or `unlimited`. Default: 3, which allows four attempts.
    #[arg(long, value_name = "N", value_parser = limit)]
    max_retries: Option<Limit<u64>>,
    /// Delay after the first failure, doubled after each further one: seconds, or 5m, 2h.
    /// Default: 5.
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    retry_delay: Option<u32>,
    /// Maximum retry delay. Default: 12h.
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    retry_delay_max: Option<u32>,
    /// Queue that receives messages that exhaust their retries.
    #[arg(long, value_name = "QUEUE")]
    pub(super) dead_letter_queue: Option<String>,
    /// Create the dead-letter queue if it does not exist.
    #[arg(long, requires = "dead_letter_queue")]
    pub(super) create_dead_letter_queue: bool,
    /// Stop using a dead-letter queue.
    #[arg(long, conflicts_with = "dead_letter_queue")]
    no_dead_letter_queue: bool,
    /// What happens to messages that exhaust their retries if there is no dead-letter queue.
    /// Default: bury.
    #[arg(long, value_enum, value_name = "END")]
    exhausted: Option<Exhausted>,
    /// Visibility timeout for HTTP workers that do not request their own: seconds, or 5m, 2h.
    /// Default: 30.
    #[arg(long, alias = "visibility-timeout", value_name = "TIME", value_parser = seconds)]
    processing_timeout: Option<u32>,
    /// Discard messages that wait longer than this, such as 2h or 7d. Default: `unlimited`.
    #[arg(long, value_name = "TIME", value_parser = retention_period)]
    retention: Option<Limit<u32>>,
    /// Maximum number of messages, above which sends are refused. Default: `unlimited`.
    #[arg(long, value_name = "N", value_parser = limit)]
    max_messages: Option<Limit<u64>>,
    /// Maximum total size of the bodies, such as 10MiB, above which sends are refused. Default:
    /// `unlimited`.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_bytes: Option<Limit<u64>>,
    /// Daily quota of sends, deliveries and settlements, above which sends are refused. Default:
    /// `unlimited`.
    #[arg(long, value_name = "N", value_parser = limit)]
    ops_per_day: Option<Limit<u64>>,
    /// Maximum number of messages in flight. Default: `unlimited`.
    #[arg(long, value_name = "N", value_parser = limit)]
    concurrency: Option<Limit<u64>>,
    /// Delivery rate limit, such as 10/s or 100/min. Default: `unlimited`.
    #[arg(long, value_name = "N/TIME", value_parser = rate)]
    rate: Option<Limit<Rate>>,
    /// Maximum number of messages in flight per key. Default: `unlimited`.
    #[arg(long, value_name = "N", value_parser = limit)]
    per_key_concurrency: Option<Limit<u64>>,
    /// Deliver the messages of each key in FIFO order, each after its predecessor is done or dead.
    /// Disable with --per-key-ordered=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    per_key_ordered: Option<bool>,
    /// Serve the key with the fewest messages in flight first, and equal ones in turn. Disable with
    /// --per-key-fair=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    per_key_fair: Option<bool>,
    /// Delivery rate limit of each key, such as 10/s or 100/min. Default: `unlimited`.
    #[arg(long, value_name = "N/TIME", value_parser = rate)]
    per_key_rate: Option<Limit<Rate>>,
    /// Maximum number of messages per key, above which its sends are refused. Default: `unlimited`.
    #[arg(long, value_name = "N", value_parser = limit)]
    per_key_max_messages: Option<Limit<u64>>,
    #[command(flatten)]
    from_body: FromBodyArgs,
    /// Refuse new messages. Reopen the queue with --closed=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    closed: Option<bool>,
    /// Keep finished messages and every attempt for this long, such as 24h. Default: `off`, which
    /// deletes the history.
    #[arg(long, value_name = "TIME", value_parser = history_period)]
    history: Option<Limit<u32>>,
    /// Maximum size of the history; failed jobs are deleted last. Default: 1GiB.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    history_bytes: Option<u64>,
    /// Delete unresolved failed jobs after this time, such as 7d, or after --history if that is
    /// longer. Default: `unlimited`, which keeps them until they are resolved.
    #[arg(long, value_name = "TIME", value_parser = retention_period)]
    failed_history: Option<Limit<u32>>,
    /// The period that failed jobs get if the cluster cannot keep them until they are resolved.
    #[arg(skip)]
    pub(super) failed_history_fallback: Option<u32>,
    /// Make it a queue for SQS clients: unlimited retries without a delay, and FIFO order if its
    /// name ends with .fifo. A new queue also gets the retention of SQS, 4 days.
    #[arg(long)]
    sqs: bool,
    /// Set an SQS attribute, such as VisibilityTimeout=60. Implies --sqs. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = attribute)]
    sqs_attribute: Vec<(String, String)>,
}

fn attribute(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Values of `--exhausted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Exhausted {
    /// Keep them until `retry` or beanstalkd's `kick`.
    Bury,
    /// Discard and count them.
    Drop,
}

impl SettingsArgs {
    /// The settings with which a queue delivers jobs as a plain tube does.
    pub(super) fn like_a_tube(history_s: u32) -> Self {
        Self {
            max_retries: Some(None),
            retry_delay: Some(0),
            exhausted: Some(Exhausted::Bury),
            history: Some(Some(history_s)),
            ..Self::default()
        }
    }

    /// Returns arguments that set only how long history is kept. With `None`, they change nothing.
    pub(super) fn only_history(history_s: Option<u32>) -> Self {
        Self {
            history: history_s.map(Some),
            ..Self::default()
        }
    }

    pub(super) fn with_failed_history_fallback(self, failed_history_fallback: Option<u32>) -> Self {
        Self {
            failed_history_fallback,
            ..self
        }
    }

    /// The settings that the flags specify for these queues.
    pub(super) fn changes(&self, queues: &[String]) -> Result<ChangedSettings, ClientError> {
        let mut settings = json!(self.native_changes()?)
            .as_object()
            .cloned()
            .unwrap_or_default();
        for (name, value) in &self.sqs_attribute {
            let invalid = |error: anyhow::Error| Problem::malformed("sqs", format!("{error:#}"));
            let translate = |queue: &String| sqs_attributes::translate(queue, name, &json!(value));
            // The translation validates the attribute against each queue's name, but its result is
            // the same for all.
            let translated: Result<Vec<_>, _> = queues.iter().map(translate).collect();
            let translated = translated.map_err(invalid)?.pop().unwrap_or_default();
            sqs_attributes::merge(&mut settings, name, translated).map_err(invalid)?;
        }
        parse_body(&Value::from(settings).to_string())
    }

    /// Adapts the result of [`Self::changes`] to a queue that has the settings `current`.
    pub(super) fn changes_from(
        &self,
        changes: &ChangedSettings,
        current: Option<&Settings>,
    ) -> ChangedSettings {
        let from_body = current.and_then(|current| current.from_body.as_ref());
        let mut changes = changes.clone();
        if let Some(change) = self.from_body.change(from_body) {
            changes.from_body = Some(Some(change));
        }
        changes
    }

    /// The settings that the flags specify, apart from `--sqs-attribute`.
    fn native_changes(&self) -> Result<ChangedSettings, ClientError> {
        let Self {
            max_retries,
            retry_delay,
            retry_delay_max,
            ref dead_letter_queue,
            create_dead_letter_queue: _,
            no_dead_letter_queue,
            exhausted,
            processing_timeout,
            retention,
            max_messages,
            max_bytes,
            ops_per_day,
            concurrency,
            rate,
            per_key_concurrency,
            per_key_ordered,
            per_key_fair,
            per_key_rate,
            per_key_max_messages,
            ref from_body,
            closed,
            history,
            history_bytes,
            failed_history,
            // It depends on the response of the cluster.
            failed_history_fallback: _,
            sqs,
            ref sqs_attribute,
        } = *self;
        let per_key = ChangedPerKey {
            concurrency: narrow_to_u32("per_key", per_key_concurrency)?,
            ordered: per_key_ordered,
            fair: per_key_fair,
            rate: per_key_rate,
            max_messages: per_key_max_messages,
        };
        Ok(ChangedSettings {
            max_retries: narrow_to_u32("max_retries", max_retries)?,
            retry_delay_s: retry_delay,
            retry_delay_max_s: retry_delay_max,
            dead_letter_queue: if no_dead_letter_queue {
                Some(None)
            } else {
                dead_letter_queue.clone().map(Some)
            },
            exhausted: exhausted.map(|action| match action {
                Exhausted::Bury => settings::Exhausted::Bury,
                Exhausted::Drop => settings::Exhausted::Drop,
            }),
            processing_timeout_s: processing_timeout,
            retention_s: retention,
            max_messages,
            max_bytes,
            ops_per_day,
            concurrency: narrow_to_u32("concurrency", concurrency)?,
            rate,
            per_key: (per_key != ChangedPerKey::default()).then_some(per_key),
            from_body: from_body.change(None).map(Some),
            closed,
            history_s: history,
            history_bytes: history_bytes.map(Some),
            failed_history_s: failed_history,
            sqs: (sqs || !sqs_attribute.is_empty()).then(Default::default),
        })
    }
}

/// Converts a limit to `u32`. An overflow is reported like other out-of-range settings, not as a
/// usage error.
fn narrow_to_u32(name: &str, flag: Option<Limit<u64>>) -> Result<Option<Limit<u32>>, Problem> {
    let convert = |value: u64| {
        u32::try_from(value).map_err(|_| {
            let detail = format!("{name}: {value} is out of range");
            Problem::malformed(name, detail)
        })
    };
    flag.map(|limit| limit.map(convert).transpose()).transpose()
}

/// Lists all settings that have a value.
pub(super) fn format_settings(settings: &Settings) -> String {
    let format_rate = |rate: Rate| {
        let period = match rate.per_s {
            1 => "s".to_owned(),
            60 => "min".to_owned(),
            3_600 => "h".to_owned(),
            seconds => format!("{seconds}s"),
        };
        let burst = rate.burst.map(|burst| format!(", burst {burst}"));
        format!("{}/{period}{}", rate.starts, burst.unwrap_or_default())
    };
    let (rate, key_rate) = (settings.rate, settings.per_key.rate);
    let mut settings = json!(settings);
    settings["rate"] = json!(rate.map(format_rate));
    if let Some(rate) = key_rate {
        settings["per_key"]["rate"] = format_rate(rate).into();
    }
    if let Value::Object(fields) = &mut settings {
        fields.retain(|_, value| !value.is_null());
    }
    format_nested(&json!({ "settings": settings }))
}

/// Describes the retry policy in one sentence.
pub(crate) fn retry_summary(settings: &Settings) -> String {
    let Settings {
        max_retries,
        retry_delay_s,
        retry_delay_max_s,
        dead_letter_queue,
        exhausted,
        // The summary omits the remaining settings, which `format_settings` shows.
        processing_timeout_s: _,
        retention_s: _,
        max_messages: _,
        max_bytes: _,
        ops_per_day: _,
        concurrency: _,
        rate: _,
        per_key:
            PerKey {
                concurrency: _,
                ordered: _,
                fair: _,
                rate: _,
                max_messages: _,
            },
        closed: _,
        history_s: _,
        history_bytes: _,
        failed_history_s: _,
        from_body: _,
    } = settings;
    let final_action = match (dead_letter_queue, exhausted) {
        (Some(queue), _) => format!("it moves to {queue}"),
        (None, settings::Exhausted::Drop) => "it is dropped".to_owned(),
        (None, settings::Exhausted::Bury) => "it is buried".to_owned(),
    };
    let (delay, longest) = (u64::from(*retry_delay_s), u64::from(*retry_delay_max_s));
    let retries = max_retries.map(u64::from);
    let unused_queue = match dead_letter_queue {
        Some(queue) => format!("; until you set a retry limit, only rejected jobs move to {queue}"),
        None => String::new(),
    };
    let delays = match (retries, delay.min(longest)) {
        (Some(0), _) => return format!("when a job fails, {final_action}"),
        (None, 0) => {
            return format!(
                "workers decide on retries; Trellis adds no delay and no limit{unused_queue}"
            );
        }
        (_, 0) => "immediately".to_owned(),
        _ => format!("after about {}", format_delays(retries, delay, longest)),
    };
    match retries {
        Some(1) => {
            format!(
                "a failed attempt is retried {delays}; after the second failure, {final_action}"
            )
        }
        Some(n) => format!(
            "a failed attempt is retried {delays}; after {} failures, {final_action}",
            n + 1
        ),
        None => format!("a failed attempt is retried {delays}, with no retry limit{unused_queue}"),
    }
}

/// Lists the first retry delays, as in `5s, 10s and 20s`.
fn format_delays(retries: Option<u64>, delay: u64, longest: u64) -> String {
    let shown = retries.unwrap_or(u64::MAX).min(DELAYS_SHOWN);
    let nth_delay = |n| delay.saturating_mul(1_u64 << n).min(longest);
    let all: Vec<_> = (0..shown).map(|n| format_duration(nth_delay(n))).collect();
    if retries.is_none_or(|retries| retries > shown) {
        return format!(
            "{}, …, at most {}",
            all.join(", "),
            format_duration(longest)
        );
    }
    match all.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, before)) => format!("{} and {last}", before.join(", ")),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use serde_json::from_value;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        settings: SettingsArgs,
    }

    #[test]
    fn only_specified_settings_change() {
        let changes = |line: &str| {
            let line = Line::try_parse_from(format!("set {line}").split_whitespace());
            let changes = line.expect("valid arguments").settings.changes(&[]);
            json!(changes.expect("valid settings")).to_string()
        };
        assert_eq!(changes(""), "{}");
        assert_eq!(
            changes("--max-retries unlimited --no-dead-letter-queue --per-key-fair=false"),
            r#"{"dead_letter_queue":null,"max_retries":null,"per_key":{"fair":false}}"#
        );
        assert_eq!(
            changes(
                "--key-from /a --key-from /b --label-from none --dedup-from /c --per-key-rate 2/s"
            ),
            r#"{"from_body":{"dedup":{"id":["/c"],"mode":"latest"},"key":["/a","/b"],"labels":null},"per_key":{"rate":{"per_s":1,"starts":2}}}"#
        );
        assert_eq!(
            changes("--retention 7d --rate 10/s --closed --exhausted bury"),
            r#"{"closed":true,"exhausted":"bury","rate":{"per_s":1,"starts":10},"retention_s":604800}"#
        );
    }

    #[test]
    fn the_summary_describes_retries_and_their_exhaustion() {
        let summary = |retries: Value, delay: u32, queue: Value, exhausted: &str| {
            retry_summary(&Settings {
                max_retries: from_value(retries).expect("a limit"),
                retry_delay_s: delay,
                retry_delay_max_s: 43_200,
                dead_letter_queue: from_value(queue).expect("a name"),
                exhausted: from_value(exhausted.into()).expect("an action"),
                ..Settings::from(&Default::default())
            })
        };
        assert_eq!(
            summary(json!(3), 5, json!("failed"), "drop"),
            "a failed attempt is retried after about 5s, 10s and 20s; after 4 failures, it moves to failed"
        );
        assert_eq!(
            summary(json!(1), 5, Value::Null, "drop"),
            "a failed attempt is retried after about 5s; after the second failure, it is dropped"
        );
        assert_eq!(
            summary(json!(0), 5, Value::Null, "bury"),
            "when a job fails, it is buried"
        );
        assert_eq!(
            summary(json!(20), 60, Value::Null, "bury"),
            "a failed attempt is retried after about 60s, 2m, 4m, 8m, …, at most 12h; after 21 failures, \
             it is buried"
        );
        assert_eq!(
            summary(Value::Null, 0, Value::Null, "drop"),
            "workers decide on retries; Trellis adds no delay and no limit"
        );
    }
}
