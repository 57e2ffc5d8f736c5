//! Recreates the unresolved failed jobs of the copies in the new shard's history (ADR 0044).
//!
//! No command writes history directly. Each job is therefore imported as buried, so that no worker
//! gets it, and is deleted. Its failure is then reported, as by a worker after a deletion.

use std::{collections::BTreeSet, path::Path};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use trellis_api::{
    Code, Operation as _,
    attributes::SqsMetadata,
    bulk::{Action, Verb},
    history::SearchQuery,
    import::{IMPORTED_BYTES_MAX, ImportedMessage, ImportedMessages},
    routes::{ActOnMessages, ImportMessages, ReportFailure, SearchMessages},
};
use trellis_cli::{
    client::ClientError,
    exit::{Exit, Failure},
    output::notice,
};
use trellis_rpc::codec::history::FailedJob;
use trellis_types::{JobId, TubeName, limits::IMPORT_JOBS_IN_FLIGHT_MAX};

use super::{
    copies::{JobCopy, without_body},
    failure_report::failure_report,
    remote::{Remote, change_each},
    state::Directory,
};
use crate::source::backup_file::read_failed_jobs;

/// Fails if history lacks the body of one of the queue's failed jobs.
pub(super) fn check(remote: &Remote, queue: &TubeName) -> Result<(), Failure> {
    match find_unresolved(remote, queue, |_, has_body| !has_body)? {
        Some(id) => Err(without_body(queue, &id)),
        None => Ok(()),
    }
}

/// Returns the first unresolved failed job for which `is_wanted` is true. That is given the job's
/// ID, and whether history has kept its body.
pub(super) fn find_unresolved(
    remote: &Remote,
    queue: &TubeName,
    is_wanted: impl Fn(&str, bool) -> bool,
) -> Result<Option<String>, Failure> {
    let mut query = SearchQuery {
        only_finished: true,
        only_failed: true,
        only_unresolved: true,
        ..SearchQuery::default()
    };
    loop {
        let request = SearchMessages::request(queue.clone(), ()).with_query(query.clone());
        let page = match remote.call(&request) {
            Err(error) if error.has_code(Code::QueueNotFound) => return Ok(None),
            response => response?.parse()?,
        };
        for message in &page.messages {
            let has_body = message.finished.as_ref().is_none_or(|exit| exit.has_body);
            if is_wanted(&message.id, has_body) {
                return Ok(Some(message.id.clone()));
            }
        }
        if page.next.is_none() {
            return Ok(None);
        }
        query.list.cursor = page.next;
    }
}

/// Imports the failed jobs that earlier runs have not. Call this before the other jobs are
/// imported: a retry recognizes a job that has been sent again by its higher ID.
pub(super) fn import(
    remote: &Remote,
    directory: &mut Directory,
    copies: &[JobCopy],
) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    let mut position = 0;
    for (index, copy) in copies.iter().enumerate() {
        if copy.failed_jobs.is_empty() {
            continue;
        }
        notice("recreating the failed jobs");
        let file = Path::new(&directory.state.copies[index].file);
        let path = directory.path().join(file);
        read_failed_jobs(&path, |mut jobs| {
            jobs.retain(|job| copy.failed_jobs.contains_key(&id(job)) && seen.insert(id(job)));
            // Only a directory that release 0.8.0 wrote can have such a copy. A retry would run
            // part of the body.
            for job in jobs.iter().filter(|job| !job.has_body()) {
                notice(&format!(
                    "warning: the failed job {} of {} does not move, because history has not kept its body",
                    id(job),
                    copy.failed_jobs[&id(job)]
                ));
            }
            jobs.retain(FailedJob::has_body);
            let by_queue = jobs.chunk_by(|one, other| one.tube == other.tube);
            // Every run forms the same batches.
            for batch in by_queue.flat_map(batches) {
                position += batch.len() as u64;
                if position > directory.state.imported_failed_jobs {
                    let queue = &copy.failed_jobs[&id(&batch[0])];
                    import_batch(remote, directory, queue, batch)
                        .map_err(|failure| failure.context(queue))?;
                    directory.state.imported_failed_jobs = position;
                    directory.state.failed_job_ids.clear();
                    directory.save()?;
                }
            }
            Ok(())
        })?;
    }
    Ok(())
}

