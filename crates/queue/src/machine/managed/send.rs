//! Taking messages in.

use std::collections::BTreeMap;

use trellis_types::{
    JobId, Seconds, TubeName,
    limits::JOB_MEMORY_BYTES,
    seeded::{Bug, planted},
};

use super::{
    super::{Machine, put::NewJob},
    counters::operations,
    dead_letters::BY_NAME,
    memo::weight_of as weight_of_memo,
    memory::{Purpose, TRAILER_BYTES, attribute_bytes, lane_bytes, message_bytes},
    timeout::FOLLOWS_QUEUE,
};
use crate::{
    JobState, Key, Outcome, TubeId,
    managed::{
        Arrival, Attributes, Death, Dedup, DedupMode, Imported, Memo, Message, Order, Refusal,
        Remembered, Send, Sent, Told,
    },
};

/// How long a send is remembered by its name, in milliseconds.
const REQUEST_MS: u64 = trellis_types::limits::IDEMPOTENCY_WINDOW_MS;

impl Machine {
    /// Takes each message in or refuses it. A repeated request gets the ids that the first one got, and
    /// tries again what was refused.
    pub(in super::super) fn send(&mut self, send: &Send, out: &mut Outcome) -> Told {
        let Some(tube) = self.queue_named(&send.tube) else {
            return Told::Refused(self.without_queue(&send.tube));
        };
        self.forget_ended(send.messages.len().saturating_add(1).saturating_mul(2));
        let name = send.request.map(|request| self.request_name(tube, request));
        let known = name.and_then(|(name, _)| self.memo(name));
        if let (Some(known), Some((_, fingerprint))) = (known, name)
            && known.fingerprint != fingerprint
        {
            return Told::Refused(Refusal::KeyReused);
        }
        let mut taken = known.map(|memo| memo.messages.clone()).unwrap_or_default();
        if name.is_some()
            && known.is_none()
            && !self.has_memory(1, JOB_MEMORY_BYTES, Purpose::Growth)
        {
            return Told::Refused(Refusal::MemoryFull);
        }

        // Accepting a later message of an ordered key would let it overtake the retry of a refused one.
        let keeps_order = self.at_level_4() && self.is_fifo(tube);
        let mut refused_keys = BTreeMap::new();
        let mut sent = Vec::with_capacity(send.messages.len());
        for (place, message) in (0_u32..).zip(&send.messages) {
            let before = taken.iter().find(|taken| taken.place == place).copied();
            let key = message.key.as_ref().filter(|_| keeps_order);
            let outcome = match before {
                Some(before) if before.duplicate => Sent::Duplicate(before.job),
                Some(before) => Sent::New(before.job),
                None => match key.and_then(|key| refused_keys.get(key)) {
                    Some(refusal) => Sent::Refused(*refusal),
                    None => self.send_one(tube, message, out),
                },
            };
            if let (Some(key), Sent::Refused(refusal)) = (key, outcome) {
                refused_keys.insert(key, refusal);
            }
            if let (None, Sent::New(job) | Sent::Duplicate(job)) = (before, outcome) {
                taken.push(Remembered {
                    place,
                    job,
                    attempt: 0,
                    duplicate: matches!(outcome, Sent::Duplicate(_)),
                });
            }
            sent.push(outcome);
        }
        if let Some((name, fingerprint)) = name
            && !taken.is_empty()
            && !planted(Bug::RequestForgotten)
        {
            self.remember(
                name,
                Memo {
                    fingerprint,
                    until: self.meta.now.after_ms(REQUEST_MS),
                    messages: taken,
                    waits: None,
                },
            );
        }
        Told::Sent(sent)
    }

    /// Whether `send` repeats a request whose idempotency key is still remembered.
    pub fn is_repeated_send(&self, send: &Send) -> bool {
        let known = self.queue_named(&send.tube).zip(send.request);
        known.is_some_and(|(tube, request)| self.memo(self.request_name(tube, request).0).is_some())
    }

