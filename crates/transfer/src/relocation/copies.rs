//! The backups that hold the jobs of a move, and the settings of its queues.

use std::collections::{BTreeMap, BTreeSet};

use trellis_api::{
    consumer::NewConsumer,
    fields::message_id,
    import::IMPORTED_MESSAGE_BYTES_MAX,
    settings::{ChangedSettings, settings_json},
};
use trellis_cli::{
    exit::{Exit, Failure},
    preflight::parse_change,
};
use trellis_push::Annotations;
use trellis_queue::managed::{Policy, QueueConfig};
use trellis_types::{JobId, TubeName};

use super::{
    failure_report::history_size,
    state::{CopyRecord, Directory},
};
use crate::{
    sink::queues::saved_consumer,
    source::{backup_file, file::FileSource},
};

const CLOCK_DIFFERENCE_MAX_S: u64 = 10;

/// The part of a backup that belongs to the move.
pub(super) struct JobCopy {
    pub(super) queues: BTreeSet<TubeName>,
    pub(super) content: FileSource,
    /// The queue of each unresolved failed job. The jobs themselves stay in the file.
    pub(super) failed_jobs: BTreeMap<JobId, TubeName>,
    /// The bytes of history that each queue's failed jobs take.
    pub(super) history_bytes: BTreeMap<TubeName, u64>,
    /// A failed job whose body history has not kept.
    incomplete_job: Option<JobId>,
}

/// What recreates a queue.
pub(super) struct SavedQueue {
    pub(super) policy: Policy,
    pub(super) settings: ChangedSettings,
    pub(super) consumer: Option<NewConsumer>,
    /// Whether its webhook had been stopped. Setting the webhook again would restart it.
    pub(super) is_stopped: bool,
}

impl SavedQueue {
    fn parse(config: &QueueConfig) -> Result<Self, Failure> {
        let consumer = Annotations::read(&config.annotations).consumer;
        Ok(Self {
            policy: config.policy.clone(),
            settings: parse_change(&settings_json(&config.policy), None)?.settings,
            is_stopped: consumer
                .as_ref()
                .is_some_and(|consumer| consumer.stopped.is_some()),
            consumer: consumer.map(saved_consumer).transpose()?,
        })
    }
}

impl JobCopy {
    /// Reads `file` back from the disk, which verifies every checksum.
    pub(super) fn read(
        directory: &Directory,
        file: &str,
        queues: BTreeSet<TubeName>,
    ) -> Result<Self, Failure> {
        let path = directory.path().join(file);
        let content = backup_file::read_tubes(&path, &queues)?;
        if let Some(damage) = content.damages.first() {
            return Err(Failure::new(Exit::Damaged, damage));
        }
        let mut failed_jobs = BTreeMap::new();
        let mut history_bytes = BTreeMap::<TubeName, u64>::new();
        let mut incomplete_job = None;
        if content.managed.has_failed_jobs() {
            backup_file::read_failed_jobs(&path, |jobs| {
                for job in jobs {
                    let record = &job.exit.record;
                    if let Some(queue) = content.managed.tube_name(job.tube)
                        && queues.contains(queue)
                    {
                        failed_jobs.insert(record.job, queue.clone());
                        *history_bytes.entry(queue.clone()).or_default() += history_size(&job);
                        if !job.has_body() {
                            incomplete_job = Some(record.job);
                        }
                    }
                }
                Ok(())
            })?;
        }
        Ok(Self {
            queues,
            content,
            failed_jobs,
            history_bytes,
            incomplete_job,
        })
    }

    /// Whether all queues were closed and paused, with nothing in flight, when the backup was
    /// taken. Otherwise a job in it may be running.
    pub(super) fn is_at_rest(&self) -> bool {
        let managed = &self.content.managed;
        let is_stopped = |name| {
            let is_closed = managed.queue(name).is_some_and(|queue| queue.policy.closed);
            is_closed && managed.is_paused(name)
        };
        managed.in_flight() == 0 && self.queues.iter().all(is_stopped)
    }

