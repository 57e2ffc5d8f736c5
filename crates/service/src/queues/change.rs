//! Computes the policy and notes that a change of settings gives a queue.

use bytes::Bytes;
use trellis_api::{
    Problem,
    settings::ChangedSettings,
    sqs::{self, SqsSettings},
};
use trellis_push::{Kind, Notes, SqsNotes};
use trellis_queue::managed::{ManagedView, Policy};
use trellis_types::TubeName;

use crate::local::LocalQueues;

/// What the settings that a change omits become.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Omitted {
    Kept,
    Reset,
}

/// The node must have caught up.
pub(super) fn apply(
    local: &LocalQueues,
    name: &TubeName,
    before: Option<&ManagedView>,
    changes: &ChangedSettings,
    omitted: Omitted,
) -> Result<(Policy, Bytes), Problem> {
    let stored = before.map(|it| it.notes.clone()).unwrap_or_default();
    let mut notes = Notes::read(&stored);
    let sqs_before = before.filter(|before| sqs_settings(name, before).is_some());
    let base = match before.filter(|_| omitted == Omitted::Kept) {
        Some(before) if changes.sqs.is_some() && sqs_before.is_none() => {
            let has_dead_letter_queue = match &changes.dead_letter_queue {
                Some(changed) => changed.is_some(),
                None => before.policy.dead_letter_queue.is_some(),
            };
            sqs::converted_policy(name, before.policy.clone(), has_dead_letter_queue)
        }
        Some(before) => before.policy.clone(),
        None => {
            // The consumer stays, so the limit that protects its receiver stays too.
            let is_webhook = notes
                .consumer
                .as_ref()
                .is_some_and(|it| it.kind == Kind::Url);
            let concurrency = before.and_then(|it| it.policy.concurrency.filter(|_| is_webhook));
            let defaults = match changes.sqs {
                Some(_) => sqs::default_policy(
                    name,
                    match sqs_before {
                        // Repeating the request must not depend on the current backlog.
                        Some(before) => before.policy.retention.is_none(),
                        None => local.backlog(name) > Some(0),
                    },
                ),
                None => Policy::default(),
            };
            Policy {
                concurrency,
                ..defaults
            }
        }
    };
    let policy = changes.apply(&base)?;
    let Some(changed) = changes.sqs else {
        return Ok((policy, stored));
    };
    local.require_applied_level_3("an SQS queue")?;
    if let Some(mismatch) = sqs::mismatch(name, &policy) {
        let detail =
            format!("with these settings the queue {mismatch}, which SQS clients do not expect");
        return Err(Problem::contradiction("sqs", &detail));
    }
    let kept = match (omitted, SqsNotes::read(&stored)) {
        (Omitted::Kept, stored) => stored,
        (Omitted::Reset, stored) => SqsNotes {
            created: stored.created,
            modified: stored.modified,
            dead_letter_arn: stored.dead_letter_arn,
            allow_policy: stored.allow_policy,
            ..SqsNotes::default()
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
    // Repeating a change must not give the queue a new version.
    if notes.sqs.is_none()
        || sqs != SqsNotes::read(&stored)
        || before.is_none_or(|it| it.policy != policy)
    {
        sqs.modified = local.node()?.core().wall_ms() / 1_000;
    }
    if before.is_none() {
        sqs.created = sqs.modified;
    }
    notes.sqs = serde_json::to_value(sqs).ok();
    Ok((policy, notes.to_bytes().into()))
}

fn merge(notes: SqsNotes, changed: SqsSettings) -> SqsNotes {
    SqsNotes {
        delay_s: changed.delay_s.unwrap_or(notes.delay_s),
        wait_s: changed.wait_s.unwrap_or(notes.wait_s),
        bytes_max: changed.max_message_bytes.or(notes.bytes_max),
        zero_visibility: changed.zero_visibility.unwrap_or(notes.zero_visibility),
        content_dedup: changed.content_dedup.unwrap_or(notes.content_dedup),
        dedup_per_group: changed.dedup_per_group.unwrap_or(notes.dedup_per_group),
        throughput_per_group: changed
            .throughput_per_group
            .unwrap_or(notes.throughput_per_group),
        ..notes
    }
}

/// `None` unless the queue was configured for SQS clients and behaves as they expect.
pub(super) fn sqs_settings(name: &TubeName, queue: &ManagedView) -> Option<SqsSettings> {
    let is_configured = Notes::read(&queue.notes).sqs.is_some();
    let notes = SqsNotes::read(&queue.notes);
    (is_configured && sqs::mismatch(name, &queue.policy).is_none()).then(|| SqsSettings {
        delay_s: Some(notes.delay_s),
        wait_s: Some(notes.wait_s),
        max_message_bytes: Some(notes.bytes_max.unwrap_or(sqs::MESSAGE_BYTES_MAX)),
        zero_visibility: Some(notes.zero_visibility),
        content_dedup: Some(notes.content_dedup),
        dedup_per_group: Some(notes.dedup_per_group),
        throughput_per_group: Some(notes.throughput_per_group),
    })
}
