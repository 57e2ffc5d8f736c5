//! Sending several finished messages again.
//!
//! Each copy is a command of its own, so that it has its own idempotency key. The commands are
//! submitted concurrently, but only one at a time for each message key. Otherwise, a full key could
//! refuse a copy, get room, and accept a later one.

use std::collections::BTreeMap;

use futures::future::join_all;
use trellis_api::{
    Code, Problem, Request,
    fields::{check_range, message_id, parse_id},
    resend::{ResentMessage, ResentMessages},
    routes,
};
use trellis_queue::managed::{QueueError, SendOutcome};
use trellis_types::{JobId, TubeName, limits};

use super::resend::{KEY_KIND, Original, PreparedCopy, mark_resent, prepare_copies};
use crate::{context::Context, idempotency::item_id, local::LocalQueues};

/// The most copies that are sent before other bulk actions get a turn.
const STEP_MESSAGES_MAX: usize = 25;

pub(crate) async fn resend(
    cx: &Context<'_>,
    request: Request<routes::ResendMessages>,
) -> Result<ResentMessages, Problem> {
    let queue = &request.path;
    let originals = parse_originals(cx, &request.body.ids)?;
    let mut sends = Sends {
        local: cx.local,
        results: vec![None; originals.len()],
        full_keys: BTreeMap::new(),
        failed_jobs: Vec::new(),
        failure: None,
    };
    let mut start = 0;
    while start < originals.len() && sends.failure.is_none() {
        match sends.step(cx, queue, &originals, start).await {
            Ok(count) => start += count,
            Err(problem) => sends.failure = Some(problem),
        }
    }
    // Marking adds records to history, which could evict messages that have not been copied yet.
    for job in &sends.failed_jobs {
        mark_resent(cx.local, queue, *job).await;
    }
    sends.into_response()
}

fn parse_originals(cx: &Context<'_>, ids: &[String]) -> Result<Vec<Original>, Problem> {
    let allowed = 1..=limits::MESSAGES_PER_COMMAND_MAX;
    check_range("the number of ids", ids.len(), allowed)
        .map_err(|problem| problem.with_field("ids"))?;
    let parse = |id: &String| {
        let job = parse_id("ids", id)?;
        Ok(Original {
            job,
            idempotency_key: item_id(cx, KEY_KIND, &message_id(job))?,
        })
    };
    ids.iter().map(parse).collect()
}

/// The progress of one request.
struct Sends<'a> {
    local: &'a LocalQueues,
    /// The copy of each message or its error. `None` if it has not been tried.
    results: Vec<Option<Result<JobId, Problem>>>,
    /// The error of each key that has refused a copy.
    full_keys: BTreeMap<String, Problem>,
    /// The unresolved failed jobs that now have a copy.
    failed_jobs: Vec<JobId>,
    /// The error that has ended the request.
    failure: Option<Problem>,
}

/// A copy, and the position of its original in the request.
type Pending = (usize, PreparedCopy);

impl Sends<'_> {
    /// Handles some messages from `start` on, and returns their number.
    async fn step(
        &mut self,
        cx: &Context<'_>,
        queue: &TubeName,
        originals: &[Original],
        start: usize,
    ) -> Result<usize, Problem> {
        let _slot = self.local.bulk_slot().await?;
        let end = originals.len().min(start + STEP_MESSAGES_MAX);
        let copies = prepare_copies(cx, queue, &originals[start..end]).await?;
        let count = copies.len();
        let mut pending: Vec<Pending> = Vec::new();
        for (index, copy) in (start..).zip(copies) {
            let copy = match copy {
                Ok(copy) => copy,
                Err(problem) => {
                    self.results[index] = Some(Err(problem));
                    continue;
                }
            };
            let key = key_of(&copy);
            if key.is_some() && pending.iter().any(|(_, other)| key_of(other) == key) {
                self.send(std::mem::take(&mut pending)).await;
                if self.failure.is_some() {
                    break;
                }
            }
            match key.and_then(|key| self.full_keys.get(key)) {
                Some(problem) => self.results[index] = Some(Err(problem.clone())),
                None => pending.push((index, copy)),
            }
        }
        self.send(pending).await;
        Ok(count)
    }

    async fn send(&mut self, pending: Vec<Pending>) {
        let local = self.local;
        let sends = pending
            .iter()
            .map(|(_, copy)| local.execute(copy.send.clone()));
        let outcomes = join_all(sends.collect::<Vec<_>>()).await;
        for ((index, copy), outcomes) in pending.iter().zip(outcomes) {
            let outcome =
                outcomes.and_then(|all| all.first().copied().ok_or_else(Problem::unexpected));
            self.results[*index] = Some(self.record(copy, outcome));
        }
    }

    /// Records what the outcome means for later messages, and returns the copy's ID.
    fn record(
        &mut self,
        copy: &PreparedCopy,
        outcome: Result<SendOutcome, Problem>,
    ) -> Result<JobId, Problem> {
        let problem = match outcome.map(|outcome| outcome.job()) {
            Ok(Ok(job)) => {
                self.failed_jobs.extend(copy.failed_job);
                return Ok(job);
            }
            Ok(Err(error)) => {
                let is_key_full = matches!(error, QueueError::KeyFull);
                let send = &copy.send;
                let problem = self
                    .local
                    .send_problem(&send.tube, &send.messages[0], error);
                if is_key_full {
                    if let Some(key) = key_of(copy) {
                        self.full_keys.insert(key.to_owned(), problem.clone());
                    }
                    return Err(problem);
                }
                problem
            }
            Err(problem) => problem,
        };
        // A refusal must not hide that another copy may have been sent.
        if self.failure.is_none() || problem.code() == Code::OutcomeUnknown {
            self.failure = Some(problem.clone());
        }
        Err(problem)
    }

    fn into_response(self) -> Result<ResentMessages, Problem> {
        let has_copy = self.results.iter().flatten().any(Result::is_ok);
        let failure = match self.failure {
            Some(problem) if !has_copy => return Err(problem),
            // The status makes a client repeat the request on another node.
            Some(problem) if problem.status().is_server_error() => {
                let detail = format!("only some copies were sent: {}", problem.detail());
                return Err(Problem::new(Code::OutcomeUnknown, detail));
            }
            failure => failure,
        };
        let messages = self.results.into_iter().map(|result| match result {
            Some(Ok(job)) => ResentMessage {
                id: Some(message_id(job)),
                error: None,
            },
            Some(Err(problem)) => ResentMessage {
                id: None,
                error: Some(problem),
            },
            None => ResentMessage {
                id: None,
                error: failure.clone(),
            },
        });
        Ok(ResentMessages {
            messages: messages.collect(),
        })
    }
}

fn key_of(copy: &PreparedCopy) -> Option<&str> {
    copy.send.messages.first()?.key.as_deref()
}