    pub(super) fn send_one(&mut self, tube: TubeId, message: &Message, out: &mut Outcome) -> Sent {
        let dedup = message
            .dedup
            .map(|dedup| (self.memo_name(tube, dedup.hash), dedup));
        if let Some((name, _)) = dedup
            && !planted(Bug::DuplicateTaken)
            && let Some(first) = self.memo(name).and_then(|memo| memo.messages.first())
        {
            let first = first.job;
            self.count(tube, |totals| {
                totals.duplicates = totals.duplicates.saturating_add(1);
            });
            return Sent::Duplicate(first);
        }
        let body_bytes = u32::try_from(message.body.len()).unwrap_or(u32::MAX);
        let imported = message.imported.as_deref().filter(|_| self.at_level_3());
        let is_plain =
            message.key.is_none() && message.labels.is_empty() && message.dedup.is_none();
        match self.admits(tube, body_bytes) {
            Err(Refusal::OperationsLimit)
                if imported.is_some() && self.has_capacity(body_bytes) => {}
            // As in earlier releases, only a plain message is refused with `StorageLow` for lack of memory.
            Err(Refusal::StorageLow) if !is_plain && self.is_memory_full() => {
                return Sent::Refused(Refusal::MemoryFull);
            }
            Err(refusal) => return Sent::Refused(refusal),
            Ok(()) => {}
        }
        let trailer_bytes = match self.at_level_3() {
            true => message.trailer_bytes.min(body_bytes),
            false => 0,
        };
        let attributes = Attributes {
            labels: message.labels.clone(),
            dedup: dedup.map(|(name, dedup)| (name, dedup.mode)),
            ..Attributes::default()
        };
        let extras = weight_of(&attributes).saturating_add(2);
        let bytes = message_bytes()
            .saturating_add(attribute_bytes(&attributes))
            .saturating_add(message.key.as_deref().map_or(0, lane_bytes))
            .saturating_add(dedup.map_or(0, |_| JOB_MEMORY_BYTES))
            .saturating_add(if trailer_bytes > 0 { TRAILER_BYTES } else { 0 });
        if (!is_plain || trailer_bytes > 0) && !self.has_memory(extras, bytes, Purpose::Growth) {
            return Sent::Refused(Refusal::MemoryFull);
        }

        let id = JobId(self.meta.next_job);
        self.add_trailer(id, trailer_bytes);
        if !is_plain {
            let lane = message
                .key
                .as_ref()
                .and_then(|key| self.open_lane(tube, key));
            self.touch(Key::Attributes(id));
            let weight = weight_of(&attributes);
            self.counts.extras = self.counts.extras.saturating_add(weight);
            let attributes = Box::new(Attributes { lane, ..attributes });
            self.resize(0, attribute_bytes(&attributes));
            self.attributes.insert(id, attributes);
        }
        if let Some((name, dedup)) = dedup {
            self.remember_message(name, dedup, id);
        }
        let order = self.order_number(tube, message.order);
        let in_turn = message.in_turn && !planted(Bug::KeyDelayIgnored);
        let state = match imported.is_some_and(|it| it.buried) {
            true => JobState::Buried {
                sequence: self.take_sequence(),
            },
            false => match in_turn.then(|| self.last_delay_of_key(id)).flatten() {
                // Also if that time has passed: the earlier message may still wait for its timer.
                Some(until) => JobState::Delayed {
                    until: until.max(self.meta.now.after_ms(message.delay_ms)),
                },
                None => self.ready_or_delayed(message.delay_ms),
            },
        };
        if let Some(imported) = imported {
            self.import_failures(id, imported, message.delay_ms);
        }
        let own_ttr = message.ttr.filter(|_| self.at_level_4());
        let ttr = match self.at_level_3() {
            true => own_ttr
                .or(imported.and_then(|it| it.timeout))
                .unwrap_or(FOLLOWS_QUEUE),
            false => self.processing_timeout(tube),
        };
        let delay = Seconds(u32::try_from(message.delay_ms.div_ceil(1_000)).unwrap_or(u32::MAX));
        let new = NewJob {
            tube,
            priority: message.priority,
            order,
            state,
            delay,
            ttr,
            reserves: imported.map_or(0, |it| it.attempts),
            body: &message.body,
        };
        self.take_in(new, out);
        if imported.is_some() {
            // It was metered when it was first sent, and must not use up the producers' quota.
            self.count(tube, |totals| {
                totals.operations = totals.operations.saturating_sub(operations(body_bytes))
            });
        }
        Sent::New(id)
    }

    fn import_failures(&mut self, id: JobId, imported: &Imported, delay_ms: u64) {
        if imported.failures == 0 && imported.error.is_empty() && imported.death.is_none() {
            return;
        }
        let (now, sequence) = (self.meta.now, self.take_sequence());
        let attributes = self.attributes_mut(id);
        attributes.failures = imported.failures;
        attributes.error.clone_from(&imported.error);
        attributes.arrival = Some(Arrival {
            at: now.after_ms(delay_ms),
            sequence,
        });
        attributes.death = imported.death.as_ref().map(|death| Death {
            queue: death.queue.clone(),
            tube: BY_NAME,
            reason: death.reason,
            at: now.before_ms(death.age_ms),
            failures: death.failures,
            attempt: imported.attempts,
        });
    }

