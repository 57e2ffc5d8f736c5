//! Converts between queue attributes and settings.

use std::{collections::BTreeMap, ops::RangeInclusive};

use trellis_api::sqs::{
    DEDUP_SCOPES, DELAY_SECONDS_MAX, MESSAGE_BYTES_MAX, MESSAGE_BYTES_MIN, RETENTION_SECONDS_MAX,
    RETENTION_SECONDS_MIN, THROUGHPUT_LIMITS, VISIBILITY_SECONDS_MAX, WAIT_SECONDS_MAX,
};
use trellis_push::SqsEncryption;
use trellis_types::Seconds;

use super::{
    redrive,
    settings::{Settings, SettingsDraft},
};
use crate::{
    context::Context,
    error::{Error, Kind, Result},
};

/// The size limit of an attribute's value. Some values are JSON documents, which take many times
/// their size in memory.
const VALUE_BYTES_MAX: usize = 16 * 1024;
/// Valid attribute names for which a queue may have no value.
pub(super) const OPTIONAL_ATTRIBUTES: [&str; 5] = [
    "Policy",
    "RedrivePolicy",
    "RedriveAllowPolicy",
    "KmsMasterKeyId",
    "KmsDataKeyReusePeriodSeconds",
];
const KEY_REUSE_SECONDS_DEFAULT: u32 = 300;

