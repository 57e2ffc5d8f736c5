//! Sends the messages of a backup through the HTTP import route.

use std::collections::BTreeSet;

use trellis_api::{attributes::SqsMetadata, import::ImportedMessage};
use trellis_cli::{client::Client, exit::Failure, utc};
use trellis_types::limits::IMPORT_JOBS_IN_FLIGHT_MAX;
use trellis_wire::binlog::{LoggedJob, State};

use crate::{
    copier::Copier,
    delays::Delays,
    job::Job,
    source::{
        bodies::{BodyPosition, BodyReader},
        file::load_job,
        managed::ManagedMetadata,
    },
};

/// Groups the messages by queue, in order of arrival, because the target orders jobs by their new
/// IDs. The sort is stable, so plain tubes keep their order.
pub(crate) fn sort_by_arrival(jobs: &mut [LoggedJob<BodyPosition>], managed: &ManagedMetadata) {
    jobs.sort_by_key(|job| {
        let id = job.header.job;
        managed.queue(&job.tube).map(|queue| {
            // Buried messages keep their order of burial, unless the queue has ordered keys.
            let by_burial = job.header.state == State::Buried && !queue.policy.per_key.ordered;
            (
                job.tube.clone(),
                by_burial,
                (!by_burial).then(|| (managed.position(id), id)),
            )
        })
    });
}

/// Returns how many of the first `messages` fit into a batch of `bytes_max`. That is at least one.
pub(crate) fn batch_length(
    messages: &[LoggedJob<BodyPosition>],
    managed: &ManagedMetadata,
    bytes_max: usize,
) -> usize {
    let mut bytes = 0;
    let batch = messages
        .iter()
        .take(IMPORT_JOBS_IN_FLIGHT_MAX)
        .take_while(|message| {
            bytes += managed.stored_bytes(message);
            bytes <= bytes_max
        });
    batch.count().max(1)
}

/// Messages of one queue that fit into one request.
pub(crate) struct MessageBatch<'a> {
    logged: &'a [LoggedJob<BodyPosition>],
    managed: &'a ManagedMetadata,
    jobs: Vec<Job>,
    messages: Vec<ImportedMessage>,
}

impl<'a> MessageBatch<'a> {
    pub(crate) fn read(
        logged: &'a [LoggedJob<BodyPosition>],
        bodies: &mut BodyReader,
        managed: &'a ManagedMetadata,
    ) -> Result<Self, Failure> {
        let mut jobs = Vec::with_capacity(logged.len());
        let mut messages = Vec::with_capacity(logged.len());
        for logged in logged {
            let job = load_job(bodies, logged)?;
            let mut message = managed.to_imported_message(logged, &job);
            if managed.stored_bytes(logged) > job.body.len() {
                message.sqs = Some(SqsMetadata::from_trailer(&bodies.trailer(logged)?));
            }
            jobs.push(job);
            messages.push(message);
        }
        Ok(Self {
            logged,
            managed,
            jobs,
            messages,
        })
    }

    /// Sends the messages, with the delays that they have left.
    pub(crate) fn import(
        mut self,
        api: &Client,
        copier: &mut Copier,
        delays: &mut Delays,
    ) -> Result<(), Failure> {
        let sent_ms = utc::now_ms();
        let mut keys = BTreeSet::new();
        for (logged, message) in self.logged.iter().zip(&mut self.messages) {
            if logged.header.state == State::Delayed {
                let queue = self.managed.queue(&logged.tube);
                let is_ordered = queue.is_some_and(|candidate| candidate.policy.per_key.ordered);
                let key = message.key.clone().filter(|_| is_ordered);
                let key = key.map(|key| (logged.tube.clone(), key));
                let due_ms = logged.header.deadline_ns / 1_000_000;
                message.delay_ms = Some(delays.delay_ms(key.as_ref(), due_ms, sent_ms));
                keys.extend(key);
            }
        }
        copier.import_messages(api, &self.jobs, self.messages)?;
        delays.record(keys, utc::now_ms().saturating_sub(sent_ms));
        Ok(())
    }
}
