//! Collects a [`WorkerCensus`] from the members and the replicated state.

use std::{sync::Arc, time::Duration};

use trellis_consensus::time;
use trellis_queue::{Machine, Protocol, WorkerInfo};
use trellis_rpc::pb;
use trellis_types::{JobId, SessionId, TubeName};

use super::DataPlane;
use crate::{
    stats::{census::WorkerCensus, pull_workers::PullWorkers},
    tasks::stats::{SHARE_TIMEOUT, query_members},
};

/// The number of deliveries, and of sessions, per read. It limits how long a read blocks `apply`.
const ENTRIES_PER_READ: usize = 1_000;
const READS_MAX: u64 = 200;
/// A census that has examined more entries than this is reused for [`REUSED_FOR`], so that its cost
/// does not grow with the rate of requests.
const LARGE_CENSUS: u64 = 1_000;
const REUSED_FOR: Duration = Duration::from_secs(2);
/// Shorter waits are not sent, because no status depends on them.
const EARLIER_WAIT_MIN_S: u32 = 30;

impl DataPlane {
    /// Records that an HTTP or SQS worker has pulled from a queue of this group.
    pub fn record_pull(&self, queue: TubeName, worker: Arc<WorkerInfo>) {
        self.0
            .recent_pulls
            .lock()
            .record(queue, worker, time::now());
    }

    /// Counts the workers of this group's tubes on all members. It waits for a member for at most
    /// half a second.
    pub async fn count_workers(&self) -> Arc<WorkerCensus> {
        let Some(running) = self.0.running.get() else {
            return Arc::default();
        };
        let cached = self.0.large_census.lock().clone();
        if let Some((until, census)) = cached
            && time::now() < until
        {
            return census;
        }
        let request = pb::CensusRequest {
            counts_workers: true,
            ..pb::CensusRequest::default()
        };
        let replies = query_members(&self.0, running, &request, SHARE_TIMEOUT).await;
        let mut pull_workers = PullWorkers::default();
        let mut census = WorkerCensus::default();
        let scanned = self.scan_state(&mut census, &mut pull_workers).await;
        census.is_complete = scanned.is_some();
        let mut examined = scanned.unwrap_or(u64::MAX);
        let others = replies.into_iter().map(|reply| reply.ok()?.worker_census);
        for part in others.chain([self.local_census()]) {
            let Some(part) = part else {
                census.is_complete = false;
                continue;
            };
            census.add(&part);
            examined = examined.saturating_add(part.examined);
            for pull in part.pulls {
                pull_workers.add_pull(pull);
            }
        }
        pull_workers.add_to(&mut census, |queue| {
            self.with_machine(|machine| machine.peek_ready(queue).is_some()) == Some(true)
        });
        let census = Arc::new(census);
        let is_large = examined > LARGE_CENSUS;
        *self.0.large_census.lock() =
            is_large.then(|| (time::now() + REUSED_FOR, Arc::clone(&census)));
        census
    }

    /// Returns this node's part of a census, or `None` while its state is not available.
    pub(super) fn local_census(&self) -> Option<pb::WorkerCensus> {
        let now = time::now();
        let mut census =
            self.with_machine(|machine| self.0.sessions.lock().count_workers(machine, now))?;
        self.0.recent_pulls.lock().add_to(&mut census, now);
        let clock = self.cluster_time().unwrap_or_default();
        self.tube_series(|series| {
            for (tube, wait_s) in series.earlier_waits(clock) {
                census.examined += 1;
                if wait_s >= EARLIER_WAIT_MIN_S {
                    census.earlier_waits.insert(tube.to_string(), wait_s);
                }
            }
        });
        Some(census)
    }

    /// Adds the deliveries and blocked pulls in the replicated state. Returns the approximate
    /// number of entries examined, or `None` if some remain.
    async fn scan_state(
        &self,
        census: &mut WorkerCensus,
        workers: &mut PullWorkers,
    ) -> Option<u64> {
        let mut job = Some(JobId(0));
        let mut session = Some(SessionId::default());
        for earlier_reads in 0..READS_MAX {
            self.with_machine(|machine| {
                job = job.and_then(|from| scan_deliveries(machine, from, census, workers));
                session = session.and_then(|from| scan_waits(machine, from, workers));
            })?;
            if job.is_none() && session.is_none() {
                return Some(earlier_reads * ENTRIES_PER_READ as u64);
            }
            tokio::task::yield_now().await;
        }
        None
    }
}

/// Returns the start of the next page.
fn scan_deliveries(
    machine: &Machine,
    from: JobId,
    census: &mut WorkerCensus,
    workers: &mut PullWorkers,
) -> Option<JobId> {
    let mut reserved = machine.reserved_jobs(from);
    for running in reserved.by_ref().take(ENTRIES_PER_READ) {
        census.add_running(&running);
        if let Some(worker) = machine.worker_of(running.job)
            && worker.protocol != Protocol::Beanstalk
        {
            workers.activity(worker, running.queue).holds_message = true;
        }
    }
    reserved.next().map(|running| running.job)
}

/// Returns the start of the next page.
fn scan_waits(machine: &Machine, from: SessionId, workers: &mut PullWorkers) -> Option<SessionId> {
    let mut sessions = machine.sessions_from(from);
    for (_, worker, queues) in sessions.by_ref().take(ENTRIES_PER_READ) {
        if let (Some(worker), [queue]) = (worker, queues)
            && worker.protocol != Protocol::Beanstalk
        {
            workers.activity(worker, queue).waiting += 1;
        }
    }
    sessions.next().map(|(session, ..)| session)
}
