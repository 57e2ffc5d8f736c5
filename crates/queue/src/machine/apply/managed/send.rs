//! Sends, which add messages to a queue, and the admission checks that they share with puts and
//! moves.
//!
//! There are two kinds of deduplication (design 16.5). A request's idempotency key makes a retry of
//! the request return the same IDs. A message's deduplication ID makes the queue ignore later
//! messages with the same ID.

use std::collections::BTreeMap;

use trellis_types::{
    JobId, Seconds, Timestamp, TubeName,
    limits::{self, JOB_MEMORY_BYTES},
};

use super::{counters::metered_operations, memory::MemoryPurpose, timeout::FOLLOWS_QUEUE};
use crate::{
    Feature, JobState, Key, Outcome, TubeId,
    machine::{
        Machine,
        apply::put::NewJob,
        state::{
            SOURCE_BY_NAME,
            sizes::{
                TRAILER_BYTES, attribute_bytes, attributes_weight, message_bytes,
                message_group_bytes, record_weight,
            },
        },
    },
    managed::{
        Arrival, Attributes, DeadLetterInfo, Dedup, DedupItem, DedupMode, DedupRecord,
        ImportedState, ManagedReply, Message, QueueError, QueuePosition, SendCommand, SendOutcome,
    },
};

/// How long a send's idempotency key is remembered.
const SEND_DEDUP_WINDOW_MS: u64 = limits::IDEMPOTENCY_WINDOW_MS;

impl Machine {
    /// Accepts or refuses each message. A retry with the same idempotency key returns the IDs of
    /// the messages that were accepted before, and tries the refused ones again.
    pub(crate) fn send(&mut self, command: &SendCommand, out: &mut Outcome) -> ManagedReply {
        let Some(tube) = self.queue_named(&command.tube) else {
            return ManagedReply::Refused(self.missing_queue_error(&command.tube));
        };
        self.remove_expired_dedup(command.messages.len().saturating_add(1).saturating_mul(2));
        let dedup_key = command
            .idempotency_key
            .map(|request| self.request_dedup_key(tube, request));
        let existing = dedup_key.and_then(|(dedup_key, _)| self.dedup_record(dedup_key));
        if let (Some(existing), Some((_, fingerprint))) = (existing, dedup_key)
            && existing.fingerprint != fingerprint
        {
            return ManagedReply::Refused(QueueError::KeyReused);
        }
        let mut accepted = existing
            .map(|record| record.messages.clone())
            .unwrap_or_default();
        if dedup_key.is_some()
            && existing.is_none()
            && !self.has_memory(1, JOB_MEMORY_BYTES, MemoryPurpose::Growth)
        {
            return ManagedReply::Refused(QueueError::MemoryFull);
        }

        // From feature level 4, if a message of an ordered key is refused, the key's later messages
        // in this request are too. Otherwise they would overtake its retry.
        let keeps_order = self.has(Feature::OrderedRefusals) && self.is_fifo(tube);
        let mut refused_keys = BTreeMap::new();
        let mut outcomes = Vec::with_capacity(command.messages.len());
        for (index, message) in (0_u32..).zip(&command.messages) {
            let earlier = accepted
                .iter()
                .find(|accepted| accepted.index == index)
                .copied();
            let key = message.key.as_ref().filter(|_| keeps_order);
            let outcome = match earlier {
                Some(earlier) if earlier.duplicate => SendOutcome::Duplicate(earlier.job),
                Some(earlier) => SendOutcome::New(earlier.job),
                None => match key.and_then(|key| refused_keys.get(key)) {
                    Some(error) => SendOutcome::Refused(*error),
                    None => self.send_one(tube, message, out),
                },
            };
            if let (Some(key), SendOutcome::Refused(error)) = (key, outcome) {
                refused_keys.insert(key, error);
            }
            if let (None, SendOutcome::New(job) | SendOutcome::Duplicate(job)) = (earlier, outcome)
            {
                accepted.push(DedupItem {
                    index,
                    job,
                    attempt: 0,
                    duplicate: matches!(outcome, SendOutcome::Duplicate(_)),
                });
            }
            outcomes.push(outcome);
        }
        if let Some((dedup_key, fingerprint)) = dedup_key
            && !accepted.is_empty()
        {
            self.insert_dedup(
                dedup_key,
                DedupRecord {
                    fingerprint,
                    expires_at: self.meta.now.after_ms(SEND_DEDUP_WINDOW_MS),
                    messages: accepted,
                    waiter: None,
                },
            );
        }
        ManagedReply::Sent(outcomes)
    }

    /// Returns whether the idempotency key of `send` has a deduplication record that has not
    /// expired.
    pub fn is_repeated_send(&self, command: &SendCommand) -> bool {
        let keyed_request = self.queue_named(&command.tube).zip(command.idempotency_key);
        keyed_request.is_some_and(|(tube, request)| {
            self.dedup_record(self.request_dedup_key(tube, request).0)
                .is_some()
        })
    }

