//! The *review*: a background task on the leader that checks each queue's failed jobs. It runs
//! outside the state machine's `apply`, which does not read the job bodies that the checks need.
//!
//! A review marks a failed job as resolved once a later run of that job has finished. It also
//! records which job name, if any, has a high failure rate. A request to retry failed jobs looks
//! for later runs itself, so it does not depend on the review. It is safe for an old and a new
//! leader to review at the same time.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, sleep_until};
use trellis_api::{Problem, fields::LeaseId};
use trellis_node::time;
use trellis_queue::managed::Disposition;
use trellis_types::{JobId, Timestamp, TubeName};

use super::{
    alarm::failing_name,
    resolve::resolve,
    scan::{Conditions, QueueHistory, read_queue_history},
    successors::{Finding, Successors},
};
use crate::{
    local::{LocalQueues, StateView},
    messages::leases::settle,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// If checking a queue's failed jobs takes longer than [`QUICK_REVIEW`], the next check waits for
/// this many times the excess. For example, a check of 120 ms is followed by a pause of 5 s. This
/// limits a queue's slow checks to about 2% of a core.
const QUEUE_PAUSE_FACTOR: u32 = 50;
const QUEUE_PAUSE_MAX: Duration = Duration::from_secs(120);
const QUICK_REVIEW: Duration = Duration::from_millis(20);
/// After checking the failed jobs of all queues, the leader pauses in proportion to the time spent.
/// This factor is smaller than [`QUEUE_PAUSE_FACTOR`], because the pause delays the detection of
/// failing jobs in every queue.
const ROUND_PAUSE_FACTOR: u32 = 10;
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(30);

/// A worker's failure report is expected within this time of the job's deletion.
const REPORT_DELAY_MS: u64 = 10_000;

/// A snapshot of a queue's counters. While it is unchanged, the leader need not check the queue's
/// failed jobs again.
#[derive(Clone, Default, PartialEq)]
struct QueueState {
    unresolved: u64,
    given_up: u64,
    given_up_last_hour: u64,
    done: u64,
    failing_name: Option<Arc<str>>,
}

/// The leader's last completed background check of a queue's failed jobs.
#[derive(Default)]
struct Review {
    state: QueueState,
    began_at: Timestamp,
    paused_until: Option<Instant>,
}

/// Reviews the queues that have failed jobs while this node is the leader. It never returns.
pub async fn review_failed_jobs(local: LocalQueues) {
    let mut reviews = BTreeMap::<TubeName, Review>::new();
    loop {
        sleep_until(time::next_tick(POLL_INTERVAL)).await;
        if !local.node().is_ok_and(|node| node.data_plane().is_leader()) {
            continue;
        }
        let queues = local.read_local(|replica| {
            replica
                .machine
                .queues_with_failures()
                .cloned()
                .collect::<Vec<_>>()
        });
        let (mut earlier, mut busy) = (std::mem::take(&mut reviews), Duration::ZERO);
        for queue in queues.unwrap_or_default() {
            tokio::task::coop::consume_budget().await;
            let Ok(Some(next)) = local.read_local(|replica| begin_review(replica, &queue)) else {
                continue;
            };
            let mut last = earlier.remove(&queue).unwrap_or_default();
            let start = Instant::now();
            if next.state != last.state && last.paused_until <= Some(start) {
                match review(&local, &queue, &next.state, &last).await {
                    Ok(()) => last = next,
                    Err(problem) => {
                        tracing::debug!(%queue, "cannot review failed jobs: {}", problem.detail())
                    }
                }
                busy += start.elapsed();
                let pause = start.elapsed().saturating_sub(QUICK_REVIEW) * QUEUE_PAUSE_FACTOR;
                last.paused_until = Some(Instant::now() + pause.min(QUEUE_PAUSE_MAX));
            }
            reviews.insert(queue, last);
        }
        if busy > QUICK_REVIEW {
            sleep(ROUND_PAUSE_MAX.min((busy - QUICK_REVIEW) * ROUND_PAUSE_FACTOR)).await;
        }
    }
}

/// Captures the queue's state at the start of a review. Returns `None` if there is nothing to
/// review.
fn begin_review(replica: &StateView<'_>, queue: &TubeName) -> Option<Review> {
    let machine = replica.machine;
    let managed = machine.queue(queue, replica.now)?.managed?;
    let unresolved = machine.failed_jobs(queue, Timestamp(0));
    if unresolved == 0 && managed.failing_name.is_none() {
        return None;
    }
    let state = QueueState {
        unresolved,
        given_up: managed.totals.given_up,
        given_up_last_hour: machine.totals_last_hour(queue, replica.now)?.given_up,
        done: managed.totals.done,
        failing_name: managed.failing_name,
    };
    Some(Review {
        state,
        began_at: machine.now(),
        paused_until: None,
    })
}

async fn review(
    local: &LocalQueues,
    queue: &TubeName,
    state: &QueueState,
    last: &Review,
) -> Result<(), Problem> {
    resolve_superseded(local, queue, last.began_at).await?;
    // Skip the search for a job name with a high failure rate if no name is currently flagged and
    // no job has failed since the last check.
    if state.given_up == last.state.given_up && state.failing_name.is_none() {
        return Ok(());
    }
    let totals =
        local.read_local(|replica| replica.machine.totals_last_hour(queue, replica.now))?;
    let succeeded = totals.unwrap_or_default().succeeded();
    let name = read_queue_history(local, queue, move |history| {
        failing_name(history, succeeded)
    })
    .await?;
    if name.as_deref() != state.failing_name.as_deref() {
        let no_lease = LeaseId {
            job: JobId(0),
            attempt: 0,
        };
        settle(
            local,
            queue,
            vec![(no_lease, Disposition::FailingName(name))],
        )
        .await?;
    }
    Ok(())
}

/// Resolves each failed job whose successor (a copy, or a later job with the same framework ID) has
/// finished at or after `since`.
async fn resolve_superseded(
    local: &LocalQueues,
    queue: &TubeName,
    since: Timestamp,
) -> Result<(), Problem> {
    let mut cursor = None;
    loop {
        let read = move |history: &QueueHistory<'_>| {
            let start = cursor.unwrap_or_else(|| history.start_of_counted());
            let (jobs, next) = history.page(&Conditions::default(), start)?;
            let mut successors = Successors::of(&jobs);
            // A rerun of a job can finish before the original is reported as failed, and therefore
            // before `since`. For recent failures, search back to the job's creation.
            let new_jobs = jobs
                .iter()
                .filter(|job| job.at.after_ms(REPORT_DELAY_MS) >= since);
            successors.add_finished(
                history,
                new_jobs.map(|job| job.created).fold(since, Ord::min),
            )?;
            Ok((jobs, successors, next))
        };
        let (jobs, successors, next) = read_queue_history(local, queue, read).await?;
        let mut superseded = Vec::new();
        for job in &jobs {
            if let Finding::Resolved(resolution) = successors.finding(job) {
                superseded.push((job, resolution));
            }
        }
        resolve(local, queue, &superseded).await?;
        cursor = next;
        if cursor.is_none() {
            return Ok(());
        }
    }
}
