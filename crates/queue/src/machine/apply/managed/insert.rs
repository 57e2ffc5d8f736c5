//! The last step of a send, which stores a message that has been admitted.

use trellis_types::{JobId, Seconds, Timestamp};

use super::{
    counters::metered_operations, latest::Pending, resolve::SendPlan, timeout::FOLLOWS_QUEUE,
};
use crate::{
    Feature, JobState, Key, Outcome, TubeId,
    machine::{
        Machine,
        apply::put::NewJob,
        state::{
            SOURCE_BY_NAME,
            sizes::{attribute_bytes, attributes_weight, record_weight},
        },
    },
    managed::{
        Arrival, Attributes, DeadLetterInfo, Dedup, DedupItem, DedupMode, DedupRecord,
        ImportedState, Message, QueuePosition,
    },
};

impl Machine {
    pub(super) fn insert_message(
        &mut self,
        tube: TubeId,
        message: &Message,
        plan: SendPlan,
        out: &mut Outcome,
    ) -> JobId {
        let SendPlan {
            attributes,
            trailer_bytes,
            delay_ms,
            replaced,
            not_before,
        } = plan;
        let id = JobId(self.meta.next_job);
        if let Some(old) = replaced {
            self.remove_replaced(tube, old, id, message.priority);
        }
        self.add_trailer(id, trailer_bytes);
        let dedup = attributes.dedup.zip(message.dedup);
        if !message.is_plain() {
            self.insert_attributes(tube, id, message.key.as_deref(), attributes);
        }
        if let Some(((hash, _), dedup)) = dedup {
            let first_sent = replaced.map_or(self.meta.now, |old| old.chain.first_sent);
            self.insert_message_dedup(hash, dedup, id, first_sent);
        }
        let kept_order = replaced.and_then(|old| old.order);
        let order = kept_order.or_else(|| self.order_number(tube, message.position));

        let imported = message
            .imported
            .as_deref()
            .filter(|_| self.has(Feature::ImportedState));
        let state = if imported.is_some_and(|import| import.buried) {
            JobState::Buried {
                sequence: self.allocate_sequence(),
            }
        } else if let Some(until) = self.key_delay(tube, id, message, replaced).max(not_before) {
            // `until` is the due time of an earlier message that this one must not overtake. Delay
            // this one even if that time has passed, because the earlier message's timer may not
            // have fired yet.
            JobState::Delayed {
                until: until.max(self.meta.now.after_ms(delay_ms)),
            }
        } else {
            self.ready_or_delayed(delay_ms)
        };
        if let Some(imported) = imported {
            self.import_failures(id, imported, message.delay_ms);
        }
        let new_job = NewJob {
            tube,
            priority: message.priority,
            order,
            state,
            delay: Seconds(u32::try_from(delay_ms.div_ceil(1_000)).unwrap_or(u32::MAX)),
            ttr: self.initial_ttr(tube, message, imported),
            reserves: imported.map_or(0, |import| import.attempts),
            body: &message.body,
            ready_since: replaced
                .and_then(|old| old.ready_since)
                .filter(|_| self.has(Feature::TimelyReplacements)),
            is_replacement: replaced.is_some(),
            is_metered: imported.is_none(),
        };
        self.create_job(new_job, out)
    }

    fn insert_attributes(
        &mut self,
        tube: TubeId,
        id: JobId,
        key: Option<&str>,
        mut attributes: Attributes,
    ) {
        attributes.message_group = key.and_then(|key| self.get_or_create_message_group(tube, key));
        self.mark_dirty(Key::Attributes(id));
        let weight = attributes_weight(&attributes);
        self.counts.extra_job_equivalents =
            self.counts.extra_job_equivalents.saturating_add(weight);
        self.account_memory(0, attribute_bytes(&attributes));
        self.attributes.insert(id, Box::new(attributes));
    }

