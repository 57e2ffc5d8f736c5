//! The *review*: a background task on the leader that checks each queue's failed jobs. It runs
//! outside the state machine's `apply`, which does not read the job bodies that the checks need.
//!
//! A review marks a failed job as resolved once a later run of that job has finished. It also
//! records which job name, if any, has a high failure rate. A request to retry failed jobs looks
//! for later runs itself. It depends on the review only for the records that history has deleted,
//! so the leader replicates how far it has got (ADR 0040). It is safe for an old and a new leader
//! to review at the same time.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, sleep_until};
use trellis_api::Problem;
use trellis_node::time;
use trellis_queue::managed::{Disposition, ReviewNeed};
use trellis_types::{Timestamp, TubeName};

use super::{
    alarm::failing_name,
    id_cache::IdCache,
    resolve::{resolve, settle_queue},
    scan::{Conditions, Cursor, FinishedJob, QueueHistory, read_queue_history},
    successors::{Finding, Successors},
};
use crate::{
    budget::Permit,
    history::job_index::JobIndex,
    local::{LocalQueues, StateView},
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

/// What the earlier pages of a review have read from history, so that the later ones need not read
/// it again. It lacks the jobs that have finished meanwhile, which the next review finds.
#[derive(Default)]
struct ReviewIndex {
    jobs: JobIndex,
    /// The latest time from which a page has searched. Earlier records may be missing.
    since: Timestamp,
    /// 0 if the review does without an index.
    bytes_max: usize,
    memory: Permit,
}

impl ReviewIndex {
    /// Searches for the successors of one page of `jobs` that have finished since `since`.
    fn search(
        &mut self,
        history: &QueueHistory<'_>,
        jobs: &[FinishedJob],
        since: Timestamp,
        is_last_page: bool,
    ) -> io::Result<Successors> {
        if since < self.since {
            self.jobs = JobIndex::default();
        }
        self.since = since;
        // A new index would be of no use after the last page.
        let bytes_max = if is_last_page { 0 } else { self.bytes_max };
        Successors::search_finished(history, jobs, since, &mut self.jobs, bytes_max)
    }

    /// Reserves the memory of the index. If it is full or the node has no memory to spare, the
    /// review continues without it, because each page would build it again in vain.
    fn within_budget(self, local: &LocalQueues, queue: &TubeName) -> Self {
        drop(self.memory);
        match local.scan_cache().try_reserve(queue, &self.jobs) {
            Some(memory) if !self.jobs.is_full() => Self { memory, ..self },
            _ => Self::default(),
        }
    }
}

/// Reviews the queues that have failed jobs while this node is the leader. It never returns.
pub async fn review_failed_jobs(local: LocalQueues) {
    let mut reviews = BTreeMap::<TubeName, (Review, IdCache)>::new();
    loop {
        sleep_until(time::next_tick(POLL_INTERVAL)).await;
        if !local.node().is_ok_and(|node| node.data_plane().is_leader()) {
            reviews.clear();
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
        let mut was_urgent = false;
        for queue in queues.unwrap_or_default() {
            tokio::task::coop::consume_budget().await;
            let Ok(Some(next)) = local.read_local(|replica| begin_review(replica, &queue)) else {
                continue;
            };
            let (mut last, mut ids) = earlier.remove(&queue).unwrap_or_default();
            let start = Instant::now();
            let need = local
                .read_local(|replica| replica.machine.review_need(&queue, replica.now))
                .unwrap_or(ReviewNeed::None);
            let is_urgent = need == ReviewNeed::Urgent;
            let is_due = need == ReviewNeed::Due || next.state != last.state;
            was_urgent |= is_urgent;
            if is_urgent || (is_due && last.paused_until <= Some(start)) {
                let mut progress = None;
                match review(&local, &queue, &next, &last, need, &mut ids).await {
                    Ok(reviewed) => {
                        last = next;
                        progress = reviewed;
                    }
                    Err(problem) => {
                        tracing::debug!(%queue, "cannot review failed jobs: {}", problem.detail())
                    }
                }
                busy += start.elapsed();
                let pause = start.elapsed().saturating_sub(QUICK_REVIEW) * QUEUE_PAUSE_FACTOR;
                last.paused_until = Some(Instant::now() + pause.min(QUEUE_PAUSE_MAX));
                // This comes last, so that waiting for the commit does not lengthen the pause. If
                // it fails, the review remains due.
                if let Some(progress) = progress {
                    drop(settle_queue(&local, &queue, progress).await);
                }
            }
            reviews.insert(queue, (last, ids));
        }
        if busy > QUICK_REVIEW && !was_urgent {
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

/// Reviews one queue. Returns the progress to replicate, if there is any.
async fn review(
    local: &LocalQueues,
    queue: &TubeName,
    next: &Review,
    last: &Review,
    need: ReviewNeed,
    ids: &mut IdCache,
) -> Result<Option<Disposition>, Problem> {
    let counters = local.read_local(|replica| replica.machine.failed_job_counters(queue))?;
    let progress = if need == ReviewNeed::None {
        resolve_superseded(local, queue, last.began_at, ids).await?;
        None
    } else {
        let unchecked_until =
            resolve_superseded(local, queue, counters.reviewed_until, ids).await?;
        Some(Disposition::Reviewed {
            until: next.began_at,
            unchecked_until,
        })
    };
    update_failing_name(local, queue, &next.state, last).await?;
    Ok(progress)
}

async fn update_failing_name(
    local: &LocalQueues,
    queue: &TubeName,
    state: &QueueState,
    last: &Review,
) -> Result<(), Problem> {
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
        settle_queue(local, queue, Disposition::FailingName(name)).await?;
    }
    Ok(())
}

/// Resolves each failed job whose successor (a copy, or a later job with the same framework ID) has
/// finished at or after `since`.
///
/// Returns a time that follows the failure of every job that could not be checked.
async fn resolve_superseded(
    local: &LocalQueues,
    queue: &TubeName,
    since: Timestamp,
    ids: &mut IdCache,
) -> Result<Timestamp, Problem> {
    let mut cache = std::mem::take(ids);
    let (unaffected, cache) = read_queue_history(local, queue, move |history| {
        Ok((cache.unaffected_segments(history, since)?, cache))
    })
    .await?;
    *ids = cache;
    let mut position: Option<Cursor> = None;
    let mut unchecked_until = Timestamp(0);
    let mut index = ReviewIndex {
        bytes_max: local.scan_cache().index_bytes_max(),
        ..ReviewIndex::default()
    };
    loop {
        let mut skipped = unaffected.clone();
        let read = move |history: &QueueHistory<'_>| {
            // Segments from below feature level 6 have no index of their failed jobs.
            let segments = history.segments.iter();
            skipped.extend(segments.filter(|(_, segment)| segment.failed_jobs.is_none()));
            let start = position.unwrap_or_else(|| history.start(&Conditions::default()));
            let (jobs, next) = history.page_without(&skipped, &Conditions::default(), start)?;
            // A rerun of a job can finish before the original is reported as failed, and therefore
            // before `since`. For new failures, search back to the job's creation.
            let mut search_since = since;
            for job in &jobs {
                if job.created < search_since && is_new_failure(history, job, since)? {
                    search_since = job.created;
                }
            }
            let successors = index.search(history, &jobs, search_since, next.is_none())?;
            Ok((jobs, successors, next, index))
        };
        let (jobs, successors, next, grown) = read_queue_history(local, queue, read).await?;
        index = grown.within_budget(local, queue);
        let mut superseded = Vec::new();
        for job in &jobs {
            let finding = successors.finding(job);
            if let Finding::Resolved(resolution) = finding {
                superseded.push((job, resolution));
            } else if finding != Finding::NoSuccessor && job.framework_id.is_some() {
                unchecked_until = unchecked_until.max(job.at.after_ms(1));
            }
        }
        resolve(local, queue, &superseded).await?;
        position = next;
        if position.is_none() {
            return Ok(unchecked_until);
        }
    }
}

/// Returns whether a review that began at `since` may not have known that `job` has failed.
fn is_new_failure(
    history: &QueueHistory<'_>,
    job: &FinishedJob,
    since: Timestamp,
) -> io::Result<bool> {
    let mut is_new = job.at.after_ms(REPORT_DELAY_MS) >= since;
    let number = job.exit.location.segment;
    let mut segments = history.segments.iter();
    if !is_new
        && segments.any(|(other, segment)| *other == number && segment.has_changed_since(since))
    {
        // The job's newest record in the segment of its exit is the late report, if it has one.
        history.reader.scan_message(number, job.id, &mut |newest| {
            is_new = newest.record.at >= since;
            false
        })?;
    }
    Ok(is_new)
}
