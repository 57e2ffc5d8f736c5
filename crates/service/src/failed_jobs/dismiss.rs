//! Dismissing and superseding failed jobs.

use trellis_api::{Problem, Request, failed_jobs::FailedJobProgress, fields::parse_id, routes};
use trellis_queue::managed::FailureResolution;

use super::{
    resolve::{dismiss_expired, resolve, resolve_id},
    scan::Cursor,
    selection::select,
};
use crate::context::Context;

pub(crate) async fn dismiss(
    cx: &Context<'_>,
    request: Request<routes::DismissFailedJobs>,
) -> Result<FailedJobProgress, Problem> {
    let selection = &request.body;
    let has_ids = selection.ids.as_ref().is_some_and(|ids| !ids.is_empty());
    let has_period = selection.since.is_some() || selection.until.is_some();
    let has_condition = has_ids || has_period || !selection.filter.clone().check()?.is_empty();
    if selection.expired && !has_condition {
        if selection.limit.is_some() {
            return Err(Problem::contradiction(
                "limit",
                "expired failed jobs are dismissed all at once, so omit the limit",
            ));
        }
        return Ok(FailedJobProgress {
            done: dismiss_expired(cx.local, &request.path, selection.dry_run).await?,
            start: Cursor::default().format(&[]),
            ..FailedJobProgress::default()
        });
    }
    let (jobs, progress) = select(cx.local, &request.path, selection, None).await?;
    let mut done = if request.body.dry_run {
        jobs.len() as u64
    } else {
        let jobs: Vec<_> = jobs
            .iter()
            .map(|job| (job, FailureResolution::Dismissed))
            .collect();
        resolve(cx.local, &request.path, &jobs).await?
    };
    if selection.all && !has_condition && progress.next.is_none() {
        done += dismiss_expired(cx.local, &request.path, selection.dry_run).await?;
    }
    Ok(FailedJobProgress { done, ..progress })
}

pub(crate) async fn supersede(
    cx: &Context<'_>,
    request: Request<routes::SupersedeFailedJob>,
) -> Result<(), Problem> {
    let (queue, id) = request.path;
    let job = parse_id("id", &id)?;
    resolve_id(cx.local, &queue, job, FailureResolution::Superseded).await
}
