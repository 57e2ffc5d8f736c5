//! The one sender of copies: for retries, resends and edited copies (ADR 0040).
//!
//! The command that stores a copy also resolves its original, if that is a failed job. The copies
//! of one message key are stored in order, and none is stored after its key has refused one.

use std::collections::BTreeMap;

use futures::future::join_all;
use trellis_api::{Code, Problem};
use trellis_queue::managed::{IdempotencyKey, Message, QueueError, SendCommand, SendOutcome, hash};
use trellis_types::{JobId, TubeName, limits};

use super::{
    originals::{Original, Prepared, prepare_copies},
    separate_resolution::SeparateResolution,
};
use crate::context::Context;

/// The ID of a copy, or the reason why it was not sent.
pub(crate) type CopyResult = Result<JobId, Problem>;

/// Stands for a message key. It has at most 19 digits, so that it fits into a cursor.
pub(crate) type KeyHash = u64;

/// Sends the copies of one request.
pub(crate) struct Sender<'a> {
    cx: &'a Context<'a>,
    queue: &'a TubeName,
    /// The error of each key that has refused a copy.
    full_keys: BTreeMap<KeyHash, Problem>,
    /// The error that keeps all further copies from being sent.
    failure: Option<Problem>,
    /// Only present below feature level 9.
    separate_resolution: Option<SeparateResolution>,
}

/// A copy that is ready to be sent, and its position among the results.
struct Pending {
    index: usize,
    message: Message,
    idempotency_key: Option<IdempotencyKey>,
}

impl<'a> Sender<'a> {
    /// Call this before searching for earlier copies. Otherwise the feature level could rise after
    /// the search, and a copy that was sent in between would be neither found nor recognized.
    pub(crate) fn new(cx: &'a Context<'a>, queue: &'a TubeName) -> Result<Self, Problem> {
        Ok(Self {
            cx,
            queue,
            full_keys: BTreeMap::new(),
            failure: None,
            separate_resolution: SeparateResolution::at_level(cx.local.feature_level()?),
        })
    }

    /// Describes the retry of a failed job. `discarded_copy` is its latest copy that has left the
    /// queue without running.
    pub(crate) fn retry_of(&self, job: JobId, discarded_copy: Option<JobId>) -> Original {
        let separate = self.separate_resolution.as_ref();
        Original {
            job,
            idempotency_key: separate.map(|_| SeparateResolution::key(job, discarded_copy)),
            must_be_unresolved: true,
        }
    }

    /// Treats these keys as full, because they have refused a copy in an earlier request.
    pub(crate) fn hold_back(&mut self, keys: impl IntoIterator<Item = KeyHash>) {
        let problem = Problem::from(QueueError::KeyFull);
        self.full_keys
            .extend(keys.into_iter().map(|key| (key, problem.clone())));
    }

    pub(crate) fn full_keys(&self) -> impl ExactSizeIterator<Item = KeyHash> {
        self.full_keys.keys().copied()
    }

    /// Returns the error that has stopped the sender, which every copy after it has too.
    pub(crate) fn failure(&self) -> Option<&Problem> {
        self.failure.as_ref()
    }

    /// Sends a copy of each original, in this order.
    pub(crate) async fn send_again(&mut self, originals: &[Original]) -> Vec<CopyResult> {
        let mut results = Vec::with_capacity(originals.len());
        while results.len() < originals.len() {
            if let Some(problem) = &self.failure {
                results.resize(originals.len(), Err(problem.clone()));
                break;
            }
            let rest = &originals[results.len()..];
            let step = &rest[..rest.len().min(limits::MESSAGES_PER_COMMAND_MAX)];
            match self.send_some(step, originals.len() > 1).await {
                Ok(sent) => results.extend(sent),
                Err(problem) => self.failure = Some(problem),
            }
        }
        self.finish().await;
        results
    }

    /// Sends one copy that the caller has built.
    pub(super) async fn send_copy(
        mut self,
        message: Message,
        idempotency_key: Option<IdempotencyKey>,
    ) -> CopyResult {
        let copy = Pending {
            index: 0,
            message,
            idempotency_key,
        };
        let mut results = [Err(Problem::unexpected())];
        self.submit(&[copy], &mut results).await;
        self.finish().await;
        let [result] = results;
        result
    }