    /// If the new message must not overtake a delayed message with the same key, returns the due
    /// time of that delayed message.
    fn key_delay(
        &self,
        tube: TubeId,
        id: JobId,
        message: &Message,
        replaced: Option<Pending>,
    ) -> Option<Timestamp> {
        let waits_at_the_back = replaced.is_some_and(|old| old.order.is_none())
            && !self.has(Feature::TimelyReplacements)
            && self.is_fifo(tube);
        if message.keeps_key_order || waits_at_the_back {
            self.last_delay_in_message_group(id)
        } else {
            None
        }
    }

    fn initial_ttr(
        &self,
        tube: TubeId,
        message: &Message,
        imported: Option<&ImportedState>,
    ) -> Seconds {
        if !self.has(Feature::CurrentTimeout) {
            return self.processing_timeout(tube);
        }
        message
            .ttr
            .filter(|_| self.has(Feature::MessageTtr))
            .or(imported.and_then(|import| import.timeout))
            .unwrap_or(FOLLOWS_QUEUE)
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

    /// Counts a new job in its queue's totals, and returns its order number, which sorts it among
    /// the jobs of equal priority.
    ///
    /// The number is `new_job.order` if set, and normally the job's ID otherwise. The queue
    /// allocates a higher number if its numbering has already reached that ID, so that the job
    /// sorts last.
    pub(crate) fn on_job_inserted(
        &mut self,
        job: JobId,
        new_job: &NewJob<'_>,
        body_bytes: u32,
    ) -> u64 {
        let NewJob { tube, order, .. } = *new_job;
        let Some(managed) = self.managed(tube) else {
            return order.unwrap_or(job.0);
        };
        let needs_number = if self.has(Feature::ArrivalOrder) {
            managed.counters.last_order >= job.0
        } else {
            managed.config.policy.per_key.fair && self.message_group_of(job).is_none()
        };
        self.update_totals(tube, |totals| {
            let count = if new_job.is_replacement {
                &mut totals.duplicates
            } else {
                &mut totals.sent
            };
            *count = count.saturating_add(1);
            if new_job.is_metered {
                totals.operations = totals
                    .operations
                    .saturating_add(metered_operations(body_bytes));
            }
        });
        let is_keyless = self.has(Feature::BodyRules) && self.message_group_of(job).is_none();
        if let Some(counters) = self.managed_mut(tube).map(|managed| &mut managed.counters) {
            counters.keyless_streak = if is_keyless {
                counters.keyless_streak.saturating_add(1)
            } else {
                0
            };
        }
        self.schedule_sampled_retention(tube);
        match order {
            Some(order) => order,
            None if needs_number => self.next_order(tube),
            None => job.0,
        }
    }

    /// Allocates the number that sorts a message at `position` among the messages of equal
    /// priority. Returns `None` for the default position.
    pub(super) fn order_number(&mut self, tube: TubeId, position: QueuePosition) -> Option<u64> {
        match position {
            QueuePosition::Default => None,
            QueuePosition::Back => Some(self.next_order(tube)),
            // Count down from 2^63, so that the newest `Front` message sorts before the older ones.
            // It still sorts after ordinary messages, so callers give `Front` a separate priority.
            QueuePosition::Front => Some((1_u64 << 63).saturating_sub(self.allocate_sequence())),
        }
    }

    fn insert_message_dedup(
        &mut self,
        hash: [u64; 2],
        dedup: Dedup,
        job: JobId,
        first_sent: Timestamp,
    ) {
        let (expires_at, fingerprint) = match dedup.mode {
            DedupMode::Window | DedupMode::FullWindow => {
                (self.meta.now.after_ms(dedup.window_ms), 0)
            }
            DedupMode::UntilStarted | DedupMode::UntilDone => (Timestamp(u64::MAX), 0),
            DedupMode::Latest => (Timestamp(u64::MAX), first_sent.0),
        };
        let first = DedupItem {
            index: 0,
            job,
            attempt: 0,
            duplicate: false,
        };
        let record = DedupRecord {
            fingerprint,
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
