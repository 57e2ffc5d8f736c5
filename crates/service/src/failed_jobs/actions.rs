//! Retrying, dismissing and superseding failed jobs.
//!
//! A retry first sends a copy, and then resolves the original. If the node fails in between, the
//! next retry or the leader's background check ([`super::review`]) finds the copy by its label
//! `resent_from`. Concurrent retries of a job share an idempotency key, so they send one copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use futures::future::join_all;
use trellis_api::{
    Code, Problem, Request,
    failed_jobs::{
        FailedJobProgress, FailedJobSelection, FullKey, IDS_MAX, JobCopy, PAGE_JOBS_MAX,
        SelectedJob,
    },
    fields::{check_range, message_id, parse_id},
    routes,
};
use trellis_queue::managed::{
    FailureResolution, IdempotencyKey, Message, QueueError, SendCommand, SendOutcome, hash,
};
use trellis_types::{JobId, TubeName};

use super::{
    resolve::{dismiss_expired, resolve, resolve_id},
    scan::{Conditions, Cursor, FailedJob, QueueHistory, read_queue_history},
    successors::{Finding, Successors},
};
use crate::{
    context::Context,
    history::{report::amended_exit, resend::copy_of, search::parse_period},
    local::LocalQueues,
};

/// The most copies that are sent at once, and the most bytes of their bodies.
const BATCH_JOBS_MAX: usize = 25;
const BATCH_BYTES_MAX: usize = 2 * 1024 * 1024;

pub(crate) async fn retry(
    cx: &Context<'_>,
    request: Request<routes::RetryFailedJobs>,
) -> Result<FailedJobProgress, Problem> {
    let (local, queue, selection) = (cx.local, &request.path, &request.body);
    let (jobs, mut progress) = select(local, queue, selection).await?;
    let successors = Successors::search(local, queue, &jobs).await?;

    let (mut resolved, mut to_send) = (Vec::new(), Vec::new());
    for job in &jobs {
        match successors.finding(job) {
            Finding::Resolved(resolution) => resolved.push((job, resolution)),
            _ if job.body_bytes.is_none() => progress.without_body += 1,
            _ if job.is_past_deadline => progress.past_deadline += 1,
            Finding::Unchecked(reason) if !selection.force => {
                progress.unchecked += 1;
                progress.unchecked_reason = Some(reason.to_owned());
            }
            Finding::Unchecked(_) | Finding::NoSuccessor => to_send.push(job),
        }
    }
    progress.superseded = resolved.len() as u64;
    if selection.dry_run {
        progress.done = to_send.len() as u64;
        return Ok(progress);
    }
    let largest = to_send
        .iter()
        .filter_map(|job| job.body_bytes)
        .fold(1, u32::max);
    let mut sends = Sends::default();
    for batch in to_send.chunks((BATCH_BYTES_MAX / largest as usize).clamp(1, BATCH_JOBS_MAX)) {
        if let Err(problem) = sends.add(local, queue, batch).await {
            sends.problem = Some(problem);
            break;
        }
    }
    if let Some(problem) = sends.problem {
        if sends.copies.is_empty() {
            return Err(problem);
        }
        // Some copies were sent, so report them instead of the error, with a cursor that makes the
        // client repeat this page. If the error persists, the repeated request returns it.
        progress.next = selection
            .cursor
            .clone()
            .or_else(|| Some(progress.start.clone()));
        (progress.unchecked, progress.without_body) = (0, 0);
        progress.past_deadline = 0;
    } else {
        progress.full_keys = sends.full_keys.into_values().collect();
        let is_first_page = selection
            .cursor
            .as_ref()
            .is_none_or(|cursor| *cursor == progress.start);
        if is_first_page && progress.next.is_none() {
            refuse_if_all_full(&progress.full_keys, jobs.len())?;
        }
    }
    progress.without_body += sends.expired;
    progress.done = sends.copies.len() as u64;
    for (job, copy) in sends.copies {
        resolved.push((job, FailureResolution::Resent));
        progress.copies.push(JobCopy {
            original: message_id(job.id),
            id: message_id(copy),
        });
    }
    // Mark the failed jobs as resolved only after sending their copies. Marking adds records to
    // history, and in a full history those could evict jobs that have not been copied yet.
    resolve(local, queue, &resolved).await?;
    Ok(progress)
}

/// Fails if full keys have refused all `selected` jobs. An error then holds up no other job, and it
/// also reaches a client that does not read `full_keys`.
fn refuse_if_all_full(full_keys: &[FullKey], selected: usize) -> Result<(), Problem> {
    let refused: u64 = full_keys.iter().map(|full| full.jobs).sum();
    if refused == 0 || refused < selected as u64 {
        return Ok(());
    }
    let first = &full_keys[0];
    let key = match &first.key {
        Some(key) => format!("{key:?}"),
        None => format!("that of {}", first.first_id),
    };
    let detail = format!(
        "each selected job has a key that is at {}, such as {key}; retry when the keys have room",
        trellis_api::phrases::KEY_LIMIT
    );
    Err(Problem::new(Code::QueueFull, detail))
}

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
            start: Cursor::default().to_string(),
            ..FailedJobProgress::default()
        });
    }
    let (jobs, progress) = select(cx.local, &request.path, selection).await?;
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

