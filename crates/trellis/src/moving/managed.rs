//! What a backup holds beyond plain jobs: queue settings, and the keys, labels and history of messages.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use trellis_api::import::{DeadLetterOrigin, ImportedMessage};
use trellis_cli::output::message_count;
use trellis_queue::{
    JobRow, Row, TubeId, TubeRow,
    managed::{Attributes, LaneId, Policy, Queue},
};
use trellis_types::{JobId, TubeName};
use trellis_wire::binlog::Logged;

use super::{job::Job, rows::Clock, store::Place};
use crate::utc;

#[derive(Default)]
pub(super) struct Managed {
    clock: Clock,
    tubes: BTreeMap<TubeId, TubeRow>,
    queues: BTreeMap<TubeName, (TubeId, Queue)>,
    keys: BTreeMap<LaneId, String>,
    attributes: BTreeMap<JobId, Attributes>,
    /// Only for jobs whose position is not their id.
    orders: BTreeMap<JobId, u64>,
    /// Messages without a time to run of their own.
    without_ttr: BTreeSet<JobId>,
    /// The lengths of trailers.
    trailers: BTreeMap<JobId, u32>,
}

impl Managed {
    pub(super) fn new(clock: Clock) -> Self {
        Self {
            clock,
            ..Self::default()
        }
    }

    /// Adds any row but a job. In a backup, tubes precede the rows that refer to them.
    pub(super) fn add(&mut self, row: Row) {
        match row {
            Row::Tube(row) => {
                self.tubes.insert(row.id, row);
            }
            Row::Queue(row) => {
                if let Some(name) = self.name(row.tube) {
                    self.queues.insert(name.clone(), (row.tube, row.queue));
                }
            }
            Row::Lane(row) => {
                self.keys.insert(row.id, row.key);
            }
            Row::Attributes(row) => {
                self.attributes.insert(row.job, row.attributes);
            }
            _ => {}
        }
    }

    pub(super) fn add_job(&mut self, job: &JobRow) {
        if job.order != job.id.0 {
            self.orders.insert(job.id, job.order);
        }
        if job.trailer_bytes > 0 {
            self.trailers.insert(job.id, job.trailer_bytes);
        }
        if job.ttr.0 == 0 {
            self.without_ttr.insert(job.id);
        }
    }

    /// Gives a message without a time to run that of its queue, because a plain job needs one.
    pub(super) fn fill_in_ttr(&self, job: &mut Logged<Place>) {
        if self.without_ttr.contains(&job.header.job) {
            let timeout = self.queue(&job.tube).map_or_else(
                || Policy::default().processing_timeout,
                |queue| queue.policy.processing_timeout,
            );
            job.header.ttr_ns = timeout.as_ms() * 1_000_000;
        }
    }

    pub(super) fn name(&self, tube: TubeId) -> Option<&TubeName> {
        self.tubes.get(&tube).map(|tube| &tube.name)
    }

    pub(super) fn has_tube(&self, name: &TubeName) -> bool {
        self.tubes.values().any(|tube| tube.name == *name)
    }

    pub(super) fn queue(&self, name: &TubeName) -> Option<&Queue> {
        self.queues.get(name).map(|(_, queue)| queue)
    }

    /// The managed queues that `--tube` selects.
    pub(super) fn selected<'a>(
        &'a self,
        tubes: &'a [TubeName],
    ) -> impl Iterator<Item = &'a TubeName> {
        self.queues
            .keys()
            .filter(|name| tubes.is_empty() || tubes.contains(name))
    }

    /// The remaining seconds of a queue's pause, if it is paused.
    pub(super) fn pause_left(&self, name: &TubeName) -> Option<u32> {
        let tube = self.tubes.get(&self.queues.get(name)?.0)?;
        let left = self
            .clock
            .wall_ms(tube.pause_until)
            .saturating_sub(utc::now_ms());
        (tube.pause.0 > 0 && left > 0)
            .then(|| u32::try_from(left.div_ceil(1_000)).unwrap_or(u32::MAX))
    }

    /// Sorts the messages of a queue by arrival.
    pub(super) fn position(&self, job: JobId) -> u64 {
        self.orders.get(&job).copied().unwrap_or(job.0)
    }

    /// The size of a message with its trailer.
    pub(super) fn stored_bytes(&self, job: &Logged<Place>) -> usize {
        job.header.body_bytes as usize
            + self
                .trailers
                .get(&job.header.job)
                .map_or(0, |bytes| *bytes as usize)
    }

    /// The queue in which a message died.
    pub(super) fn origin(&self, job: JobId) -> Option<&TubeName> {
        Some(&self.attributes.get(&job)?.death.as_ref()?.queue)
    }

    /// A message as the import route accepts it, without its delay.
    pub(super) fn message(&self, logged: &Logged<Place>, job: &Job) -> ImportedMessage {
        let now = utc::now_ms();
        let mut message = ImportedMessage {
            body_base64: STANDARD.encode(&job.body),
            priority: Some(job.priority.0),
            attempt: Some(logged.header.reserves),
            buried: job.buried,
            ..ImportedMessage::default()
        };
        // Compared by value, because below level 3 a send copied the timeout of its queue.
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
            .lane
            .and_then(|lane| self.keys.get(&lane))
            .filter(|key| !key.is_empty())
            .cloned();
        message.died = attributes.death.as_ref().map(|death| DeadLetterOrigin {
            queue: death.queue.to_string(),
            reason: death.reason.into(),
            age_ms: Some(now.saturating_sub(self.clock.wall_ms(death.at))),
            failures: Some(death.failures),
        });
        message
    }

    /// Describes what is lost, per tube, if `queues` become plain tubes and only the jobs that are `kept` go through
    /// the import route.
    pub(super) fn losses<'a>(
        &self,
        queues: impl Iterator<Item = &'a TubeName>,
        jobs: &'a [Logged<Place>],
        kept: impl Fn(&Logged<Place>) -> bool,
    ) -> Vec<String> {
        let mut counts = BTreeMap::<_, u64>::new();
        for job in jobs {
            if self.trailers.contains_key(&job.header.job) && !kept(job) {
                *counts.entry((&job.tube, "SQS attributes")).or_default() += 1;
            }
            let Some(has) = self.attributes.get(&job.header.job) else {
                continue;
            };
            let plain = !kept(job);
            for (what, is_lost) in [
                ("keys and per-key order", plain && has.lane.is_some()),
                ("labels", plain && !has.labels.is_empty()),
                (
                    "errors and failure counts",
                    plain && (has.failures > 0 || !has.error.is_empty()),
                ),
                ("dead-letter origins", plain && has.death.is_some()),
                ("deduplication ids", has.dedup.is_some()),
            ] {
                if is_lost {
                    *counts.entry((&job.tube, what)).or_default() += 1;
                }
            }
        }
        let mut lost: BTreeMap<_, _> = queues
            .map(|name| (name, vec!["queue settings".to_owned()]))
            .collect();
        for ((tube, what), count) in counts {
            lost.entry(tube)
                .or_default()
                .push(format!("{what} of {}", message_count(count)));
        }
        lost.iter()
            .map(|(tube, what)| format!("{tube}: lost in the copy: {}", what.join(", ")))
            .collect()
    }
}
