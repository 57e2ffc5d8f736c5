//! The deduplication mode `latest` (ADR 0030).
//!
//! A message is *pending* from its send until its first delivery. A new message with the same
//! deduplication ID replaces the pending message, and inherits its place and its due time. The new
//! message also inherits its age. If the order of a key would make the replacement run late, both
//! messages are kept instead (ADR 0030).

use trellis_types::{JobId, Priority, Timestamp};

use crate::{
    Feature, TubeId,
    machine::{
        Machine,
        state::{PackedState, sizes::attribute_bytes},
    },
    managed::{Chain, DedupMode, DedupRecord, ExitReason, Message},
};

/// A pending message that is about to be replaced.
#[derive(Clone, Copy)]
pub(crate) struct Pending {
    pub(crate) job: JobId,
    pub(super) body_bytes: u32,
    pub(super) attribute_bytes: u64,
    pub(crate) has_same_key: bool,
    /// The order number that the replacement keeps, or `None` if it goes to the back.
    pub(crate) order: Option<u64>,
    /// When the message began to wait for a worker, or `None` if it is not due yet.
    pub(super) ready_since: Option<Timestamp>,
    /// The state passed on to a message that replaces this one: the ID and send time of the
    /// original message, and any older message that the replacement must not overtake.
    pub(crate) chain: Chain,
    /// When the message's delay ends, or the current time if the message is ready.
    pub(crate) due: Timestamp,
}

impl Machine {
    /// Returns the message of `record` if it is pending, so that `message` can replace it.
    pub(super) fn pending(
        &self,
        tube: TubeId,
        record: &DedupRecord,
        message: &Message,
    ) -> Option<Pending> {
        let job = self.jobs.get(record.messages.first()?.job)?;
        let attributes = self.attributes.get(&job.id)?;
        let due = match job.state {
            _ if job.tube != tube || job.reserves > 0 => return None,
            PackedState::Ready(_) => self.meta.now,
            PackedState::Delayed(until) => until,
            PackedState::Reserved | PackedState::Buried(_) => return None,
        };
        let group = (attributes.message_group).and_then(|id| self.message_groups.get(&id));
        let has_same_key = group.map(|group| &group.key) == message.key.as_ref();
        let managed = self.managed(tube)?;
        // Otherwise "update, delete, update" would end with the deletion.
        let would_overtake = |id| {
            self.follows_arrival(id) && managed.arrival_order.has_later((id, job.order, job.id))
        };
        let keeps_place = if has_same_key {
            !attributes.message_group.is_some_and(would_overtake)
        } else {
            let new_group = message
                .key
                .as_ref()
                .and_then(|key| managed.message_group_ids.get(key));
            self.has(Feature::TimelyReplacements) && !new_group.copied().is_some_and(would_overtake)
        };
        let first_sent = match attributes.dedup? {
            (_, DedupMode::Latest) => Timestamp(record.fingerprint),
            _ => job.created,
        };
        let new_chain = Chain {
            // Below feature level 6, a replacement did not record the original message's ID. It did
            // inherit that message's `order`, so use that as an approximation of the ID.
            first: JobId(job.order).min(job.id),
            first_sent,
            follows: None,
        };
        Some(Pending {
            job: job.id,
            body_bytes: job.body_bytes,
            attribute_bytes: attribute_bytes(attributes),
            has_same_key,
            order: keeps_place.then_some(job.order),
            ready_since: job.ready_since().or((due <= self.meta.now).then_some(due)),
            chain: attributes.chain.as_deref().copied().unwrap_or(new_chain),
            due,
        })
    }

    /// Returns the delay of a message that replaces `old`, or `None` if both messages must be kept.
    ///
    /// If `old` is due or `max_wait_ms` is 0, the due time does not change. Otherwise the delay
    /// restarts, up to a bound. For example, with a first send at 0 s and a maximum wait of 60 s, a
    /// replacement sent at 58 s with a delay of 5 s is due at 60 s.
    pub(super) fn replacement_delay_ms(
        &self,
        own_delay_ms: u64,
        max_wait_ms: u64,
        old: Pending,
    ) -> Option<u64> {
        let (now, is_due) = (self.meta.now, old.ready_since.is_some());
        let delay_ms = if is_due || max_wait_ms == 0 {
            old.due.ms_since(now)
        } else {
            let bound = old.due.max(old.chain.first_sent.after_ms(max_wait_ms));
            own_delay_ms.min(bound.ms_since(now))
        };
        // At the back of its key, a message that is due would wait again after every send. One
        // whose delay is cut short would overtake the messages that it has to follow.
        let goes_to_the_back = old.has_same_key && old.order.is_none();
        let may_go_to_the_back = !is_due && delay_ms >= own_delay_ms;
        (!goes_to_the_back || may_go_to_the_back).then_some(delay_ms)
    }

    /// Removes `old` in favor of the message `new`, which must be created with `priority` before
    /// the heads are next refreshed.
    pub(super) fn remove_replaced(
        &mut self,
        tube: TubeId,
        old: Pending,
        new: JobId,
        priority: Priority,
    ) {
        let group = self.message_group_of(old.job);
        self.record_exit(old.job, ExitReason::Replaced(new));
        self.remove_job(old.job);
        // The key that the old message leaves may have a new head.
        self.queues_to_dispatch.insert(tube);
        if !self.has(Feature::KeptTurns) {
            self.pass_turn_to_replacement(tube, group, old, new, priority);
        }
    }
}
