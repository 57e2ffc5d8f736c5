//! Retries of the worker's requests while the cluster, or a proxy in front of it, is unavailable.

use std::{
    thread,
    time::{Duration, Instant},
};

use trellis_api::{Operation, Request};

use crate::{
    client::{Client, ClientError, Response},
    output::notice,
};

/// How long a request is retried: longer than a failover and a restart take.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Sends a request, and retries transient errors with exponential backoff. Returns `None` if
/// `is_cancelled` ends the retries.
pub(super) fn call_with_retries<O: Operation>(
    client: &Client,
    request: &Request<O>,
    key: Option<&str>,
    is_cancelled: impl Fn() -> bool,
) -> Result<Option<Response<O::Response>>, ClientError> {
    let started = Instant::now();
    let mut backoff = BACKOFF_MIN;
    loop {
        let error = match client.call_with_key(request, key) {
            Err(error) if error.is_transient() => error,
            result => return result.map(Some),
        };
        if is_cancelled() {
            return Ok(None);
        }
        if started.elapsed() > RETRY_TIMEOUT {
            return Err(error);
        }
        if backoff == BACKOFF_MIN {
            notice(&format!("retrying: {}", error.failure.message));
        }
        thread::sleep(backoff);
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}