    fn send_one(&mut self, tube: TubeId, message: &Message, out: &mut Outcome) -> SendOutcome {
        let dedup = message
            .dedup
            .map(|dedup| (self.dedup_key(tube, dedup.hash), dedup));
        if let Some((hash, _)) = dedup
            && let Some(first) = self
                .dedup_record(hash)
                .and_then(|record| record.messages.first())
        {
            let first = first.job;
            self.update_totals(tube, |totals| {
                totals.duplicates = totals.duplicates.saturating_add(1);
            });
            return SendOutcome::Duplicate(first);
        }
        let body_bytes = u32::try_from(message.body.len()).unwrap_or(u32::MAX);
        let imported = if self.has(Feature::ImportedState) {
            message.imported.as_deref()
        } else {
            None
        };
        let is_plain =
            message.key.is_none() && message.labels.is_empty() && message.dedup.is_none();
        match self.check_admission(tube, body_bytes) {
            Err(QueueError::OperationsLimit)
                if imported.is_some() && self.has_capacity_for_message(body_bytes) => {}
            // For compatibility with earlier releases, a lack of memory is reported as `StorageLow`
            // only for a message without a key, labels or deduplication ID.
            Err(QueueError::StorageLow) if !is_plain && self.is_memory_full() => {
                return SendOutcome::Refused(QueueError::MemoryFull);
            }
            Err(error) => return SendOutcome::Refused(error),
            Ok(()) => {}
        }
        let trailer_bytes = if self.has(Feature::Sqs) {
            message.trailer_bytes.min(body_bytes)
        } else {
            0
        };
        let attributes = Attributes {
            labels: message.labels.clone(),
            dedup: dedup.map(|(hash, dedup)| (hash, dedup.mode)),
            ..Attributes::default()
        };
        let weight_needed = attributes_weight(&attributes).saturating_add(2);
        let bytes = message_bytes()
            .saturating_add(attribute_bytes(&attributes))
            .saturating_add(message.key.as_deref().map_or(0, message_group_bytes))
            .saturating_add(dedup.map_or(0, |_| JOB_MEMORY_BYTES))
            .saturating_add(if trailer_bytes > 0 { TRAILER_BYTES } else { 0 });
        if (!is_plain || trailer_bytes > 0)
            && !self.has_memory(weight_needed, bytes, MemoryPurpose::Growth)
        {
            return SendOutcome::Refused(QueueError::MemoryFull);
        }

        let id = JobId(self.meta.next_job);
        self.add_trailer(id, trailer_bytes);
        if !is_plain {
            let message_group = message
                .key
                .as_ref()
                .and_then(|key| self.get_or_create_message_group(tube, key));
            self.mark_dirty(Key::Attributes(id));
            let weight = attributes_weight(&attributes);
            self.counts.extra_job_equivalents =
                self.counts.extra_job_equivalents.saturating_add(weight);
            let attributes = Box::new(Attributes {
                message_group,
                ..attributes
            });
            self.account_memory(0, attribute_bytes(&attributes));
            self.attributes.insert(id, attributes);
        }
        if let Some((hash, dedup)) = dedup {
            self.insert_message_dedup(hash, dedup, id);
        }
        let order = self.order_number(tube, message.position);
        let state = if imported.is_some_and(|import| import.buried) {
            JobState::Buried {
                sequence: self.allocate_sequence(),
            }
        } else {
            match message
                .keeps_key_order
                .then(|| self.last_delay_in_message_group(id))
                .flatten()
            {
                // Delay the message even if `until` has passed, because the earlier message's timer
                // may not have fired yet.
                Some(until) => JobState::Delayed {
                    until: until.max(self.meta.now.after_ms(message.delay_ms)),
                },
                None => self.ready_or_delayed(message.delay_ms),
            }
        };
        if let Some(imported) = imported {
            self.import_failures(id, imported, message.delay_ms);
        }
        let own_ttr = if self.has(Feature::MessageTtr) {
            message.ttr
        } else {
            None
        };
        let ttr = if self.has(Feature::CurrentTimeout) {
            own_ttr
                .or(imported.and_then(|import| import.timeout))
                .unwrap_or(FOLLOWS_QUEUE)
        } else {
            self.processing_timeout(tube)
        };
        let delay = Seconds(u32::try_from(message.delay_ms.div_ceil(1_000)).unwrap_or(u32::MAX));
        let new_job = NewJob {
            tube,
            priority: message.priority,
            order,
            state,
            delay,
            ttr,
            reserves: imported.map_or(0, |import| import.attempts),
            body: &message.body,
        };
        self.create_job(new_job, out);
        if imported.is_some() {
            // Undo the metering. The message was metered when it was first sent, and its import
            // must not use up the producers' quota.
            self.update_totals(tube, |totals| {
                totals.operations = totals
                    .operations
                    .saturating_sub(metered_operations(body_bytes))
            });
        }
        SendOutcome::New(id)
    }

