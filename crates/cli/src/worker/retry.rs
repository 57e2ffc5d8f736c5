//! Retries of the worker's requests while the cluster, a proxy in front of it, or a queue is
//! unavailable.

use std::time::{Duration, Instant};

use backon::{BlockingRetryable as _, ExponentialBuilder};
use trellis_api::{Code, Operation, Request};

use crate::{
    client::{Client, ClientError, Response},
    output::notice,
};

/// How long a request is retried: longer than a failover and a restart take.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(BACKOFF_MIN)
    .with_max_delay(Duration::from_secs(5))
    .without_max_times();

/// How long a queue that has been seen may be missing. `tubes relocate` deletes and recreates it,
/// and waits up to a minute for a failed node in between.
const MISSING_QUEUE_TIMEOUT: Duration = Duration::from_secs(120);

/// What `queue_not_found` means for a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingQueue {
    /// Before the first pull, a missing queue's name is probably wrong.
    Fails,
    IsRetried,
}

/// Sends a request, and retries transient errors with exponential backoff. Returns `None` if
/// `is_cancelled` ends the retries. Once true, it must stay true.
pub(super) fn call_with_retries<O: Operation>(
    client: &Client,
    request: &Request<O>,
    key: Option<&str>,
    if_missing: MissingQueue,
    is_cancelled: impl Fn() -> bool,
) -> Result<Option<Response<O::Response>>, ClientError> {
    let mut retries = Retries::new(if_missing, Instant::now());
    let result = (|| client.call_with_key(request, key))
        .retry(BACKOFF)
        .when(|error| {
            retries.covers(error) && !is_cancelled() && !retries.have_expired(error, Instant::now())
        })
        .notify(|error, delay| {
            if delay == BACKOFF_MIN {
                notice(&format!("retrying: {}", error.failure.message));
            }
        })
        .call();
    match result {
        Err(error) if retries.covers(&error) && is_cancelled() => Ok(None),
        result => result.map(Some),
    }
}

/// Decides which errors of one request are retried, and for how long.
struct Retries {
    if_missing: MissingQueue,
    started: Instant,
    missing_since: Option<Instant>,
}

impl Retries {
    fn new(if_missing: MissingQueue, started: Instant) -> Self {
        Self {
            if_missing,
            started,
            missing_since: None,
        }
    }

    fn covers(&self, error: &ClientError) -> bool {
        error.is_transient()
            || (self.if_missing == MissingQueue::IsRetried && error.has_code(Code::QueueNotFound))
    }

    fn have_expired(&mut self, error: &ClientError, now: Instant) -> bool {
        if error.has_code(Code::QueueNotFound) {
            now - *self.missing_since.get_or_insert(now) > MISSING_QUEUE_TIMEOUT
        } else {
            now - self.started > RETRY_TIMEOUT
        }
    }
}

#[cfg(test)]
mod tests {
    use trellis_api::Problem;

    use super::*;

    #[test]
    fn only_a_queue_that_was_seen_may_be_missing_and_only_for_two_minutes() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let missing = ClientError::from(Problem::no_queue("mail"));
        assert!(!Retries::new(MissingQueue::Fails, start).covers(&missing));

        let mut retries = Retries::new(MissingQueue::IsRetried, start);
        assert!(retries.covers(&missing));
        assert!(!retries.have_expired(&missing, at(300)));
        assert!(!retries.have_expired(&missing, at(420)));
        assert!(retries.have_expired(&missing, at(421)));
    }
}
