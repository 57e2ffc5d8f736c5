//! Translates the attributes of an SQS queue into the API's settings.

use std::ops::RangeInclusive;

use anyhow::{Context as _, anyhow, bail};
use serde_json::{Map, Value, json};
use trellis_api::sqs::{
    DEDUP_SCOPES, DELAY_SECONDS_MAX, FIFO_SUFFIX, MESSAGE_BYTES_MAX, MESSAGE_BYTES_MIN,
    RECEIVE_COUNT_DEFAULT, RECEIVE_COUNT_MAX, RETENTION_SECONDS_MAX, RETENTION_SECONDS_MIN,
    THROUGHPUT_LIMITS, VISIBILITY_SECONDS_MAX, WAIT_SECONDS_MAX,
};

/// The field of a queue's settings that holds the SQS-only settings.
pub(crate) const SQS: &str = "sqs";

const ATTRIBUTE_NAMES: &str = "ContentBasedDeduplication, DeduplicationScope, DelaySeconds, FifoQueue, FifoThroughputLimit, \
    MaximumMessageSize, MessageRetentionPeriod, ReceiveMessageWaitTimeSeconds, RedrivePolicy or VisibilityTimeout";

/// Returns the settings that one SQS attribute of `queue` corresponds to. The SQS-only ones are
/// nested under [`SQS`]. As in SQS, any value may be a string.
pub(crate) fn translate(
    queue: &str,
    name: &str,
    value: &Value,
) -> anyhow::Result<Map<String, Value>> {
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned);
    let number = |allowed| parse_number(name, &text, allowed);
    let is_second_choice = |choices: [&str; 2]| {
        let position = choices
            .iter()
            .position(|choice| choice.eq_ignore_ascii_case(&text));
        let invalid = || format!("{name} is {text:?}; expected {}", choices.join(" or "));
        position.map(|position| position == 1).with_context(invalid)
    };
    let flag = || is_second_choice(["false", "true"]);
    let settings = match name {
        "DelaySeconds" => json!({ SQS: { "delay_s": number(0..=DELAY_SECONDS_MAX)? } }),
        "ReceiveMessageWaitTimeSeconds" => {
            json!({ SQS: { "wait_s": number(0..=WAIT_SECONDS_MAX)? } })
        }
        "MaximumMessageSize" => {
            json!({ SQS: { "max_message_bytes": number(MESSAGE_BYTES_MIN..=MESSAGE_BYTES_MAX)? } })
        }
        "MessageRetentionPeriod" => {
            json!({ "retention_s": number(RETENTION_SECONDS_MIN..=RETENTION_SECONDS_MAX)? })
        }
        "VisibilityTimeout" => {
            let seconds = number(0..=VISIBILITY_SECONDS_MAX)?;
            json!({ "processing_timeout_s": seconds.max(1), SQS: { "zero_visibility": seconds == 0 } })
        }
        "RedrivePolicy" => {
            redrive_policy(queue, &text).map_err(|error| anyhow!("{name}: {error:#}"))?
        }
        "FifoQueue" if flag()? == queue.ends_with(FIFO_SUFFIX) => json!({}),
        "FifoQueue" => {
            bail!("FifoQueue must be true if, and only if, the name ends with {FIFO_SUFFIX}");
        }
        "ContentBasedDeduplication" => json!({ SQS: { "content_dedup": flag()? } }),
        "DeduplicationScope" => {
            json!({ SQS: { "dedup_per_group": is_second_choice(DEDUP_SCOPES)? } })
        }
        "FifoThroughputLimit" => {
            json!({ SQS: { "throughput_per_group": is_second_choice(THROUGHPUT_LIMITS)? } })
        }
        _ => {
            bail!("unknown attribute {name:?}; expected {ATTRIBUTE_NAMES}");
        }
    };
    Ok(settings.as_object().cloned().unwrap_or_default())
}

/// Adds the result of [`translate`] for `attribute` to `settings`.
pub(crate) fn merge(
    settings: &mut Map<String, Value>,
    attribute: &str,
    translated: Map<String, Value>,
) -> anyhow::Result<()> {
    for (key, value) in translated {
        match (settings.get_mut(&key), value) {
            (Some(Value::Object(existing)), Value::Object(parts)) => existing.extend(parts),
            (Some(_), _) => {
                bail!("{key} is set twice, the second time by {attribute}");
            }
            (None, value) => drop(settings.insert(key, value)),
        }
    }
    Ok(())
}

fn parse_number(name: &str, text: &str, allowed: RangeInclusive<u32>) -> anyhow::Result<u32> {
    let number = text.parse().ok().filter(|number| allowed.contains(number));
    number.with_context(|| {
        format!(
            "{name} is {text:?}; expected {} to {}",
            allowed.start(),
            allowed.end()
        )
    })
}

/// Translates a `RedrivePolicy`, whose target may be an ARN or a queue name. An empty text removes
/// the policy.
fn redrive_policy(source: &str, text: &str) -> anyhow::Result<Value> {
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct RedrivePolicy {
        dead_letter_target_arn: String,
        max_receive_count: Option<Value>,
    }
    if text.is_empty() {
        return Ok(json!({ "dead_letter_queue": null, "max_retries": null }));
    }
    let policy: RedrivePolicy = serde_json::from_str(text)?;
    let count = policy
        .max_receive_count
        .unwrap_or(json!(RECEIVE_COUNT_DEFAULT));
    let count = count
        .as_str()
        .map_or_else(|| count.to_string(), str::to_owned);
    let count = parse_number("maxReceiveCount", &count, 1..=RECEIVE_COUNT_MAX)?;
    let queue = policy.dead_letter_target_arn.rsplit(':').next();
    if queue.is_some_and(|queue| queue.ends_with(FIFO_SUFFIX) != source.ends_with(FIFO_SUFFIX)) {
        bail!("a queue and its dead-letter queue must both be FIFO or both standard");
    }
    Ok(json!({ "dead_letter_queue": queue, "max_retries": count - 1 }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redrive_policy_may_be_a_table_or_json_with_a_name_or_an_arn() {
        let text = r#"{"deadLetterTargetArn": "arn:aws:sqs:us-east-1:000000000000:dead", "maxReceiveCount": "5"}"#;
        for value in [
            json!(text),
            json!({"deadLetterTargetArn": "dead", "maxReceiveCount": 5}),
        ] {
            assert_eq!(
                translate("q", "RedrivePolicy", &value)
                    .map(Value::from)
                    .ok(),
                Some(json!({"dead_letter_queue": "dead", "max_retries": 4}))
            );
            let mixed = translate("q.fifo", "RedrivePolicy", &value);
            assert!(mixed.is_err_and(|error| error.to_string().contains("both be FIFO")));
        }
    }

    #[test]
    fn errors_name_the_attribute() {
        for (name, value) in [
            ("DelaySeconds", json!(901)),
            ("VisibilityTimeout", json!("soon")),
            ("FifoQueue", json!(true)),
            ("RedrivePolicy", json!({"maxReceiveCount": 5})),
            ("Policy", json!("")),
        ] {
            let error = translate("q", name, &value).expect_err(name).to_string();
            assert!(error.contains(name), "{error}");
        }
    }
}
