//! Decides whether a queue and the cluster have room for a send, a put or a move.

use std::borrow::Cow;

use trellis_types::{
    TubeName,
    limits::{self, JOB_MEMORY_BYTES},
};

use super::{
    counters::metered_operations, latest::Pending, memory::MemoryPurpose, resolve::SendPlan,
};
use crate::{
    Feature, TubeId,
    machine::{
        Machine,
        state::sizes::{
            KEYED_BYTES, TRAILER_BYTES, attribute_bytes, attributes_weight, message_bytes,
            message_group_bytes,
        },
    },
    managed::{Attributes, Message, QueueError},
};

impl Machine {
    /// The second step of a send: checks that storing the message according to `plan` would exceed
    /// no limit.
    pub(super) fn admit(
        &self,
        tube: TubeId,
        message: &Message,
        plan: &SendPlan,
    ) -> Result<(), QueueError> {
        match plan.replaced {
            Some(old) => self.check_replacement(tube, message, &plan.attributes, old),
            None => self.check_message(tube, message, &plan.attributes, plan.trailer_bytes),
        }
    }

    /// Checks all limits for a new message with these attributes and this trailer.
    fn check_message(
        &self,
        tube: TubeId,
        message: &Message,
        attributes: &Attributes,
        trailer_bytes: u32,
    ) -> Result<(), QueueError> {
        let body_bytes = u32::try_from(message.body.len()).unwrap_or(u32::MAX);
        let is_imported = message.imported.is_some() && self.has(Feature::ImportedState);
        match self.check_admission(tube, body_bytes) {
            Err(QueueError::OperationsLimit)
                if is_imported && self.has_capacity_for_message(body_bytes) => {}
            // For compatibility with earlier releases, a lack of memory is reported as `StorageLow`
            // only for a message without a key, labels or deduplication ID.
            Err(QueueError::StorageLow) if !message.is_plain() && self.is_memory_full() => {
                return Err(QueueError::MemoryFull);
            }
            result => result?,
        }
        if !is_imported {
            self.check_key_limit(tube, message)?;
        }
        let weight_needed = attributes_weight(attributes).saturating_add(2);
        let bytes = message_bytes()
            .saturating_add(attribute_bytes(attributes))
            .saturating_add(message.key.as_deref().map_or(0, message_group_bytes))
            .saturating_add(message.dedup.map_or(0, |_| JOB_MEMORY_BYTES))
            .saturating_add(if trailer_bytes > 0 { TRAILER_BYTES } else { 0 });
        if (!message.is_plain() || trailer_bytes > 0)
            && !self.has_memory(weight_needed, bytes, MemoryPurpose::Growth)
        {
            return Err(QueueError::MemoryFull);
        }
        Ok(())
    }

    /// Like [`Self::check_message`], but only for what the message adds to the one it replaces.
    fn check_replacement(
        &self,
        tube: TubeId,
        message: &Message,
        attributes: &Attributes,
        old: Pending,
    ) -> Result<(), QueueError> {
        let body_bytes = u32::try_from(message.body.len()).unwrap_or(u32::MAX);
        let growth = u64::from(body_bytes.saturating_sub(old.body_bytes));
        let (queue, managed) =
            (self.tubes.get(tube).zip(self.managed(tube))).ok_or(QueueError::NoQueue)?;
        let bytes_max = managed.config.policy.bytes_max.unwrap_or(u64::MAX);
        if managed.config.policy.closed {
            return Err(QueueError::Closed);
        } else if growth > bytes_max.saturating_sub(queue.bytes) {
            return Err(QueueError::QueueFull);
        }
        self.check_quota(tube, body_bytes)?;
        let mut memory = attribute_bytes(attributes);
        if let Some(key) = &message.key {
            memory = memory.saturating_add(KEYED_BYTES);
            if !old.has_same_key {
                self.check_key_limit(tube, message)?;
            }
            if !managed.message_group_ids.contains_key(key) {
                memory = memory.saturating_add(message_group_bytes(key));
            }
        }
        let total = self.counts.job_bytes.saturating_add(growth);
        if self.meta.puts_refused
            || self.meta.next_job & limits::JOB_ID_MAX == 0
            || (growth > 0 && total > self.meta.job_bytes_max)
        {
            Err(QueueError::StorageLow)
        } else if self.has_free_bytes(
            memory.saturating_sub(old.attribute_bytes),
            MemoryPurpose::Growth,
        ) {
            Ok(())
        } else {
            Err(QueueError::MemoryFull)
        }
    }