/// Returns one page of the selected jobs, and a response that has no counts yet.
async fn select(
    local: &LocalQueues,
    queue: &TubeName,
    selection: &FailedJobSelection,
) -> Result<(Vec<FailedJob>, FailedJobProgress), Problem> {
    if selection.expired {
        return Err(Problem::contradiction(
            "expired",
            "only the number of expired failed jobs is kept, so they cannot be retried or filtered",
        ));
    }
    let (since, until) = (selection.since.as_deref(), selection.until.as_deref());
    let check_limit = |limit| check_range("limit", limit, 1..=PAGE_JOBS_MAX);
    let conditions = Conditions {
        filter: selection.filter.clone().check()?,
        period: Some(parse_period(since, until)?),
        limit: selection.limit.map(check_limit).transpose()?,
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
            "specify ids, a filter or a period, or select every failed job with \"all\": true",
        ));
    }
    let cursor: Option<Cursor> = selection.cursor.as_deref().map(str::parse).transpose()?;
    let read = move |history: &QueueHistory<'_>| {
        let cursor = cursor.unwrap_or_else(|| history.start());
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
            start: cursor.rewound().to_string(),
            next: next.map(|next| next.to_string()),
            ..FailedJobProgress::default()
        };
        if conditions.limit.is_some() {
            progress.jobs = jobs.iter().map(selected_job).collect();
        }
        Ok((jobs, progress))
    };
    read_queue_history(local, queue, read).await
}

fn selected_job(job: &FailedJob) -> SelectedJob {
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

/// The results of sending copies.
#[derive(Default)]
struct Sends<'a> {
    copies: Vec<(&'a FailedJob, JobId)>,
    /// The number of jobs that have left history since they were selected.
    expired: u64,
    full_keys: BTreeMap<Option<String>, FullKey>,
    /// The latest error, other than a full key, that prevented a copy from being sent.
    problem: Option<Problem>,
}

impl<'a> Sends<'a> {
    /// Sends a copy of each job that is still unresolved. If the queue refuses a copy, this records
    /// the refusal and continues, because other jobs may still be accepted.
    async fn add(
        &mut self,
        local: &LocalQueues,
        queue: &TubeName,
        jobs: &[&'a FailedJob],
    ) -> Result<(), Problem> {
        let _slot = local.bulk_slot().await?;
        let ids: Vec<_> = jobs.iter().map(|job| job.id).collect();
        let read = move |history: &QueueHistory<'_>| {
            let exits = ids
                .into_iter()
                .map(|id| amended_exit(history.reader, &history.segments, id));
            exits.collect::<io::Result<Vec<_>>>()
        };
        let mut sends = Vec::new();
        for (job, exit) in jobs
            .iter()
            .zip(read_queue_history(local, queue, read).await?)
        {
            self.expired += u64::from(exit.is_none());
            if let Some((stored, None)) = exit
                && let Some(message) = copy_of(stored)
            {
                let key = message.key.clone();
                // The key may have room by now, but this job must not overtake the refused one.
                if key.is_some() && self.full_keys.contains_key(&key) {
                    self.add_full_key(key, job.id);
                    continue;
                }
                sends.push(
                    async move { (*job, key, send_copy(local, queue, job.id, message).await) },
                );
            }
        }
        let mut result = Ok(());
        for (job, key, outcome) in join_all(sends).await {
            match outcome.map(|outcome| outcome.job()) {
                Ok(Ok(copy)) => self.copies.push((job, copy)),
                Ok(Err(QueueError::KeyFull)) => self.add_full_key(key, job.id),
                Ok(Err(refusal)) => self.problem = Some(refusal.into()),
                Err(problem) => result = Err(problem),
            }
        }
        result
    }

    fn add_full_key(&mut self, key: Option<String>, job: JobId) {
        let full = self
            .full_keys
            .entry(key.clone())
            .or_insert_with(|| FullKey {
                key,
                jobs: 0,
                first_id: message_id(job),
            });
        full.jobs += 1;
    }
}

async fn send_copy(
    local: &LocalQueues,
    queue: &TubeName,
    original: JobId,
    message: Message,
) -> Result<SendOutcome, Problem> {
    let key = IdempotencyKey {
        hash: hash("retry", &original.0.to_be_bytes()),
        scoped_hash: None,
        fingerprint: 0,
    };
    let send = SendCommand {
        tube: queue.clone(),
        idempotency_key: Some(key),
        messages: vec![message],
    };
    let outcomes = local.execute(send).await?;
    outcomes.first().copied().ok_or_else(Problem::unexpected)
}
