//! The data in a backup that plain jobs lack: queue settings, and the keys, labels and failure
//! history of messages.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use trellis_api::import::{DeadLetterOrigin, ImportedMessage};
use trellis_cli::{output::message_count, utc};
use trellis_queue::{
    JobRow, Row, TubeId, TubeRow,
    managed::{Attributes, MessageGroupId, Policy, QueueConfig},
};
use trellis_types::{JobId, TubeName};
use trellis_wire::binlog::LoggedJob;

use super::bodies::BodyPosition;
use crate::{job::Job, rows::ClockPair};

#[derive(Default)]
pub(crate) struct ManagedMetadata {
    clock: ClockPair,
    tubes: BTreeMap<TubeId, TubeRow>,
    queues: BTreeMap<TubeName, (TubeId, QueueConfig)>,
    keys: BTreeMap<MessageGroupId, String>,
    attributes: BTreeMap<JobId, Attributes>,
    /// The `JobRow::order` of each job for which it differs from the ID.
    orders: BTreeMap<JobId, u64>,
    /// The messages that have no TTR of their own.
    without_ttr: BTreeSet<JobId>,
    /// The trailer size of each message that has one.
    trailer_bytes: BTreeMap<JobId, u32>,
}

impl ManagedMetadata {
    pub(crate) fn new(clock: ClockPair) -> Self {
        Self {
            clock,
            ..Self::default()
        }
    }

    /// Adds a row other than a job. In a backup, tubes precede the rows that refer to them.
    pub(crate) fn add_row(&mut self, row: Row) {
        match row {
            Row::Tube(row) => {
                self.tubes.insert(row.id, row);
            }
            Row::Queue(row) => {
                if let Some(name) = self.tube_name(row.tube) {
                    self.queues.insert(name.clone(), (row.tube, row.config));
                }
            }
            Row::MessageGroup(row) => {
                self.keys.insert(row.id, row.key);
            }
            Row::Attributes(row) => {
                self.attributes.insert(row.job, row.attributes);
            }
            _ => {}
        }
    }

    pub(crate) fn add_job(&mut self, job: &JobRow) {
        if job.order != job.id.0 {
            self.orders.insert(job.id, job.order);
        }
        if job.trailer_bytes > 0 {
            self.trailer_bytes.insert(job.id, job.trailer_bytes);
        }
        if job.ttr.0 == 0 {
            self.without_ttr.insert(job.id);
        }
    }

    /// Gives a message without a TTR the processing timeout of its queue, because a plain job needs
    /// a TTR.
    pub(crate) fn fill_in_ttr(&self, job: &mut LoggedJob<BodyPosition>) {
        if self.without_ttr.contains(&job.header.job) {
            let timeout = self.queue(&job.tube).map_or_else(
                || Policy::default().processing_timeout,
                |queue| queue.policy.processing_timeout,
            );
            job.header.ttr_ns = timeout.as_ms() * 1_000_000;
        }
    }

    pub(crate) fn tube_name(&self, tube: TubeId) -> Option<&TubeName> {
        self.tubes.get(&tube).map(|tube| &tube.name)
    }

    pub(crate) fn has_tube(&self, name: &TubeName) -> bool {
        self.tubes.values().any(|tube| tube.name == *name)
    }

    pub(crate) fn queue(&self, name: &TubeName) -> Option<&QueueConfig> {
        self.queues.get(name).map(|(_, queue)| queue)
    }