    fn check_key_limit(&self, tube: TubeId, message: &Message) -> Result<(), QueueError> {
        let is_full = || {
            let managed = self.managed(tube)?;
            let limit = managed.config.policy.per_key.messages_max?;
            let id = managed.message_group_ids.get(message.key.as_ref()?)?;
            Some(self.message_groups.get(id)?.messages >= limit)
        };
        match is_full() {
            Some(true) => Err(QueueError::KeyFull),
            _ => Ok(()),
        }
    }

    fn check_quota(&self, tube: TubeId, body_bytes: u32) -> Result<(), QueueError> {
        let quota = self
            .managed(tube)
            .and_then(|queue| queue.config.policy.operations_per_day);
        let used = || {
            let today = self.operations_today(tube, self.meta.now);
            today.saturating_add(metered_operations(body_bytes))
        };
        match quota {
            Some(limit) if used() > limit => Err(QueueError::OperationsLimit),
            _ => Ok(()),
        }
    }

    /// Checks whether a queue can accept another message of this size. For a plain tube, it checks
    /// only the default limit on messages.
    pub(crate) fn check_admission(&self, tube: TubeId, body_bytes: u32) -> Result<(), QueueError> {
        self.check_queue_limits(tube, 1, body_bytes.into())?;
        self.check_quota(tube, body_bytes)?;
        if self.managed(tube).is_some() && !self.has_capacity_for_message(body_bytes) {
            return Err(QueueError::StorageLow);
        }
        Ok(())
    }

    /// Returns whether the cluster has memory and storage for another message of this size.
    fn has_capacity_for_message(&self, body_bytes: u32) -> bool {
        self.can_accept_job(body_bytes)
            && self.has_free_bytes(message_bytes(), MemoryPurpose::Growth)
    }

    /// Checks that a queue is not closed, and that its size limits allow this many more messages
    /// and bytes. A plain tube has only the default limit on messages.
    pub(super) fn check_queue_limits(
        &self,
        tube: TubeId,
        messages: u64,
        bytes: u64,
    ) -> Result<(), QueueError> {
        let Some(tube) = self.tubes.get(tube) else {
            return Ok(());
        };
        let policy = tube.managed.as_ref().map(|managed| &managed.config.policy);
        let default_max = Some(self.meta.default_messages_max).filter(|max| *max > 0);
        let messages_max = policy
            .and_then(|policy| policy.messages_max)
            .or(default_max);
        let exceeds = |limit: Option<u64>, used: u64, added| {
            limit.is_some_and(|limit| used.saturating_add(added) > limit)
        };
        if policy.is_some_and(|policy| policy.closed) {
            Err(QueueError::Closed)
        } else if exceeds(messages_max, tube.job_count(), messages)
            || exceeds(
                policy.and_then(|policy| policy.bytes_max),
                tube.bytes,
                bytes,
            )
        {
            Err(QueueError::QueueFull)
        } else {
            Ok(())
        }
    }

    /// Returns the error with which a send of this message would fail now, if any.
    pub fn send_error(&self, name: &TubeName, message: &Message) -> Option<QueueError> {
        let Some(tube) = self.queue_named(name) else {
            return Some(QueueError::NoQueue);
        };
        let (message, _) = self.apply_body_rule(tube, Cow::Borrowed(message));
        let plan = self.resolve(tube, &message).ok()?;
        self.admit(tube, &message, &plan).err()
    }

    /// Returns whether a move to this tube is refused for messages that have a key.
    pub fn refuses_keys(&self, name: &TubeName) -> bool {
        self.has(Feature::GuardedKeys)
            && self
                .tube_by_name(name)
                .is_some_and(|tube| tube.managed.is_none())
    }

    /// Returns the error with which a queue's policy would refuse a move of this many messages and
    /// bytes now, if any.
    pub fn move_error(&self, name: &TubeName, messages: u64, bytes: u64) -> Option<QueueError> {
        self.check_queue_limits(self.tube_id(name)?, messages, bytes)
            .err()
    }
}
