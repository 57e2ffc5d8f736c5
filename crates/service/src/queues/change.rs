//! Computes a queue's new policy and annotations from a change of its settings.

use bytes::Bytes;
use trellis_api::{
    Problem,
    settings::ChangedSettings,
    sqs::{self, SqsSettings},
};
use trellis_push::{Annotations, DeliveryKind, SqsAnnotations};
use trellis_queue::managed::{ManagedView, Policy};
use trellis_types::TubeName;

use crate::local::LocalQueues;

/// What happens to the settings that a request omits: `PATCH` keeps them, and `PUT` resets them to
/// their defaults.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Omitted {
    Kept,
    Reset,
}

/// Returns the policy and annotations that result from `changes`. The caller must have caught up
/// with the leader.
pub(super) fn apply(
    local: &LocalQueues,
    name: &TubeName,
    previous: Option<&ManagedView>,
    changes: &ChangedSettings,
    omitted: Omitted,
) -> Result<(Policy, Bytes), Problem> {
    let stored = previous
        .map(|current| current.annotations.clone())
        .unwrap_or_default();
    let mut annotations = Annotations::read(&stored);
    let previous_sqs = previous.filter(|previous| sqs_settings(name, previous).is_some());
    let base = match previous.filter(|_| omitted == Omitted::Kept) {
        Some(previous) if changes.sqs.is_some() && previous_sqs.is_none() => {
            let has_dead_letter_queue = match &changes.dead_letter_queue {
                Some(changed) => changed.is_some(),
                None => previous.policy.dead_letter_queue.is_some(),
            };
            sqs::converted_policy(name, previous.policy.clone(), has_dead_letter_queue)
        }
        Some(previous) => previous.policy.clone(),
        None => {
            // A reset does not remove a webhook, so it also keeps the concurrency limit that
            // protects the receiver.
            let is_webhook = annotations
                .consumer
                .as_ref()
                .is_some_and(|current| current.kind == DeliveryKind::Url);
            let concurrency =
                previous.and_then(|current| current.policy.concurrency.filter(|_| is_webhook));
            let defaults = match changes.sqs {
                Some(_) => sqs::default_policy(
                    name,
                    match previous_sqs {
                        // The default retention depends on whether the queue has messages. Keep the
                        // earlier choice, so that repeating the request gives the same result.
                        Some(previous) => previous.policy.retention.is_none(),
                        None => local.backlog(name) > Some(0),
                    },
                ),
                None => Policy::default(),
            };
            // Only a conversion for SQS clients changes `exhausted` without being asked to.
            let unconverted = if changes.sqs.is_some() {
                previous_sqs
            } else {
                previous
            };
            // Resetting these would delete the failed jobs.
            let current = previous.map_or(&defaults, |queue| &queue.policy);
            Policy {
                history: current.history,
                history_bytes: current.history_bytes,
                failed_history: current.failed_history,
                concurrency,
                exhausted: unconverted.map_or(defaults.exhausted, |queue| queue.policy.exhausted),
                ..defaults
            }
        }
    };
    let policy = changes.apply(&base)?;
    let Some(changed) = changes.sqs else {
        return Ok((policy, stored));
    };
    if let Some(mismatch) = sqs::mismatch(name, &policy) {
        let detail =
            format!("with these settings the queue {mismatch}, which SQS clients do not expect");
        return Err(Problem::contradiction("sqs", &detail));
    }
    let kept = match (omitted, SqsAnnotations::read(&stored)) {
        (Omitted::Kept, stored) => stored,
        (Omitted::Reset, stored) => SqsAnnotations {
            created: stored.created,
            modified: stored.modified,
            dead_letter_arn: stored.dead_letter_arn,
            allow_policy: stored.allow_policy,
            encryption: stored.encryption,
            ..SqsAnnotations::default()
        },
    };
    let mut sqs = merge(kept, changed);
    let has_fifo_settings = sqs.content_dedup || sqs.dedup_per_group || sqs.throughput_per_group;
    if has_fifo_settings && !sqs::has_fifo_name(name) {
        let detail = "deduplication and throughput settings require a name that ends with .fifo";
        return Err(Problem::contradiction("sqs", detail));
    }
    if sqs.throughput_per_group && !sqs.dedup_per_group {
        let detail =
            "FifoThroughputLimit perMessageGroupId requires DeduplicationScope messageGroup";
        return Err(Problem::contradiction("sqs", detail));
    }
    // Update the modification time only if something changed, so that repeating a request does not
    // give the queue a new version.
    if annotations.sqs.is_none()
        || sqs != SqsAnnotations::read(&stored)
        || previous.is_none_or(|current| current.policy != policy)
    {
        sqs.modified = local.node()?.data_plane().wall_ms() / 1_000;
    }
    if previous.is_none() {
        sqs.created = sqs.modified;
    }
    annotations.set_sqs(&sqs);
    Ok((policy, annotations.to_bytes().into()))
}

fn merge(annotations: SqsAnnotations, changed: SqsSettings) -> SqsAnnotations {
    SqsAnnotations {
        delay_s: changed.delay_s.unwrap_or(annotations.delay_s),
        wait_s: changed.wait_s.unwrap_or(annotations.wait_s),
        bytes_max: changed.max_message_bytes.or(annotations.bytes_max),
        zero_visibility: changed
            .zero_visibility
            .unwrap_or(annotations.zero_visibility),
        content_dedup: changed.content_dedup.unwrap_or(annotations.content_dedup),
        dedup_per_group: changed
            .dedup_per_group
            .unwrap_or(annotations.dedup_per_group),
        throughput_per_group: changed
            .throughput_per_group
            .unwrap_or(annotations.throughput_per_group),
        ..annotations
    }
}

/// Returns the queue's SQS settings, or `None` unless it was configured for SQS clients and its
/// policy is one that they expect.
pub(super) fn sqs_settings(name: &TubeName, queue: &ManagedView) -> Option<SqsSettings> {
    let is_configured = Annotations::read(&queue.annotations).sqs.is_some();
    let annotations = SqsAnnotations::read(&queue.annotations);
    (is_configured && sqs::mismatch(name, &queue.policy).is_none()).then(|| SqsSettings {
        delay_s: Some(annotations.delay_s),
        wait_s: Some(annotations.wait_s),
        max_message_bytes: Some(annotations.bytes_max.unwrap_or(sqs::MESSAGE_BYTES_MAX)),
        zero_visibility: Some(annotations.zero_visibility),
        content_dedup: Some(annotations.content_dedup),
        dedup_per_group: Some(annotations.dedup_per_group),
        throughput_per_group: Some(annotations.throughput_per_group),
    })
}