    /// Fails if the node's clock disagrees with these local times. A backup gives the end of a
    /// delay by the node's clock, and the import subtracts the local time from that.
    pub(super) fn check_taken_between(&self, start_ms: u64, end_ms: u64) -> Result<(), Failure> {
        let taken_at_ms = self.content.managed.taken_at_ms();
        let difference_ms = start_ms
            .saturating_sub(taken_at_ms)
            .max(taken_at_ms.saturating_sub(end_ms));
        if difference_ms <= CLOCK_DIFFERENCE_MAX_S * 1_000 {
            return Ok(());
        }
        let reason = format!(
            "the clocks of this machine and of the old shard differ by {} s, which would change the delays of jobs",
            difference_ms / 1_000
        );
        Err(Failure::new(Exit::Failed, reason))
    }

    /// Fails if the new shard could not be given a job or a setting.
    pub(super) fn check_importable(&self) -> Result<(), Failure> {
        let managed = &self.content.managed;
        for job in &self.content.jobs {
            let bytes = managed.stored_bytes(job);
            if bytes > IMPORTED_MESSAGE_BYTES_MAX {
                let reason = format!(
                    "job {} of {} has {bytes} bytes, but only jobs of up to {IMPORTED_MESSAGE_BYTES_MAX} bytes can \
                     move: let a worker finish it, or delete it",
                    job.header.job, job.tube
                );
                return Err(Failure::new(Exit::Failed, reason));
            }
        }
        if let Some(job) = self.incomplete_job {
            return Err(without_body(&self.failed_jobs[&job], &message_id(job)));
        }
        saved_queues([self]).map(drop)
    }

    /// Returns the queue and ID of each job, in an order that every run reproduces.
    pub(super) fn sorted_jobs(&self) -> Vec<(&TubeName, JobId)> {
        let jobs = self.content.jobs.iter();
        let mut jobs: Vec<_> = jobs.map(|job| (&job.tube, job.header.job)).collect();
        jobs.sort_unstable();
        jobs
    }

    pub(super) fn to_record(&self, file: String) -> CopyRecord {
        CopyRecord {
            file,
            queues: self.queues.clone(),
            jobs: self.content.jobs.len() as u64,
        }
    }
}

/// Returns the error for a failed job that the move could not recreate.
pub(super) fn without_body(queue: &TubeName, id: &str) -> Failure {
    let reason = format!(
        "the failed job {id} of {queue} cannot move, because history has not kept its body: retry it with its \
         framework, or dismiss it with `trellis queues dismiss`"
    );
    Failure::new(Exit::Failed, reason)
}

/// Counts the distinct failed jobs that `copies` have of each queue.
pub(super) fn count_failed_jobs<'a>(
    copies: impl IntoIterator<Item = &'a JobCopy>,
) -> BTreeMap<&'a TubeName, u64> {
    let jobs: BTreeMap<_, _> = copies
        .into_iter()
        .flat_map(|copy| &copy.failed_jobs)
        .collect();
    let mut counts = BTreeMap::new();
    for queue in jobs.into_values() {
        *counts.entry(queue).or_default() += 1;
    }
    counts
}

/// Reads and verifies the copies that the state lists.
pub(super) fn load_recorded(directory: &Directory) -> Result<Vec<JobCopy>, Failure> {
    let mut copies = Vec::new();
    for record in &directory.state.copies {
        let copy = JobCopy::read(directory, &record.file, record.queues.clone())?;
        if !copy.is_at_rest() || copy.content.jobs.len() as u64 != record.jobs {
            let reason = format!("{} is not the copy that this move has taken", record.file);
            return Err(Failure::new(Exit::Damaged, reason));
        }
        copies.push(copy);
    }
    Ok(copies)
}

/// Returns each queue as its oldest copy has it. A later copy can have the same name with the
/// defaults of a conversion, if the queue was deleted and the placement then failed.
pub(super) fn saved_queues<'a>(
    copies: impl IntoIterator<Item = &'a JobCopy>,
) -> Result<BTreeMap<TubeName, SavedQueue>, Failure> {
    let mut saved = BTreeMap::new();
    for copy in copies {
        for name in &copy.queues {
            if let Some(config) = copy.content.managed.queue(name)
                && !saved.contains_key(name)
            {
                let queue = SavedQueue::parse(config).map_err(|failure| failure.context(name))?;
                saved.insert(name.clone(), queue);
            }
        }
    }
    Ok(saved)
}
