//! Sends, which add messages to a queue.
//!
//! There are two kinds of deduplication (design 16.5). A request's idempotency key makes a retry of
//! the request return the same IDs. A message's deduplication ID makes the queue ignore later
//! messages with the same ID.

use std::{borrow::Cow, collections::BTreeMap};

use trellis_types::{
    JobId, TubeName,
    limits::{self, JOB_MEMORY_BYTES},
};

use super::{memory::MemoryPurpose, resolve::DuplicateOf};
use crate::{
    Feature, Key, Outcome, TubeId,
    machine::Machine,
    managed::{
        DedupItem, DedupRecord, IdempotencyKey, JsonDialect, ManagedReply, Message, QueueError,
        SendCommand, SendOutcome,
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

        // If a message of an ordered key is refused, the key's later messages in this request are
        // too. Otherwise they would overtake its retry.
        let keeps_order = self.has(Feature::OrderedRefusals) && self.is_fifo(tube);
        let mut refused_keys = BTreeMap::new();
        let mut outcomes = Vec::with_capacity(command.messages.len());
        for (index, message) in (0_u32..).zip(&command.messages) {
            if let Some(earlier) = earlier_outcome(&accepted, index) {
                outcomes.push(earlier);
                continue;
            }
            let (message, is_matched) = self.apply_body_rule(tube, Cow::Borrowed(message));
            let key = message.key.as_ref().filter(|_| keeps_order);
            let mut send = |machine: &mut Self| machine.send_one(tube, &message, is_matched, out);
            let outcome = if let Some(error) = key.and_then(|key| refused_keys.get(key)) {
                SendOutcome::Refused(*error)
            } else if let Some(retried) = &message.resolves
                && self.has(Feature::ResolvingCopies)
            {
                self.send_retry(tube, **retried, send)
            } else {
                send(self)
            };
            let item = |job, duplicate| DedupItem {
                index,
                job,
                attempt: 0,
                duplicate,
            };
            match outcome {
                SendOutcome::New(job) => accepted.push(item(job, false)),
                SendOutcome::Duplicate(job) => accepted.push(item(job, true)),
                SendOutcome::Replaced { job, old } => {
                    accepted.extend([item(job, false), item(old, true)]);
                }
                // Nobody will send this copy again, so it holds up no other.
                SendOutcome::Refused(QueueError::Resolved) => {}
                SendOutcome::Refused(error) => {
                    refused_keys.extend(key.map(|key| (key.clone(), error)))
                }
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

    /// Returns the first message that an earlier attempt of a request has sent to this queue.
    pub fn sent_earlier(&self, name: &TubeName, request: IdempotencyKey) -> Option<JobId> {
        let (key, fingerprint) = self.request_dedup_key(self.queue_named(name)?, request);
        let record = self.dedup_record(key)?;
        let first = record.messages.first()?;
        (record.fingerprint == fingerprint).then_some(first.job)
    }

    /// Adds the attributes that the queue takes from the body. The flag is false if the body lacks
    /// one. An imported message already has those that it got when it first arrived.
    pub(crate) fn apply_body_rule<'a>(
        &self,
        tube: TubeId,
        mut message: Cow<'a, Message>,
    ) -> (Cow<'a, Message>, bool) {
        let rule = self.body_rule(tube).filter(|_| message.imported.is_none());
        let is_matched =
            rule.is_none_or(|rule| message.to_mut().complete(rule, self.json_dialect()));
        (message, is_matched)
    }

    /// Deduplicates one message, checks it against the queue's limits and stores it. If the message
    /// is refused, no state changes.
    pub(crate) fn send_one(
        &mut self,
        tube: TubeId,
        message: &Message,
        is_matched: bool,
        out: &mut Outcome,
    ) -> SendOutcome {
        let plan = match self.resolve(tube, message) {
            Ok(plan) => plan,
            Err(DuplicateOf(first)) => {
                self.update_totals(tube, |totals| {
                    totals.duplicates = totals.duplicates.saturating_add(1);
                });
                return SendOutcome::Duplicate(first);
            }
        };
        if let Err(error) = self.admit(tube, message, &plan) {
            return SendOutcome::Refused(error);
        }
        if !is_matched {
            let is_too_large = message.content().len() > limits::POINTER_SCAN_BYTES_MAX;
            let is_key_unread = is_too_large && message.key.is_none() && self.reads_keys(tube);
            self.count_unmatched(tube, is_key_unread);
        }
        let replaced = plan.replaced.map(|old| old.job);
        let job = self.insert_message(tube, message, plan, out);
        replaced.map_or(SendOutcome::New(job), |old| SendOutcome::Replaced {
            job,
            old,
        })
    }

    /// Returns the JSON dialect in which bodies are read at the cluster's feature level.
    pub fn json_dialect(&self) -> JsonDialect {
        if self.has(Feature::CommonJson) {
            JsonDialect::Common
        } else {
            JsonDialect::Strict
        }
    }

    pub(super) fn reads_keys(&self, tube: TubeId) -> bool {
        self.body_rule(tube)
            .is_some_and(|rule| !rule.key.is_empty())
    }

    /// Counts a message in which the queue's `from_body` rule did not find one of its values.
    /// `is_key_unread` means that the body was not read in full, so it may contain a key after all.
    pub(super) fn count_unmatched(&mut self, tube: TubeId, is_key_unread: bool) {
        let unread_at = (is_key_unread && self.has(Feature::GuardedKeys)).then_some(self.meta.now);
        self.mark_dirty(Key::Counters(tube));
        if let Some(counters) = self.managed_mut(tube).map(|managed| &mut managed.counters) {
            counters.unmatched = counters.unmatched.saturating_add(1);
            counters.key_unread_at = unread_at.unwrap_or(counters.key_unread_at);
        }
    }
}

/// Returns the outcome that the message at `index` had in an earlier attempt of its request.
fn earlier_outcome(accepted: &[DedupItem], index: u32) -> Option<SendOutcome> {
    let mut items = accepted.iter().filter(|item| item.index == index);
    let DedupItem { job, duplicate, .. } = *items.next()?;
    Some(match items.next() {
        Some(old) => SendOutcome::Replaced { job, old: old.job },
        None if duplicate => SendOutcome::Duplicate(job),
        None => SendOutcome::New(job),
    })
}
