//! The workers of each tube, summed over the nodes of one group (ADR 0041).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use trellis_queue::managed::RunningJob;
use trellis_rpc::pb;
use trellis_types::{Timestamp, TubeName};

/// A worker counts as active for this long after it has asked for a job. Frameworks sleep for a few
/// seconds between two polls.
pub const WORKER_GAP: Duration = Duration::from_secs(10);
/// The number of other tubes that are named for the busy workers of one tube.
const NAMED_MAX: usize = 3;

/// The workers of one queue or plain tube.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TubeWorkers {
    /// The number of workers that wait, poll, work, or are busy with another tube.
    pub count: u64,
    /// Whether one of them has recently asked for a job, and is not busy with another tube.
    pub is_asked: bool,
    /// Some of the other tubes whose jobs occupy them.
    pub busy_with: BTreeSet<TubeName>,
    /// A tube whose backlog occupies workers that may also serve this one. They are not counted.
    pub possibly_busy_with: Option<TubeName>,
    /// Nonzero if this tube's backlog has occupied a worker ever since it connected. The value is
    /// the number of tubes that the worker has reached, plus one if it polls.
    pub first_round_tubes: u64,
    /// The longest wait of a ready job one to three minutes ago in seconds, or 0 if it was short.
    pub earlier_wait_s: u64,
}

impl TubeWorkers {
    /// Keeps the first names in sort order, so that every node names the same tubes.
    pub(crate) fn add_busy_with(&mut self, tube: &TubeName) {
        self.busy_with.insert(tube.clone());
        if self.busy_with.len() > NAMED_MAX {
            self.busy_with.pop_last();
        }
    }

    pub(crate) fn encode(&self, tube: &TubeName) -> pb::TubeCensus {
        pb::TubeCensus {
            tube: tube.to_string(),
            connections: self.count,
            is_asked: self.is_asked,
            busy_with: self.busy_with.iter().map(ToString::to_string).collect(),
            first_round_tubes: self.first_round_tubes,
        }
    }
}

/// The jobs that the workers of one queue or plain tube hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunningJobs {
    /// When the oldest delivery began, if that is known for any.
    pub oldest: Option<Timestamp>,
    /// The number of deliveries that have no timeout.
    pub without_timeout: u64,
    /// The number of jobs without a connected worker.
    pub orphaned: u64,
    /// When the last of those returns.
    pub orphaned_until: Timestamp,
}

impl RunningJobs {
    fn add(&mut self, job: &RunningJob<'_>) {
        if job.since != Timestamp(0) {
            self.oldest = Some(self.oldest.map_or(job.since, |since| since.min(job.since)));
        }
        self.without_timeout += u64::from(!job.has_timeout);
        if let Some(until) = job.orphaned_until {
            self.orphaned += 1;
            self.orphaned_until = self.orphaned_until.max(until);
        }
    }
}

/// The workers of a group. The default is an incomplete census that has found none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkerCensus {
    /// The tubes of which anything is known.
    pub tubes: BTreeMap<TubeName, TubeWorkers>,
    /// The tubes that have reserved jobs.
    pub running: BTreeMap<TubeName, RunningJobs>,
    /// Whether every member has reported all of its workers.
    pub is_complete: bool,
    /// The highest nonzero [`TubeWorkers::first_round_tubes`], and its tube.
    pub first_round: Option<(u64, TubeName)>,
}

impl WorkerCensus {
    pub(crate) fn add_running(&mut self, job: &RunningJob<'_>) {
        self.running.entry(job.queue.clone()).or_default().add(job);
    }

    /// Adds one node's beanstalkd workers and samples.
    pub(crate) fn add(&mut self, part: &pb::WorkerCensus) {
        let parse = |name: &String| TubeName::parse(name.as_bytes()).ok();
        self.is_complete &= !part.is_truncated;
        for found in &part.tubes {
            let Some(tube) = parse(&found.tube) else {
                continue;
            };
            if found.first_round_tubes > 0 {
                let first_round = Some((found.first_round_tubes, tube.clone()));
                self.first_round = self.first_round.take().max(first_round);
            }
            let workers = self.tubes.entry(tube).or_default();
            workers.count = workers.count.saturating_add(found.connections);
            workers.is_asked |= found.is_asked;
            workers.first_round_tubes = workers.first_round_tubes.max(found.first_round_tubes);
            for other in found.busy_with.iter().filter_map(parse) {
                workers.add_busy_with(&other);
            }
        }
        for (name, wait_s) in &part.earlier_waits {
            if let Some(tube) = parse(name) {
                let workers = self.tubes.entry(tube).or_default();
                workers.earlier_wait_s = workers.earlier_wait_s.max((*wait_s).into());
            }
        }
    }
}
