//! Counts a queue's unresolved failed jobs by cause.

use trellis_api::{Problem, Request, causes::Causes, routes};

use super::scan::{QueueHistory, read_queue_history};
use crate::{context::Context, messages::causes::CauseCounts};

pub(crate) async fn list(
    cx: &Context<'_>,
    request: Request<routes::ListFailureCauses>,
) -> Result<Causes, Problem> {
    let mut cache = cx.local.scan_cache().lock(&request.path).await;
    let read = move |history: &QueueHistory<'_>| {
        let mut counts = CauseCounts::default();
        let is_complete = history.update_list(&mut cache.failed_jobs)?;
        for job in &cache.failed_jobs.jobs {
            counts.add(job.id, job.error.clone(), job.name.clone(), Some(job.at));
        }
        let has_uncounted = history
            .segments
            .iter()
            .any(|(_, segment)| segment.failed_jobs.is_none());
        Ok(counts.finish(!is_complete || has_uncounted, history.calendar))
    };
    read_queue_history(cx.local, &request.path, read).await
}
