//! The first step of a send, which decides what a message becomes and changes nothing.

use trellis_types::JobId;

use super::latest::Pending;
use crate::{
    Feature, TubeId,
    machine::Machine,
    managed::{Attributes, DedupMode, Message},
};

/// The queue ignores a message, because this one has its deduplication ID.
pub(super) struct DuplicateOf(pub(super) JobId);

/// How a message is stored if it is admitted.
pub(super) struct SendPlan {
    /// These lack the message group, which may not exist yet.
    pub(super) attributes: Attributes,
    pub(super) trailer_bytes: u32,
    pub(super) delay_ms: u64,
    pub(super) replaced: Option<Pending>,
}

impl Machine {
    pub(super) fn resolve(&self, tube: TubeId, message: &Message) -> Result<SendPlan, DuplicateOf> {
        let dedup = message
            .dedup
            .map(|dedup| (self.dedup_key(tube, dedup.hash), dedup.mode));
        let record = dedup.and_then(|(hash, _)| self.dedup_record(hash));
        let latest = message
            .dedup
            .filter(|dedup| dedup.mode == DedupMode::Latest);
        if let Some(first) = record.and_then(|record| record.messages.first())
            && latest.is_none()
        {
            return Err(DuplicateOf(first.job));
        }
        let body_bytes = u32::try_from(message.body.len()).unwrap_or(u32::MAX);
        let mut plan = SendPlan {
            attributes: Attributes {
                labels: message.labels.clone(),
                dedup,
                ..Attributes::default()
            },
            trailer_bytes: if self.has(Feature::Sqs) {
                message.trailer_bytes.min(body_bytes)
            } else {
                0
            },
            delay_ms: message.delay_ms,
            replaced: None,
        };
        if let Some(latest) = latest {
            let pending = record.and_then(|record| self.pending(tube, record, message));
            plan.delay_ms = self.debounced_delay_ms(message.delay_ms, latest.window_ms, pending);
            plan.replaced = pending;
        }
        Ok(plan)
    }
}
