//! Records that failed jobs need no more attention.

use trellis_api::{Code, Problem, fields::LeaseId};
use trellis_queue::managed::{
    Disposition, FailureResolution, SettleCommand, SettleOutcome, Settlement,
};
use trellis_types::{JobId, TubeName, limits};

use super::scan::{Conditions, FinishedJob, read_queue_history};
use crate::{local::LocalQueues, messages::leases::settle};

/// Marks each failed job as resolved (retried, dismissed or superseded). Returns the number of jobs
/// that were not already resolved.
pub(super) async fn resolve(
    local: &LocalQueues,
    queue: &TubeName,
    jobs: &[(&FinishedJob, FailureResolution)],
) -> Result<u64, Problem> {
    let items = jobs.iter().map(|(job, resolution)| Settlement {
        job: job.id,
        attempt: job.attempts,
        disposition: Disposition::Resolve(*resolution, job.exit),
        response: None,
    });
    submit_resolutions(local, queue, &items.collect::<Vec<_>>()).await
}

/// Returns the number of resolutions that took effect.
pub(crate) async fn submit_resolutions(
    local: &LocalQueues,
    queue: &TubeName,
    resolutions: &[Settlement],
) -> Result<u64, Problem> {
    let mut resolved = 0;
    for items in resolutions.chunks(limits::MESSAGES_PER_COMMAND_MAX) {
        let command = SettleCommand {
            tube: queue.clone(),
            items: items.to_vec(),
            receipt_handles: false,
        };
        for outcome in local.execute(command).await? {
            if outcome == SettleOutcome::Unknown {
                let detail = "not all jobs were marked as resolved, because the cluster is too slow or its memory is full; the request is safe to repeat";
                return Err(Problem::new(Code::OutcomeUnknown, detail));
            }
            resolved += u64::from(outcome == SettleOutcome::Applied);
        }
    }
    Ok(resolved)
}

/// Resolves the job with this ID, if it is an unresolved failed job.
pub(super) async fn resolve_id(
    local: &LocalQueues,
    queue: &TubeName,
    id: JobId,
    resolution: FailureResolution,
) -> Result<(), Problem> {
    let found = read_queue_history(local, queue, move |history| {
        history.find(id, &Conditions::default())
    });
    if let Some(job) = found.await? {
        resolve(local, queue, &[(&job, resolution)]).await?;
    }
    Ok(())
}

/// Dismisses the failed jobs that have expired from the queue's history, and returns their number.
pub(super) async fn dismiss_expired(
    local: &LocalQueues,
    queue: &TubeName,
    dry_run: bool,
) -> Result<u64, Problem> {
    let (view, _) = local.queue(queue).await?;
    if view.is_none() {
        return Err(Problem::no_queue(queue.as_str()));
    }
    let counters = local.read_local(|replica| replica.machine.failed_job_counters(queue))?;
    let count = counters.undismissed();
    if count == 0 || dry_run {
        return Ok(count);
    }
    let is_applied =
        settle_queue(local, queue, Disposition::DismissExpired(counters.expired)).await?;
    Ok(if is_applied { count } else { 0 })
}

/// Submits a disposition that applies to the queue instead of one job. Returns whether it took
/// effect.
pub(super) async fn settle_queue(
    local: &LocalQueues,
    queue: &TubeName,
    disposition: Disposition,
) -> Result<bool, Problem> {
    let no_lease = LeaseId {
        job: JobId(0),
        attempt: 0,
    };
    let outcomes = settle(local, queue, vec![(no_lease, disposition)]).await?;
    Ok(outcomes == [SettleOutcome::Applied])
}