    /// Counts a new message of a queue. Its order number: the one that was asked for; else its id, unless
    /// moves or turns have used up the numbers that far.
    pub(in super::super) fn sent(
        &mut self,
        tube: TubeId,
        job: JobId,
        order: Option<u64>,
        body_bytes: u32,
    ) -> u64 {
        let Some(managed) = self.managed(tube) else {
            return order.unwrap_or(job.0);
        };
        let needs_number = match self.at_level_3() {
            true => managed.counters.last_order >= job.0,
            false => managed.queue.policy.per_key.fair && self.lane_of(job).is_none(),
        };
        self.count(tube, |totals| {
            totals.sent = totals.sent.saturating_add(1);
            totals.operations = totals.operations.saturating_add(operations(body_bytes));
        });
        self.look_at_age(tube);
        match order {
            Some(order) => order,
            None if needs_number => self.next_order(tube),
            None => job.0,
        }
    }

    /// Whether a queue takes another message of this length; a plain tube always does.
    pub(in super::super) fn admits(&self, tube: TubeId, body_bytes: u32) -> Result<(), Refusal> {
        let Some(managed) = self.managed(tube) else {
            return Ok(());
        };
        self.fits(tube, 1, body_bytes.into())?;
        let policy = &managed.queue.policy;
        let is_over = policy.operations_per_day.is_some_and(|most| {
            let today = self.operations_today(tube, self.meta.now);
            today.saturating_add(operations(body_bytes)) > most
        });
        if is_over {
            Err(Refusal::OperationsLimit)
        } else if !self.has_capacity(body_bytes) {
            Err(Refusal::StorageLow)
        } else {
            Ok(())
        }
    }

    /// Whether the cluster has memory and storage for another message of this length.
    fn has_capacity(&self, body_bytes: u32) -> bool {
        self.has_room(body_bytes) && self.has_bytes(message_bytes(), Purpose::Growth)
    }

    /// Whether a queue is open and its size limits allow so many more messages and bytes.
    pub(super) fn fits(&self, tube: TubeId, messages: u64, bytes: u64) -> Result<(), Refusal> {
        let Some((tube, managed)) = self.tubes.get(tube).zip(self.managed(tube)) else {
            return Ok(());
        };
        let policy = &managed.queue.policy;
        let exceeds = |most: Option<u64>, used: u64, more| {
            most.is_some_and(|most| used.saturating_add(more) > most)
        };
        if policy.closed {
            Err(Refusal::Closed)
        } else if exceeds(policy.messages_max, tube.jobs(), messages)
            || exceeds(policy.bytes_max, tube.bytes, bytes)
        {
            Err(Refusal::QueueFull)
        } else {
            Ok(())
        }
    }

    /// Why a send of a body of this length would be refused now, if it would.
    pub fn send_refusal(&self, name: &TubeName, body_bytes: u32) -> Option<Refusal> {
        match self.queue_named(name) {
            Some(tube) => self.admits(tube, body_bytes).err(),
            None => Some(Refusal::NoQueue),
        }
    }

    /// Why so many messages and bytes could not be moved into a queue now, if they could not.
    pub fn move_refusal(&self, name: &TubeName, messages: u64, bytes: u64) -> Option<Refusal> {
        self.fits(self.queue_named(name)?, messages, bytes).err()
    }

    /// The order number of a place in a queue; `None` is the one that the message has by itself.
    pub(super) fn order_number(&mut self, tube: TubeId, order: Order) -> Option<u64> {
        match order {
            Order::Own => None,
            Order::Back => Some(self.next_order(tube)),
            // Before all that were given out so, and behind every other.
            Order::Front => Some((1_u64 << 63).saturating_sub(self.take_sequence())),
        }
    }

    fn remember_message(&mut self, name: [u64; 2], dedup: Dedup, job: JobId) {
        let until = match dedup.mode {
            DedupMode::Window | DedupMode::FullWindow => self.meta.now.after_ms(dedup.window_ms),
            DedupMode::UntilStarted | DedupMode::UntilDone => trellis_types::Timestamp(u64::MAX),
        };
        let first = Remembered {
            place: 0,
            job,
            attempt: 0,
            duplicate: false,
        };
        let memo = Memo {
            fingerprint: 0,
            until,
            messages: vec![first],
            waits: None,
        };
        debug_assert!(weight_of_memo(&memo) == 1, "one message weighs one");
        self.remember(name, memo);
    }
}

/// What the attributes of a message weigh, in ready jobs. What changes later plays no part.
pub(super) fn weight_of(attributes: &Attributes) -> u64 {
    let text = attributes
        .labels
        .iter()
        .fold(0_usize, |sum, (name, value)| {
            sum.saturating_add(name.len()).saturating_add(value.len())
        });
    let text = u64::try_from(text).unwrap_or(u64::MAX);
    1_u64.saturating_add(text / 128)
}
