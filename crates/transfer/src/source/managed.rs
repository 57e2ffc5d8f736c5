//! The data in a backup that plain jobs lack: queue settings, and the keys, labels and failure
//! history of messages.
//!
//! The patterns in this file list every kind of row and every field. Adding a row or field is
//! therefore a compile error until the import copies it or explicitly ignores it.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use trellis_api::import::{DeadLetterOrigin, ImportedMessage};
use trellis_cli::{
    output::{failed_job_count, message_count},
    utc,
};
use trellis_push::Schedule;
use trellis_queue::{
    ImportSize, JobRow, JobState, Row, TubeId, TubeRow,
    managed::{
        Attributes, AttributesRow, DeadLetterInfo, DocumentKind, MessageGroupId, MessageGroupRow,
        Policy, QueueConfig, QueueRow,
    },
};
use trellis_types::{JobId, Seconds, Timestamp, TubeName};
use trellis_wire::binlog::LoggedJob;

use super::bodies::BodyPosition;
use crate::{job::Job, rows::ClockPair};

#[derive(Default)]
pub(crate) struct ManagedMetadata {
    clock: ClockPair,
    tubes: BTreeMap<TubeId, SavedTube>,
    queues: BTreeMap<TubeName, (TubeId, QueueConfig)>,
    keys: BTreeMap<MessageGroupId, String>,
    attributes: BTreeMap<JobId, Attributes>,
    /// Each job's sort position among jobs of equal priority. Stored only if it differs from the
    /// job's ID.
    orders: BTreeMap<JobId, u64>,
    /// The messages that have no TTR of their own.
    without_ttr: BTreeSet<JobId>,
    /// The size of the metadata stored after the body, for each message that has such metadata.
    trailer_bytes: BTreeMap<JobId, u32>,
    /// The number of unresolved failed jobs of each selected queue. An import does not keep them.
    failed_jobs: BTreeMap<TubeName, u64>,
    /// The names of the unfinished schedules, by their queue. An import does not keep them.
    schedules: BTreeMap<String, Vec<String>>,
    /// The number of selected jobs that were reserved. An import makes them ready.
    in_flight: u64,
    /// The ID that the cluster would have given to its next job.
    next_job: u64,
}

/// The part of a tube's row that an import copies.
struct SavedTube {
    name: TubeName,
    /// When the tube's pause ends, or `None` if the tube is not paused.
    paused_until: Option<Timestamp>,
}

impl ManagedMetadata {
    pub(crate) fn new(clock: ClockPair) -> Self {
        Self {
            clock,
            ..Self::default()
        }
    }

    /// Returns when the backup was taken, in milliseconds since the Unix epoch.
    pub(crate) fn taken_at_ms(&self) -> u64 {
        self.clock.wall
    }

    /// Returns the highest ID that the cluster may have given to a job, if it has had any.
    pub(crate) fn last_issued_id(&self) -> Option<JobId> {
        (self.next_job > 1).then(|| JobId(self.next_job - 1))
    }