fn id(job: &FailedJob) -> JobId {
    job.exit.record.job
}

fn batches(jobs: &[FailedJob]) -> std::slice::Chunks<'_, FailedJob> {
    let largest = jobs.iter().map(|job| job.body.len()).fold(1, usize::max);
    jobs.chunks((IMPORTED_BYTES_MAX / largest).clamp(1, IMPORT_JOBS_IN_FLIGHT_MAX))
}

/// Once the new IDs are recorded, the remaining requests can be repeated. Until then, the
/// idempotency key covers a repetition.
fn import_batch(
    remote: &Remote,
    directory: &mut Directory,
    queue: &TubeName,
    jobs: &[FailedJob],
) -> Result<(), Failure> {
    if directory.state.failed_job_ids.is_empty() {
        remote.lift_limits(queue)?;
        directory.state.failed_job_ids = import_buried(remote, queue, jobs, "failed")?;
        directory.save()?;
    }
    let ids = &directory.state.failed_job_ids;
    let delete = Action {
        action: Verb::Delete,
        selection: None,
        ids: Some(ids.clone()),
        state: None,
        all: false,
        to: None,
        in_flight: false,
    };
    remote.call(&ActOnMessages::request(queue.clone(), delete))?;
    change_each(ids, |new_id| {
        let mut pairs = ids.iter().zip(jobs);
        match pairs.find(|(candidate, _)| *candidate == new_id) {
            Some((_, job)) => report(remote, queue, new_id, job),
            None => Ok(()),
        }
    })
}

fn report(
    remote: &Remote,
    queue: &TubeName,
    new_id: &str,
    job: &FailedJob,
) -> Result<(), ClientError> {
    let request = ReportFailure::request((queue.clone(), new_id.to_owned()), failure_report(job));
    match remote.call(&request) {
        // The shard records no history while it is low on disk space.
        Err(error) if error.has_code(Code::NotKept) => {
            let ids = import_buried(remote, queue, std::slice::from_ref(job), "buried")?;
            notice(&format!(
                "warning: the history of {queue} did not keep the failed job {}, so it is now the buried job {}",
                id(job),
                ids.concat()
            ));
            Ok(())
        }
        result => result.map(drop),
    }
}

/// Returns the new IDs. `purpose` distinguishes the idempotency keys of two imports of a job.
fn import_buried(
    remote: &Remote,
    queue: &TubeName,
    jobs: &[FailedJob],
    purpose: &str,
) -> Result<Vec<String>, Failure> {
    let messages = jobs.iter().map(to_message).collect::<Result<_, _>>()?;
    let request = ImportMessages::request(queue.clone(), ImportedMessages { messages });
    let key = format!("move-{purpose}-{}", id(&jobs[0]));
    let response = remote.call_with_key(&request, &key)?.parse()?;
    let mut ids = Vec::new();
    for message in response.messages {
        let Some(new_id) = message.id else {
            let reason = message.detail.unwrap_or_default();
            return Err(Failure::new(Exit::Failed, reason).context("a failed job was refused"));
        };
        ids.push(new_id);
    }
    Ok(ids)
}

fn to_message(job: &FailedJob) -> Result<ImportedMessage, Failure> {
    let Some(exit) = &job.exit.record.exit else {
        let reason = format!("the copy has no exit of the failed job {}", id(job));
        return Err(Failure::new(Exit::Damaged, reason));
    };
    let length = job.body.len().saturating_sub(exit.trailer_bytes as usize);
    let (body, trailer) = job.body.split_at(length);
    Ok(ImportedMessage {
        body_base64: STANDARD.encode(body),
        priority: Some(exit.priority.0),
        delay_ms: None,
        key: exit.key.clone().filter(|key| !key.is_empty()),
        labels: exit.labels.iter().cloned().collect(),
        // Only a job that has been delivered accepts a report.
        attempt: Some(exit.attempts.max(1)),
        failures: Some(exit.failures),
        error: exit.error.clone(),
        buried: true,
        timeout_s: Some(exit.ttr.0).filter(|ttr| *ttr > 0),
        died: None,
        sqs: (!trailer.is_empty()).then(|| SqsMetadata::from_trailer(trailer)),
    })
}
