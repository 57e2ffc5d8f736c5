//! Selects the jobs of a retry, resend or dismissal, one page for each request.

use std::{collections::BTreeSet, io};

use trellis_api::{
    Problem,
    exit::ExitOutcome,
    failed_jobs::{FailedJobProgress, FailedJobSelection, IDS_MAX, PAGE_JOBS_MAX, SelectedJob},
    fields::{check_range, message_id, parse_id},
};
use trellis_types::{JobId, TubeName};

use super::scan::{Conditions, Cursor, FinishedJob, QueueHistory, read_queue_history};
use crate::{
    history::{search::parse_period, sender::KeyHash},
    local::LocalQueues,
};

/// Returns one page of the selected jobs, and a response that has no counts yet. The jobs have
/// finished with `outcome`, or else are unresolved failed jobs.
pub(super) async fn select(
    local: &LocalQueues,
    queue: &TubeName,
    selection: &FailedJobSelection,
    outcome: Option<ExitOutcome>,
) -> Result<(Vec<FinishedJob>, FailedJobProgress), Problem> {
    if selection.expired {
        return Err(Problem::contradiction(
            "expired",
            "only the number of expired failed jobs is kept, so they cannot be retried or filtered",
        ));
    }
    let (since, until) = (selection.since.as_deref(), selection.until.as_deref());
    let check_limit = |limit| check_range("limit", limit, 1..=PAGE_JOBS_MAX);
    let cursor = parse_cursor(selection)?.map(|(position, _)| position);
    let conditions = Conditions {
        outcome,
        filter: selection.filter.clone().check()?,
        period: Some(parse_period(since, until)?),
        limit: selection.limit.map(check_limit).transpose()?,
        // Otherwise a job that was too young for the dry run could be selected afterwards.
        aged_at: cursor.and_then(Cursor::began_at),
    };
    let ids = selection.ids.as_deref().map(parse_ids).transpose()?;
    // If `all` is set, ignore an empty `ids`, because generated API clients send an unset list as
    // an empty one. Without `all`, an empty `ids` selects no jobs: it may be the result of a search
    // that found nothing.
    let ids = ids.filter(|ids| !(ids.is_empty() && selection.all));
    if ids.is_some() && selection.limit.is_some() {
        return Err(Problem::contradiction(
            "limit",
            "specify ids or a limit, but not both",
        ));
    }
    let has_condition = ids.is_some() || !conditions.filter.is_empty() || since.or(until).is_some();
    if !has_condition && !selection.all {
        return Err(Problem::contradiction(
            "all",
            "specify ids, a filter or a period, or select every job with \"all\": true",
        ));
    }
    let read = move |history: &QueueHistory<'_>| {
        let cursor = cursor.unwrap_or_else(|| history.start(&conditions));
        let (jobs, next): (Vec<_>, _) = match ids {
            Some(ids) => {
                let found = ids
                    .into_iter()
                    .filter_map(|id| history.find(id, &conditions).transpose());
                (found.collect::<io::Result<_>>()?, None)
            }
            None => history.page(&conditions, cursor)?,
        };
        let mut progress = FailedJobProgress {
            start: cursor.rewound().format(&[]),
            next: next.map(|next| next.format(&[])),
            ..FailedJobProgress::default()
        };
        if conditions.limit.is_some() {
            progress.jobs = jobs.iter().map(selected_job).collect();
        }
        Ok((jobs, progress))
    };
    read_queue_history(local, queue, read).await
}

fn selected_job(job: &FinishedJob) -> SelectedJob {
    SelectedJob {
        id: message_id(job.id),
        key: job.key.clone(),
        retryable: job.body_bytes.is_some() && !job.is_past_deadline,
    }
}

fn parse_ids(ids: &[String]) -> Result<BTreeSet<JobId>, Problem> {
    check_range("the number of ids", ids.len(), 0..=IDS_MAX)
        .map_err(|problem| problem.with_field("ids"))?;
    ids.iter().map(|id| parse_id("ids", id)).collect()
}

/// Returns the position of the selection's cursor, and the keys that earlier pages found full.
pub(super) fn parse_cursor(
    selection: &FailedJobSelection,
) -> Result<Option<(Cursor, Vec<KeyHash>)>, Problem> {
    selection.cursor.as_deref().map(Cursor::parse).transpose()
}