    /// Adds a row other than a job. In a backup, tubes precede the rows that refer to them.
    pub(crate) fn add_row(&mut self, row: Row) {
        match row {
            Row::Tube(TubeRow {
                id,
                name,
                pause,
                pause_until,
                // References track the source cluster's client sessions, so they are not imported.
                references: _,
                // Statistics start again in the target.
                total_jobs: _,
                deletes: _,
                pauses: _,
            }) => {
                let paused_until = (pause.0 > 0).then_some(pause_until);
                self.tubes.insert(id, SavedTube { name, paused_until });
            }
            Row::Queue(row) => {
                let QueueRow { tube, config } = *row;
                if let Some(name) = self.tube_name(tube) {
                    self.queues.insert(name.clone(), (tube, config));
                }
            }
            Row::MessageGroup(row) => {
                let MessageGroupRow {
                    id,
                    key,
                    // The target derives these from the messages that it receives and delivers.
                    tube: _,
                    order: _,
                    limited_until: _,
                } = *row;
                self.keys.insert(id, key);
            }
            Row::Attributes(row) => {
                let AttributesRow { job, attributes } = *row;
                self.attributes.insert(job, attributes);
            }
            // The caller passes these to `add_job`.
            Row::Job(_) => {}
            Row::Meta(meta) => self.next_job = meta.next_job,
            // These describe the source cluster and its clients.
            Row::Routing(_)
            | Row::Incarnation(_)
            | Row::BlockedReserve(_)
            | Row::Worker(_)
            | Row::Resumable(_) => {}
            // Statistics and message history start again in the target.
            Row::Counters(_) | Row::TimeSeries(_) | Row::HistorySegment(_) => {}
            // Deduplication records are not imported, because they refer to message IDs in the
            // source.
            Row::DedupRecord(_) => {}
            Row::Document(row) if row.document.kind == DocumentKind::Schedule => {
                if let Some(schedule) = Schedule::read(&row.document.value)
                    && (schedule.paused || schedule.next.is_some())
                {
                    let names = self.schedules.entry(schedule.queue).or_default();
                    names.push(row.document.name);
                }
            }
            // Other documents, such as tokens, belong to no queue.
            Row::Document(_) => {}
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
        if matches!(job.state, JobState::Reserved { .. }) {
            self.in_flight += 1;
        }
    }

    pub(crate) fn count_failed_job(&mut self, queue: TubeName) {
        *self.failed_jobs.entry(queue).or_default() += 1;
    }

    pub(crate) fn has_failed_jobs(&self) -> bool {
        !self.failed_jobs.is_empty()
    }

    pub(crate) fn in_flight(&self) -> u64 {
        self.in_flight
    }

    /// Replaces the settings against which the messages of a queue are converted.
    pub(crate) fn set_policy(&mut self, name: &TubeName, policy: &Policy) {
        if let Some((_, queue)) = self.queues.get_mut(name) {
            queue.policy = policy.clone();
        }
    }

    /// Whether a queue was paused when the backup was taken.
    pub(crate) fn is_paused(&self, name: &TubeName) -> bool {
        let tube = self.queues.get(name).and_then(|(id, _)| self.tubes.get(id));
        tube.and_then(|tube| tube.paused_until)
            .is_some_and(|until| until > self.clock.cluster)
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
        self.pause_of(self.tubes.get(&self.queues.get(name)?.0)?)
    }

    fn pause_of(&self, tube: &SavedTube) -> Option<u32> {
        let remaining_ms = self
            .clock
            .wall_ms(tube.paused_until?)
            .saturating_sub(utc::now_ms());
        (remaining_ms > 0).then(|| u32::try_from(remaining_ms.div_ceil(1_000)).unwrap_or(u32::MAX))
    }

    /// Names the schedules that send to a queue, if there are any.
    pub(crate) fn describe_schedules(&self, queue: &TubeName) -> Option<String> {
        let names = self.schedules.get(queue.as_str())?;
        Some(format!("its schedules ({})", names.join(", ")))
    }

    /// Returns the key that sorts the messages of a queue by arrival.
    pub(crate) fn position(&self, job: JobId) -> u64 {
        self.orders.get(&job).copied().unwrap_or(job.0)
    }

    /// Returns the size of a message's body plus the metadata that is stored after it.
    pub(crate) fn stored_bytes(&self, job: &LoggedJob<BodyPosition>) -> usize {
        job.header.body_bytes as usize
            + self
                .trailer_bytes
                .get(&job.header.job)
                .map_or(0, |bytes| *bytes as usize)
    }

    /// Returns the accounted memory that each of `queues` takes once it has imported its `jobs`.
    pub(crate) fn imported_memory<'a>(
        &self,
        queues: &'a BTreeSet<TubeName>,
        jobs: &'a [LoggedJob<BodyPosition>],
    ) -> BTreeMap<&'a TubeName, u64> {
        let queue_bytes = |name| self.queue(name).map_or(0, ImportSize::queue_bytes);
        let mut memory: BTreeMap<_, _> = queues
            .iter()
            .map(|name| (name, queue_bytes(name)))
            .collect();
        let mut message_groups = BTreeSet::new();
        for job in jobs {
            let id = job.header.job;
            let size = match self.queue(&job.tube) {
                Some(QueueConfig {
                    policy,
                    annotations,
                    ..
                }) => ImportSize::new(
                    policy.max_retries,
                    policy.retry_delay,
                    !annotations.is_empty(),
                ),
                None => ImportSize::new(None, Seconds(0), false),
            };
            let attributes = self.attributes.get(&id);
            let mut bytes = size.message_bytes(attributes, self.trailer_bytes.contains_key(&id));
            if let Some(message_group) = attributes.and_then(|attributes| attributes.message_group)
                && message_groups.insert(message_group)
                && let Some(key) = self.keys.get(&message_group)
            {
                bytes += ImportSize::key_bytes(key);
            }
            *memory.entry(&job.tube).or_default() += bytes;
        }
        memory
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
        let stored = self.attributes.get(&job.id);
        let Attributes {
            failures,
            error,
            message_group,
            labels,
            dead_letter,
            // Deduplication records are not copied, which `losses` reports.
            dedup: _,
            // These times are not imported, because a message's age restarts from zero in the
            // target.
            arrival: _,
            first_delivered: _,
            // These concern leases and receipt handles, which are valid only in the source.
            reported_attempt: _,
            will_retry: _,
            sqs_redeliveries: _,
            // `chain` holds the ID and send time of a message that this one replaced. Neither
            // applies in the target.
            chain: _,
        } = stored.cloned().unwrap_or_default();
        // A TTR counts as the message's own only if it differs from the queue's timeout. Below
        // feature level 3, every message stored a copy of that timeout.
        let has_own_timeout = self
            .queue(&job.tube)
            .is_some_and(|queue| queue.policy.processing_timeout != job.ttr);
        let key = message_group.and_then(|message_group| self.keys.get(&message_group));
        ImportedMessage {
            body_base64: STANDARD.encode(&job.body),
            priority: Some(job.priority.0),
            key: key.filter(|key| !key.is_empty()).cloned(),
            labels: labels.into_iter().collect(),
            attempt: Some(logged.header.reserves),
            failures: stored.is_some().then_some(failures),
            error,
            buried: job.buried,
            timeout_s: has_own_timeout.then_some(job.ttr.0),
            died: dead_letter.map(|dead_letter| self.to_origin(dead_letter)),
            delay_ms: None,
            sqs: None,
        }
    }

    fn to_origin(&self, dead_letter: DeadLetterInfo) -> DeadLetterOrigin {
        let DeadLetterInfo {
            queue,
            reason,
            at,
            failures,
            // The tube ID is not valid in the target, which identifies the original queue by name.
            tube: _,
            // The attempt number identifies a lease, which is valid only in the source.
            attempt: _,
        } = dead_letter;
        DeadLetterOrigin {
            queue: queue.to_string(),
            reason: reason.into(),
            age_ms: Some(utc::now_ms().saturating_sub(self.clock.wall_ms(at))),
            failures: Some(failures),
        }
    }

    /// Describes, per tube, what the import loses. `queues` are those that become plain tubes, and
    /// `uses_api` selects the jobs that go through the import route.
    pub(crate) fn losses<'a>(
        &'a self,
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
            let Attributes {
                failures,
                error,
                message_group,
                labels,
                dead_letter,
                dedup,
                // Every import loses these, and they are not worth a warning.
                arrival: _,
                first_delivered: _,
                reported_attempt: _,
                will_retry: _,
                sqs_redeliveries: _,
                // `chain` holds the ID and send time of a message that this one replaced. Neither
                // applies in the target, so no warning is needed.
                chain: _,
            } = attributes;
            let plain = !uses_api(job);
            for (feature, is_lost) in [
                ("keys and per-key order", plain && message_group.is_some()),
                ("labels", plain && !labels.is_empty()),
                (
                    "errors and failure counts",
                    plain && (*failures > 0 || !error.is_empty()),
                ),
                ("dead-letter origins", plain && dead_letter.is_some()),
                ("deduplication ids", dedup.is_some()),
            ] {
                if is_lost {
                    *counts.entry((&job.tube, feature)).or_default() += 1;
                }
            }
        }
        let mut losses = BTreeMap::<_, Vec<String>>::new();
        for name in queues {
            let lost = losses.entry(name).or_default();
            lost.push("queue settings".to_owned());
            lost.extend(self.describe_schedules(name));
        }
        // Only a queue that is restored through the API keeps its pause.
        let with_jobs: BTreeSet<_> = jobs.iter().map(|job| &job.tube).collect();
        for tube in self.tubes.values() {
            let name = &tube.name;
            let is_plain = self.queue(name).is_none() && with_jobs.contains(name);
            if (is_plain || losses.contains_key(name)) && self.pause_of(tube).is_some() {
                losses.entry(name).or_default().push("its pause".to_owned());
            }
        }
        for ((tube, feature), count) in counts {
            losses
                .entry(tube)
                .or_default()
                .push(format!("{feature} of {}", message_count(count)));
        }
        for (queue, count) in &self.failed_jobs {
            let jobs = failed_job_count(*count);
            let loss = format!("{jobs} (only `trellis restore` keeps failed jobs)");
            losses.entry(queue).or_default().push(loss);
        }
        losses
            .iter()
            .map(|(tube, feature)| format!("{tube}: lost in the copy: {}", feature.join(", ")))
            .collect()
    }
}