/// Returns the current values of the attributes that a client can set.
pub(super) fn render(cx: &Context<'_>, settings: &Settings) -> BTreeMap<&'static str, String> {
    let (sqs, retention) = (&settings.sqs, settings.policy.retention);
    // The operator may have withdrawn the setting since the queue was configured.
    let encryption = cx.encrypted_volumes.then_some(&sqs.encryption);
    let is_managed = encryption.is_some_and(|encryption| encryption.managed);
    let mut all = BTreeMap::from([
        ("DelaySeconds", sqs.delay_s.to_string()),
        ("MaximumMessageSize", settings.bytes_max().to_string()),
        (
            "MessageRetentionPeriod",
            retention
                .map_or(RETENTION_SECONDS_MAX, |period| period.0)
                .to_string(),
        ),
        ("ReceiveMessageWaitTimeSeconds", sqs.wait_s.to_string()),
        ("SqsManagedSseEnabled", is_managed.to_string()),
        ("VisibilityTimeout", settings.visibility_s().to_string()),
    ]);
    all.extend(redrive::render(&cx.endpoint, settings).map(|policy| ("RedrivePolicy", policy)));
    all.extend(
        sqs.allow_policy
            .clone()
            .map(|policy| ("RedriveAllowPolicy", policy)),
    );
    if let Some(encryption) = encryption {
        let default_period = encryption
            .kms_key
            .as_ref()
            .map(|_| KEY_REUSE_SECONDS_DEFAULT);
        let period = encryption.key_reuse_s.or(default_period);
        all.extend(
            encryption
                .kms_key
                .clone()
                .map(|key| ("KmsMasterKeyId", key)),
        );
        all.extend(period.map(|seconds| ("KmsDataKeyReusePeriodSeconds", seconds.to_string())));
    }
    if settings.is_fifo() {
        all.extend([
            ("FifoQueue", true.to_string()),
            ("ContentBasedDeduplication", sqs.content_dedup.to_string()),
            (
                "DeduplicationScope",
                DEDUP_SCOPES[usize::from(sqs.dedup_per_group)].to_owned(),
            ),
            (
                "FifoThroughputLimit",
                THROUGHPUT_LIMITS[usize::from(sqs.throughput_per_group)].to_owned(),
            ),
        ]);
    }
    all
}

pub(super) fn apply(
    cx: &Context<'_>,
    draft: &mut SettingsDraft,
    attributes: &BTreeMap<String, String>,
) -> Result<()> {
    for (name, value) in attributes {
        if value.len() > VALUE_BYTES_MAX {
            return Err(Kind::InvalidAttributeValue.error(format!(
                "the value of {name} exceeds {VALUE_BYTES_MAX} bytes"
            )));
        }
        set(cx, draft, Attribute { name, value })?;
    }
    let encryption = &mut draft.settings.sqs.encryption;
    if encryption.managed && encryption.kms_key.is_some() {
        // The kind of encryption that the request names replaces the other.
        match ["SqsManagedSseEnabled", "KmsMasterKeyId"].map(|name| attributes.contains_key(name)) {
            [true, true] => {
                return Err(Kind::InvalidAttributeName
                    .error("a queue cannot have both SqsManagedSseEnabled and a KmsMasterKeyId"));
            }
            [true, false] => encryption.kms_key = None,
            [false, _] => encryption.managed = false,
        }
    }
    if draft.settings.sqs.throughput_per_group && !draft.settings.sqs.dedup_per_group {
        Err(Kind::InvalidAttributeValue.error(
            "FifoThroughputLimit perMessageGroupId requires DeduplicationScope messageGroup",
        ))
    } else {
        Ok(())
    }
}

fn set(cx: &Context<'_>, draft: &mut SettingsDraft, attribute: Attribute<'_>) -> Result<()> {
    let is_fifo = draft.settings.is_fifo();
    let Settings { policy, sqs, .. } = &mut draft.settings;
    let unsupported = |reason: &str| {
        Err(Kind::UnsupportedOperation
            .error(format!("{} is not supported: {reason}", attribute.name)))
    };
    match attribute.name {
        "DelaySeconds" => sqs.delay_s = attribute.number(0..=DELAY_SECONDS_MAX)?,
        "MaximumMessageSize" => {
            sqs.bytes_max = Some(attribute.number(MESSAGE_BYTES_MIN..=MESSAGE_BYTES_MAX)?)
        }
        "MessageRetentionPeriod" => {
            let seconds = attribute.number(RETENTION_SECONDS_MIN..=RETENTION_SECONDS_MAX)?;
            policy.retention = Some(Seconds(seconds));
        }
        "ReceiveMessageWaitTimeSeconds" => sqs.wait_s = attribute.number(0..=WAIT_SECONDS_MAX)?,
        "VisibilityTimeout" => {
            let seconds = attribute.number(0..=VISIBILITY_SECONDS_MAX)?;
            (policy.processing_timeout, sqs.zero_visibility) =
                (Seconds(seconds.max(1)), seconds == 0);
        }
        "RedrivePolicy" => redrive::set_policy(&cx.endpoint, &mut draft.settings, attribute.value)?,
        "RedriveAllowPolicy" => redrive::set_allow_policy(&cx.endpoint, draft, attribute.value)?,
        "FifoQueue" if attribute.flag()? == is_fifo => {}
        "FifoQueue" if is_fifo => {
            return Err(
                Kind::InvalidAttributeValue.error("a FIFO queue cannot become a standard queue")
            );
        }
        "FifoQueue" => {
            return Err(
                Kind::InvalidAttributeName.error("a standard queue cannot become a FIFO queue")
            );
        }
        "ContentBasedDeduplication" if is_fifo => sqs.content_dedup = attribute.flag()?,
        "DeduplicationScope" if is_fifo => {
            sqs.dedup_per_group = attribute.is_second_of(DEDUP_SCOPES)?
        }
        "FifoThroughputLimit" if is_fifo => {
            sqs.throughput_per_group = attribute.is_second_of(THROUGHPUT_LIMITS)?
        }
        // Tools send an empty policy even if the user did not set one.
        "Policy" if attribute.value.is_empty() => {}
        "Policy" => {
            return unsupported(
                "Trellis has no IAM policies; each access key has its own permissions",
            );
        }
        "KmsMasterKeyId" | "SqsManagedSseEnabled" | "KmsDataKeyReusePeriodSeconds" => {
            // Tools send the default values even if the user did not set them, so those are always
            // accepted.
            if !set_encryption(&mut sqs.encryption, attribute)? && !cx.encrypted_volumes {
                return unsupported(
                    "Trellis does not encrypt stored messages; if its volumes are encrypted, the server setting \
                     sqs_encrypted_volumes=true accepts this attribute",
                );
            }
        }
        name => return Err(unknown(name, is_fifo)),
    }
    Ok(())
}

/// Applies an attribute if it concerns encryption. Returns whether its value is the default.
fn set_encryption(encryption: &mut SqsEncryption, attribute: Attribute<'_>) -> Result<bool> {
    Ok(match attribute.name {
        "SqsManagedSseEnabled" => {
            encryption.managed = attribute.flag()?;
            !encryption.managed
        }
        "KmsMasterKeyId" => {
            encryption.kms_key = Some(attribute.value.to_owned()).filter(|key| !key.is_empty());
            encryption.kms_key.is_none()
        }
        "KmsDataKeyReusePeriodSeconds" => {
            let seconds = attribute.number(60..=86_400)?;
            encryption.key_reuse_s =
                Some(seconds).filter(|seconds| *seconds != KEY_REUSE_SECONDS_DEFAULT);
            encryption.key_reuse_s.is_none()
        }
        _ => true,
    })
}

pub(super) fn unknown(name: &str, is_fifo: bool) -> Error {
    let kind = if is_fifo { "FIFO" } else { "standard" };
    Kind::InvalidAttributeName.error(format!(
        "Unknown Attribute {name}: this action does not accept it for a {kind} queue"
    ))
}

#[derive(Clone, Copy)]
pub(super) struct Attribute<'a> {
    pub(super) name: &'a str,
    pub(super) value: &'a str,
}

impl Attribute<'_> {
    fn number(self, allowed: RangeInclusive<u32>) -> Result<u32> {
        let number = self
            .value
            .parse()
            .ok()
            .filter(|number| allowed.contains(number));
        number.ok_or_else(|| self.invalid(&format!("{} to {}", allowed.start(), allowed.end())))
    }

    pub(super) fn flag(self) -> Result<bool> {
        self.is_second_of(["false", "true"])
    }

    fn is_second_of(self, choices: [&str; 2]) -> Result<bool> {
        let position = choices
            .iter()
            .position(|choice| choice.eq_ignore_ascii_case(self.value));
        position
            .map(|position| position == 1)
            .ok_or_else(|| self.invalid(&choices.join(" or ")))
    }

    fn invalid(self, expected: &str) -> Error {
        Kind::InvalidAttributeValue.error(format!(
            "{} is {:?}; expected {expected}",
            self.name, self.value
        ))
    }
}