    /// Returns the managed queues that `--tube` selects, which is all of them if `tubes` is empty.
    pub(crate) fn selected<'a>(
        &'a self,
        tubes: &'a [TubeName],
    ) -> impl Iterator<Item = &'a TubeName> {
        self.queues
            .keys()
            .filter(|name| tubes.is_empty() || tubes.contains(name))
    }

    /// Returns the remaining seconds of a queue's pause, if it is paused.
    pub(crate) fn pause_remaining(&self, name: &TubeName) -> Option<u32> {
        let tube = self.tubes.get(&self.queues.get(name)?.0)?;
        let remaining_ms = self
            .clock
            .wall_ms(tube.pause_until)
            .saturating_sub(utc::now_ms());
        (tube.pause.0 > 0 && remaining_ms > 0)
            .then(|| u32::try_from(remaining_ms.div_ceil(1_000)).unwrap_or(u32::MAX))
    }

    /// Returns the key that sorts the messages of a queue by arrival.
    pub(crate) fn position(&self, job: JobId) -> u64 {
        self.orders.get(&job).copied().unwrap_or(job.0)
    }

    /// Returns the size of a message including its trailer.
    pub(crate) fn stored_bytes(&self, job: &LoggedJob<BodyPosition>) -> usize {
        job.header.body_bytes as usize
            + self
                .trailer_bytes
                .get(&job.header.job)
                .map_or(0, |bytes| *bytes as usize)
    }

    /// Returns the queue from which a message was dead-lettered.
    pub(crate) fn dead_letter_source(&self, job: JobId) -> Option<&TubeName> {
        Some(&self.attributes.get(&job)?.dead_letter.as_ref()?.queue)
    }

    /// Converts a message for the import route. The caller adds the delay and the SQS attributes.
    pub(crate) fn to_imported_message(
        &self,
        logged: &LoggedJob<BodyPosition>,
        job: &Job,
    ) -> ImportedMessage {
        let now = utc::now_ms();
        let mut message = ImportedMessage {
            body_base64: STANDARD.encode(&job.body),
            priority: Some(job.priority.0),
            attempt: Some(logged.header.reserves),
            buried: job.buried,
            ..ImportedMessage::default()
        };
        // The values are compared because, below feature level 3, every message stored a copy of
        // its queue's timeout.
        if self
            .queue(&job.tube)
            .is_some_and(|queue| queue.policy.processing_timeout != job.ttr)
        {
            message.timeout_s = Some(job.ttr.0);
        }
        let Some(attributes) = self.attributes.get(&job.id) else {
            return message;
        };
        message.failures = Some(attributes.failures);
        message.error.clone_from(&attributes.error);
        message.labels = attributes.labels.iter().cloned().collect();
        message.key = attributes
            .message_group
            .and_then(|message_group| self.keys.get(&message_group))
            .filter(|key| !key.is_empty())
            .cloned();
        message.died = attributes
            .dead_letter
            .as_ref()
            .map(|dead_letter| DeadLetterOrigin {
                queue: dead_letter.queue.to_string(),
                reason: dead_letter.reason.into(),
                age_ms: Some(now.saturating_sub(self.clock.wall_ms(dead_letter.at))),
                failures: Some(dead_letter.failures),
            });
        message
    }

    /// Describes, per tube, what the import loses. `queues` are those that become plain tubes, and
    /// `uses_api` selects the jobs that go through the import route.
    pub(crate) fn losses<'a>(
        &self,
        queues: impl Iterator<Item = &'a TubeName>,
        jobs: &'a [LoggedJob<BodyPosition>],
        uses_api: impl Fn(&LoggedJob<BodyPosition>) -> bool,
    ) -> Vec<String> {
        let mut counts = BTreeMap::<_, u64>::new();
        for job in jobs {
            if self.trailer_bytes.contains_key(&job.header.job) && !uses_api(job) {
                *counts.entry((&job.tube, "SQS attributes")).or_default() += 1;
            }
            let Some(attributes) = self.attributes.get(&job.header.job) else {
                continue;
            };
            let plain = !uses_api(job);
            for (feature, is_lost) in [
                (
                    "keys and per-key order",
                    plain && attributes.message_group.is_some(),
                ),
                ("labels", plain && !attributes.labels.is_empty()),
                (
                    "errors and failure counts",
                    plain && (attributes.failures > 0 || !attributes.error.is_empty()),
                ),
                (
                    "dead-letter origins",
                    plain && attributes.dead_letter.is_some(),
                ),
                ("deduplication ids", attributes.dedup.is_some()),
            ] {
                if is_lost {
                    *counts.entry((&job.tube, feature)).or_default() += 1;
                }
            }
        }
        let mut losses: BTreeMap<_, _> = queues
            .map(|name| (name, vec!["queue settings".to_owned()]))
            .collect();
        for ((tube, feature), count) in counts {
            losses
                .entry(tube)
                .or_default()
                .push(format!("{feature} of {}", message_count(count)));
        }
        losses
            .iter()
            .map(|(tube, feature)| format!("{tube}: lost in the copy: {}", feature.join(", ")))
            .collect()
    }
}