    fn import_failures(&mut self, id: JobId, imported: &ImportedState, delay_ms: u64) {
        if imported.failures == 0 && imported.error.is_empty() && imported.dead_letter.is_none() {
            return;
        }
        let (now, sequence) = (self.meta.now, self.allocate_sequence());
        let attributes = self.attributes_mut(id);
        attributes.failures = imported.failures;
        attributes.error.clone_from(&imported.error);
        attributes.arrival = Some(Arrival {
            at: now.after_ms(delay_ms),
            sequence,
        });
        attributes.dead_letter = imported
            .dead_letter
            .as_ref()
            .map(|dead_letter| DeadLetterInfo {
                queue: dead_letter.queue.clone(),
                tube: SOURCE_BY_NAME,
                reason: dead_letter.reason,
                at: now.before_ms(dead_letter.age_ms),
                failures: dead_letter.failures,
                attempt: imported.attempts,
            });
    }

    /// Counts a new job in its queue's totals, and returns its order number.
    ///
    /// That is `order` if given, and normally the job's ID otherwise. From feature level 3, a new
    /// number is allocated if the queue has already allocated numbers up to that ID. Below level 3,
    /// one is allocated for a message without a key in a fair queue.
    pub(crate) fn on_job_inserted(
        &mut self,
        tube: TubeId,
        job: JobId,
        order: Option<u64>,
        body_bytes: u32,
    ) -> u64 {
        let Some(managed) = self.managed(tube) else {
            return order.unwrap_or(job.0);
        };
        let needs_number = if self.has(Feature::ArrivalOrder) {
            managed.counters.last_order >= job.0
        } else {
            managed.config.policy.per_key.fair && self.message_group_of(job).is_none()
        };
        self.update_totals(tube, |totals| {
            totals.sent = totals.sent.saturating_add(1);
            totals.operations = totals
                .operations
                .saturating_add(metered_operations(body_bytes));
        });
        self.schedule_retention_check(tube);
        match order {
            Some(order) => order,
            None if needs_number => self.next_order(tube),
            None => job.0,
        }
    }

    /// Checks whether a queue can accept another message of this size. For a plain tube, it checks
    /// only the default limit on messages.
    pub(crate) fn check_admission(&self, tube: TubeId, body_bytes: u32) -> Result<(), QueueError> {
        self.check_queue_limits(tube, 1, body_bytes.into())?;
        let Some(managed) = self.managed(tube) else {
            return Ok(());
        };
        let policy = &managed.config.policy;
        let exceeds_quota = policy.operations_per_day.is_some_and(|limit| {
            let today = self.operations_today(tube, self.meta.now);
            today.saturating_add(metered_operations(body_bytes)) > limit
        });
        if exceeds_quota {
            Err(QueueError::OperationsLimit)
        } else if !self.has_capacity_for_message(body_bytes) {
            Err(QueueError::StorageLow)
        } else {
            Ok(())
        }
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

    /// Returns the error with which a send of a body of this size would fail now, if any.
    pub fn send_error(&self, name: &TubeName, body_bytes: u32) -> Option<QueueError> {
        match self.queue_named(name) {
            Some(tube) => self.check_admission(tube, body_bytes).err(),
            None => Some(QueueError::NoQueue),
        }
    }

    /// Returns the error with which a queue's policy would refuse a move of this many messages and
    /// bytes now, if any.
    pub fn move_error(&self, name: &TubeName, messages: u64, bytes: u64) -> Option<QueueError> {
        self.check_queue_limits(self.tube_id(name)?, messages, bytes)
            .err()
    }

    /// Allocates an order number for `position`. Returns `None` if the message uses its default
    /// order number.
    pub(super) fn order_number(&mut self, tube: TubeId, position: QueuePosition) -> Option<u64> {
        match position {
            QueuePosition::Default => None,
            QueuePosition::Back => Some(self.next_order(tube)),
            // These numbers decrease from 2^63. Each sorts before the earlier ones, but after all
            // ordinary order numbers.
            QueuePosition::Front => Some((1_u64 << 63).saturating_sub(self.allocate_sequence())),
        }
    }

    fn insert_message_dedup(&mut self, hash: [u64; 2], dedup: Dedup, job: JobId) {
        let expires_at = match dedup.mode {
            DedupMode::Window | DedupMode::FullWindow => self.meta.now.after_ms(dedup.window_ms),
            DedupMode::UntilStarted | DedupMode::UntilDone => Timestamp(u64::MAX),
        };
        let first = DedupItem {
            index: 0,
            job,
            attempt: 0,
            duplicate: false,
        };
        let record = DedupRecord {
            fingerprint: 0,
            expires_at,
            messages: vec![first],
            waiter: None,
        };
        debug_assert!(
            record_weight(&record) == 1,
            "a record of one message has weight 1"
        );
        self.insert_dedup(hash, record);
    }
}
