//! The settings that the CLI adds to those of the user when it creates a queue.

use serde_json::json;
use trellis_api::{
    settings::{ChangedSettings, Exhausted},
    sqs::SqsSettings,
};

/// Returns the settings with which a plain tube becomes a queue, if the user only asks for
/// `changes`. The tube keeps its unlimited retries without a delay, unless `changes` concern
/// retries.
///
/// An idle tube does not exist, so a missing name counts as a tube too. The exception is a missing
/// name without any setting, for which the only possible intent is to create a queue.
pub(crate) fn for_tube(changes: &ChangedSettings, tube_exists: bool) -> ChangedSettings {
    let concerns_retries = changes.max_retries.is_some()
        || changes.retry_delay_s.is_some()
        || changes.retry_delay_max_s.is_some()
        || changes.exhausted.is_some()
        || matches!(changes.dead_letter_queue, Some(Some(_)))
        || changes.sqs.is_some();
    let is_bare_name = !tube_exists && json!(changes) == json!({});
    if concerns_retries || is_bare_name {
        return changes.clone();
    }
    ChangedSettings {
        max_retries: Some(None),
        retry_delay_s: Some(0),
        ..changes.clone()
    }
}

/// Returns the settings of a dead-letter queue that is created because another queue names it. It
/// has no retention, which a queue for SQS clients would otherwise get.
pub(crate) fn for_dead_letter_queue(has_sqs_source: bool, tube_exists: bool) -> ChangedSettings {
    let mut settings = ChangedSettings::default();
    if has_sqs_source {
        settings.sqs = Some(SqsSettings::default());
        settings.retention_s = Some(None);
    }
    ChangedSettings {
        exhausted: Some(Exhausted::Bury),
        ..for_tube(&settings, tube_exists)
    }
}
