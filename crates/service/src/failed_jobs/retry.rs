//! Decides which of the selected jobs a retry or a resend sends again.

use std::collections::BTreeMap;

use trellis_api::{
    Code, Problem, Request,
    exit::ExitOutcome,
    failed_jobs::{DEADLINE_FIELD, FailedJobProgress, FailedJobSelection, FullKey, JobCopy},
    fields::message_id,
    phrases::KEY_LIMIT,
    routes,
};
use trellis_queue::managed::FailureResolution;
use trellis_types::{JobId, TubeName};

use super::{
    resolve::resolve,
    scan::{Cursor, FinishedJob},
    selection::{parse_cursor, select},
    successors::{Finding, Successors},
};
use crate::{
    context::Context,
    history::{
        originals::Original,
        sender::{CopyResult, Sender},
    },
    idempotency::shared_key,
};

/// A selection ends early once it has met this many full keys, because its cursor must list them.
const FULL_KEYS_MAX: usize = 20_000;

pub(crate) async fn retry(
    cx: &Context<'_>,
    request: Request<routes::RetryFailedJobs>,
) -> Result<FailedJobProgress, Problem> {
    send_selected(cx, &request.path, &request.body, None).await
}

pub(crate) async fn resend_matches(
    cx: &Context<'_>,
    request: Request<routes::ResendMatches>,
) -> Result<FailedJobProgress, Problem> {
    let outcome = request.query.state;
    if matches!(
        outcome,
        None | Some(ExitOutcome::Moved | ExitOutcome::Replaced)
    ) {
        let detail = "the state must be dropped, expired, deleted or done";
        return Err(Problem::malformed("state", detail));
    }
    send_selected(cx, &request.path, &request.body, outcome).await
}

/// Sends one page of the jobs that have finished with `outcome`, or else of the failed jobs.
async fn send_selected(
    cx: &Context<'_>,
    queue: &TubeName,
    selection: &FailedJobSelection,
    outcome: Option<ExitOutcome>,
) -> Result<FailedJobProgress, Problem> {
    let mut sender = Sender::new(cx, queue)?;
    let (jobs, mut progress) = select(cx.local, queue, selection, outcome).await?;
    let successors = Successors::search(cx.local, queue, &jobs).await?;
    let mut superseded = Vec::new();
    let mut to_send = Vec::new();
    for job in &jobs {
        let finding = match outcome {
            None => successors.finding(job),
            // A repeated resend of the messages that are done must not copy its own copies.
            Some(ExitOutcome::Done) if job.is_copy => Finding::Resolved(FailureResolution::Resent),
            Some(_) => successors.finding_of_copy(job),
        };
        match finding {
            Finding::Resolved(_) if outcome.is_some() => progress.already_resent += 1,
            Finding::Resolved(resolution) => superseded.push((job, resolution)),
            _ if job.body_bytes.is_none() => progress.without_body += 1,
            _ if job.is_past_deadline => progress.past_deadline += 1,
            Finding::Unchecked(reason) if !selection.force => {
                progress.unchecked += 1;
                progress.unchecked_reason = Some(reason.to_owned());
            }
            Finding::Unchecked(_) | Finding::NoSuccessor => to_send.push(job),
        }
    }
    progress.superseded = superseded.len() as u64;
    if selection.dry_run {
        progress.done = to_send.len() as u64;
        return Ok(progress);
    }

    let originals = to_send.iter().map(|job| match outcome {
        None => sender.retry_of(job.id, successors.discarded_copy(job)),
        Some(_) => Original {
            job: job.id,
            // The search finds earlier copies, and this key those of concurrent requests.
            idempotency_key: Some(shared_key("resend match", &job.id.0.to_be_bytes())),
            must_be_unresolved: false,
        },
    });
    let originals: Vec<_> = originals.collect();
    sender.hold_back(
        parse_cursor(selection)?
            .into_iter()
            .flat_map(|(_, keys)| keys),
    );
    let first_new = cx
        .local
        .read_local(|replica| replica.machine.next_job_id())?;
    let results = sender.send_again(&originals).await;
    count_results(&mut progress, first_new, to_send.into_iter().zip(results));
    let mut progress = with_continuation(progress, selection, &sender)?;
    let is_first_page = selection
        .cursor
        .as_ref()
        .is_none_or(|cursor| *cursor == progress.start);
    if outcome.is_none() && is_first_page && progress.next.is_none() {
        refuse_if_all_full(&progress.full_keys, jobs.len())?;
    }
    // This comes last, because its records could evict jobs that have not been copied yet.
    resolve(cx.local, queue, &superseded).await?;
    progress.done = progress.copies.len() as u64;
    Ok(progress)
}

/// A copy with an ID below `first_new` is that of an earlier request with the same idempotency key.
fn count_results<'a>(
    progress: &mut FailedJobProgress,
    first_new: JobId,
    results: impl Iterator<Item = (&'a FinishedJob, CopyResult)>,
) {
    let mut full_keys = BTreeMap::new();
    for (job, result) in results {
        match result {
            Ok(copy) if copy < first_new => progress.already_resent += 1,
            Ok(copy) => progress.copies.push(JobCopy {
                original: message_id(job.id),
                id: message_id(copy),
            }),
            Err(problem) if problem.field() == Some(KEY_LIMIT) => {
                let full = full_keys.entry(&job.key).or_insert_with(|| FullKey {
                    key: job.key.clone(),
                    jobs: 0,
                    first_id: message_id(job.id),
                });
                full.jobs += 1;
            }
            Err(problem) if problem.field() == Some(DEADLINE_FIELD) => progress.past_deadline += 1,
            // The job has left history since it was selected.
            Err(problem) if problem.code() == Code::NotKept => progress.without_body += 1,
            // Someone else has resolved the job, or the sender has stopped.
            Err(_) => {}
        }
    }
    progress.full_keys = full_keys.into_values().collect();
}

/// Sets the cursor with which the client continues. Fails if an error has prevented every copy.
fn with_continuation(
    mut progress: FailedJobProgress,
    selection: &FailedJobSelection,
    sender: &Sender<'_>,
) -> Result<FailedJobProgress, Problem> {
    match sender.failure() {
        Some(problem) if progress.copies.is_empty() => Err(problem.clone()),
        // Report the copies instead of the error, and let the client repeat this page. That counts
        // the skipped jobs again, and returns the error if it persists.
        Some(_) => Ok(FailedJobProgress {
            next: Some(selection.cursor.as_ref().unwrap_or(&progress.start).clone()),
            start: progress.start,
            superseded: progress.superseded,
            copies: progress.copies,
            jobs: progress.jobs,
            ..FailedJobProgress::default()
        }),
        None => {
            // A full key may get room, but the jobs of later pages must not overtake the refused.
            if sender.full_keys().len() > FULL_KEYS_MAX {
                progress.next = None;
            } else if let Some(next) = &mut progress.next {
                *next = Cursor::parse(next)?
                    .0
                    .format(&Vec::from_iter(sender.full_keys()));
            }
            Ok(progress)
        }
    }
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
        "each selected job has a key that is at {KEY_LIMIT}, such as {key}; retry when the keys have room"
    );
    Err(Problem::new(Code::QueueFull, detail).with_field(KEY_LIMIT))
}
