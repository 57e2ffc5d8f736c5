//! The first step of a send: decides whether a message is new, a duplicate or a replacement. This
//! step changes no state.

use trellis_types::{JobId, Timestamp};

use super::latest::Pending;
use crate::{
    Feature, TubeId,
    machine::Machine,
    managed::{Attributes, Chain, DedupMode, Message},
};

/// The ID of an earlier message with the same deduplication ID. The queue ignores the new message.
pub(super) struct DuplicateOf(pub(super) JobId);

/// How a message is stored if it is admitted.
pub(super) struct SendPlan {
    /// The message's attributes. `message_group` is not set, because the group may not exist yet.
    pub(super) attributes: Attributes,
    pub(super) trailer_bytes: u32,
    pub(super) delay_ms: u64,
    pub(super) replaced: Option<Pending>,
    /// The due time of the older message that the new one [must follow](Chain::follows), if the
    /// older message is still delayed.
    pub(super) not_before: Option<Timestamp>,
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
            not_before: None,
        };
        if let Some(latest) = latest {
            let pending = record.and_then(|record| self.pending(tube, record, message));
            if !self.has(Feature::TimelyReplacements) {
                plan.delay_ms =
                    self.debounced_delay_ms(message.delay_ms, latest.window_ms, pending);
                plan.replaced = pending;
            } else if let Some(old) = pending {
                self.plan_successor(&mut plan, old, latest.window_ms);
            }
        }
        Ok(plan)
    }

    /// Updates `plan` so that the new message replaces the pending message `old`. If `old` must be
    /// kept, the new message is planned to run after it.
    fn plan_successor(&self, plan: &mut SendPlan, old: Pending, max_wait_ms: u64) {
        let chain = match self.replacement_delay_ms(plan.delay_ms, max_wait_ms, old) {
            Some(delay_ms) => {
                plan.delay_ms = delay_ms;
                plan.replaced = Some(old);
                old.chain
            }
            None => Chain {
                first: JobId(self.meta.next_job),
                first_sent: self.meta.now,
                follows: Some(old.job),
            },
        };
        // `chain.follows` is an older message that the new one must not overtake. Wait for it only
        // if `old` is still delayed. If a kick has already made `old` ready ahead of that message,
        // the replacement stays ready too.
        if self.first_delay_end(old.job).is_some() {
            plan.not_before = chain.follows.and_then(|job| self.first_delay_end(job));
        }
        // Count the wait for the older message as part of the delay, because the retention period
        // starts after the delay. Otherwise the new message could expire while it waits, and only
        // the older message, with its outdated body, would run.
        if let Some(until) = plan.not_before {
            plan.delay_ms = plan.delay_ms.max(until.ms_since(self.meta.now));
        }
        plan.attributes.chain = Some(Box::new(chain));
    }
}
