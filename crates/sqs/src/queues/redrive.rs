//! `RedrivePolicy` and `RedriveAllowPolicy`, whose values are JSON documents.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use trellis_api::sqs::{RECEIVE_COUNT_DEFAULT, RECEIVE_COUNT_MAX};
use trellis_queue::managed::ManagedView;
use trellis_service::check_dead_letter_queue;
use trellis_types::TubeName;

use super::{
    lookup,
    settings::{Settings, SettingsDraft},
};
use crate::{
    context::Context,
    endpoint::Endpoint,
    error::{Error, Result, invalid},
};

const SOURCES_MAX: usize = 10;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RedrivePolicy {
    dead_letter_target_arn: String,
    /// Clients send this as a number or as a string.
    max_receive_count: Option<Value>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AllowPolicy {
    redrive_permission: AllowedSources,
    #[serde(skip_serializing_if = "Option::is_none")]
    source_queue_arns: Option<Vec<String>>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum AllowedSources {
    AllowAll,
    DenyAll,
    ByQueue,
}

fn invalid_value(attribute: &str, reason: impl std::fmt::Display) -> Error {
    invalid(format!("invalid {attribute}: {reason}"))
}

/// Parses an ARN in a policy. Every error is reported as an invalid value, because
/// `QueueDoesNotExist` would refer to the request's own queue.
fn parse_arn(endpoint: &Endpoint, attribute: &str, arn: &str) -> Result<TubeName> {
    endpoint
        .parse_arn(arn)
        .map_err(|error| invalid_value(attribute, error.into_parts().1))
}

/// Renders the `RedrivePolicy`. Returns `None` if the queue has no dead-letter queue, or if its
/// retries are unlimited, which SQS cannot express.
pub(super) fn render(endpoint: &Endpoint, settings: &Settings) -> Option<String> {
    let (queue, retries) = settings
        .policy
        .dead_letter_queue
        .as_ref()
        .zip(settings.policy.max_retries)?;
    let stored_arn = settings.sqs.dead_letter_arn.clone();
    let arn = stored_arn.filter(|arn| endpoint.parse_arn(arn).is_ok_and(|named| named == *queue));
    let arn = arn.unwrap_or_else(|| endpoint.arn(queue));
    Some(json!({"deadLetterTargetArn": arn, "maxReceiveCount": u64::from(retries) + 1}).to_string())
}

/// Sets the `RedrivePolicy`. An empty text removes it.
pub(super) fn set_policy(endpoint: &Endpoint, settings: &mut Settings, text: &str) -> Result<()> {
    const NAME: &str = "RedrivePolicy";
    if text.is_empty() {
        detach(settings);
        return Ok(());
    }
    let parsed: RedrivePolicy =
        serde_json::from_str(text).map_err(|error| invalid_value(NAME, error))?;
    let count = match &parsed.max_receive_count {
        None => Some(u64::from(RECEIVE_COUNT_DEFAULT)),
        Some(Value::String(digits)) => digits.parse().ok(),
        Some(number) => number.as_u64(),
    };
    let count = count
        .and_then(|count| u32::try_from(count).ok())
        .filter(|count| (1..=RECEIVE_COUNT_MAX).contains(count));
    let count = count.ok_or_else(|| {
        invalid_value(
            NAME,
            format!("maxReceiveCount must be 1 to {RECEIVE_COUNT_MAX}"),
        )
    })?;
    settings.policy.dead_letter_queue =
        Some(parse_arn(endpoint, NAME, &parsed.dead_letter_target_arn)?);
    settings.policy.max_retries = Some(count - 1);
    settings.sqs.dead_letter_arn = Some(parsed.dead_letter_target_arn);
    Ok(())
}

/// Removes the dead-letter queue together with the retry limit, because an SQS queue without one
/// retries indefinitely.
pub(super) fn detach(settings: &mut Settings) {
    if settings.policy.dead_letter_queue.take().is_some() {
        settings.policy.max_retries = None;
    }
    settings.sqs.dead_letter_arn = None;
}

/// Sets the `RedriveAllowPolicy`. An empty text removes it.
pub(super) fn set_allow_policy(
    endpoint: &Endpoint,
    draft: &mut SettingsDraft,
    text: &str,
) -> Result<()> {
    const NAME: &str = "RedriveAllowPolicy";
    if text.is_empty() {
        (
            draft.annotations.allowed_sources,
            draft.settings.sqs.allow_policy,
        ) = (None, None);
        return Ok(());
    }
    let parsed: AllowPolicy =
        serde_json::from_str(text).map_err(|error| invalid_value(NAME, error))?;
    let arns = parsed.source_queue_arns.as_deref().unwrap_or_default();
    draft.annotations.allowed_sources = match (parsed.redrive_permission, arns.len()) {
        (AllowedSources::AllowAll, 0) => None,
        (AllowedSources::DenyAll, 0) | (AllowedSources::ByQueue, 1..=SOURCES_MAX) => {
            let names = arns
                .iter()
                .map(|arn| Ok(parse_arn(endpoint, NAME, arn)?.to_string()));
            Some(names.collect::<Result<_>>()?)
        }
        _ => {
            let reason = format!(
                "byQueue requires 1 to {SOURCES_MAX} sourceQueueArns, and the other values allow none"
            );
            return Err(invalid_value(NAME, reason));
        }
    };
    draft.settings.sqs.allow_policy = serde_json::to_string(&parsed).ok();
    Ok(())
}

/// Checks the dead-letter queue if it has changed. The caller must have caught up with the leader.
pub(super) fn check_target(
    cx: &Context<'_>,
    before: Option<&ManagedView>,
    settings: &Settings,
) -> Result<()> {
    check_dead_letter_queue(
        cx.local,
        cx.caller,
        &settings.name,
        before,
        &settings.policy,
    )?;
    let previous = before.and_then(|before| before.policy.dead_letter_queue.as_ref());
    let Some(target) = settings
        .policy
        .dead_letter_queue
        .as_ref()
        .filter(|target| previous != Some(target))
    else {
        return Ok(());
    };
    let reason = match lookup::applied_settings(cx.local, target)? {
        None => "the dead-letter queue does not exist",
        Some(target) if target.is_fifo() != settings.is_fifo() => {
            "a queue and its dead-letter queue must both be FIFO or both standard"
        }
        Some(_) => return Ok(()),
    };
    Err(invalid_value("RedrivePolicy", reason))
}