    /// Handles the first originals, as many as one read returns.
    async fn send_some(
        &mut self,
        originals: &[Original],
        is_bulk: bool,
    ) -> Result<Vec<CopyResult>, Problem> {
        let _slot = if is_bulk {
            Some(self.cx.local.bulk_slot().await?)
        } else {
            None
        };
        let prepared = prepare_copies(self.cx, self.queue, originals).await?;
        let mut results = Vec::with_capacity(prepared.len());
        let mut round: Vec<Pending> = Vec::new();
        for (index, (original, prepared)) in originals.iter().zip(prepared).enumerate() {
            let message = match prepared {
                Prepared::Copy(message) => message,
                Prepared::Done(result) => {
                    results.push(result);
                    continue;
                }
            };
            // Between two commands, a full key could get room and accept the later copy.
            let is_own_command = original.idempotency_key.is_some();
            let has_same_key = |other: &Pending| other.message.key == message.key;
            if is_own_command && message.key.is_some() && round.iter().any(has_same_key) {
                self.submit(&std::mem::take(&mut round), &mut results).await;
            }
            let refusal = key_hash(&message).and_then(|key| self.full_keys.get(&key));
            if let Some(problem) = refusal.or(self.failure.as_ref()) {
                results.push(Err(problem.clone()));
                continue;
            }
            // `submit` replaces this.
            results.push(Ok(JobId(0)));
            round.push(Pending {
                index,
                message,
                idempotency_key: original.idempotency_key,
            });
        }
        self.submit(&round, &mut results).await;
        Ok(results)
    }

    /// Submits the copies concurrently. Those without an idempotency key share one command.
    async fn submit(&mut self, copies: &[Pending], results: &mut [CopyResult]) {
        let local = self.cx.local;
        let groups: Vec<_> = copies
            .chunk_by(|one, next| one.idempotency_key.or(next.idempotency_key).is_none())
            .collect();
        let sends = groups.iter().map(|group| {
            local.execute(SendCommand {
                tube: self.queue.clone(),
                idempotency_key: group[0].idempotency_key,
                messages: group.iter().map(|copy| copy.message.clone()).collect(),
            })
        });
        let replies = join_all(sends.collect::<Vec<_>>()).await;
        for (group, reply) in groups.into_iter().zip(replies) {
            for (position, copy) in group.iter().enumerate() {
                results[copy.index] = match &reply {
                    Ok(outcomes) => self.record(&copy.message, outcomes[position]),
                    Err(problem) => Err(self.stop(problem.clone())),
                };
            }
        }
    }

    /// Records what the outcome of a copy means for the later ones.
    fn record(&mut self, message: &Message, outcome: SendOutcome) -> CopyResult {
        let error = match outcome.job() {
            Ok(copy) => {
                if let Some(separate) = &mut self.separate_resolution {
                    separate.add(message);
                }
                return Ok(copy);
            }
            Err(error) => error,
        };
        let problem = self.cx.local.send_problem(self.queue, message, error);
        match error {
            QueueError::Resolved => {}
            QueueError::KeyFull => {
                if let Some(key) = key_hash(message) {
                    self.full_keys.insert(key, problem.clone());
                }
            }
            _ => return Err(self.stop(problem)),
        }
        Err(problem)
    }

    fn stop(&mut self, problem: Problem) -> Problem {
        // A refusal must not hide that another copy may have been sent.
        if self.failure.is_none() || problem.code() == Code::OutcomeUnknown {
            self.failure = Some(problem.clone());
        }
        problem
    }

    async fn finish(&mut self) {
        if let Some(separate) = &mut self.separate_resolution {
            separate.resolve(self.cx.local, self.queue).await;
        }
    }
}

fn key_hash(message: &Message) -> Option<KeyHash> {
    Some(hash("key", message.key.as_ref()?.as_bytes())[0] >> 1)
}
