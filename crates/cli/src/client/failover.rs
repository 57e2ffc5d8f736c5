//! Failover between the API ports of several nodes.

use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use trellis_api::{Operation, Request};

use super::{api::Response, credentials::Credentials, error::ClientError, transport::Client};
use crate::exit::{Exit, Failure};

/// How long a request is retried: longer than a failover and a restart take.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);
/// Longer than a worker's long poll, but short enough to settle on another node before the lease expires.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Clients for several nodes, of which one is used until it fails.
pub(crate) struct Failover {
    clients: Vec<Client>,
    current: AtomicUsize,
}

impl Failover {
    /// `addresses` is a comma-separated list.
    pub(crate) fn new(addresses: &str, credentials: &Credentials) -> Result<Self, Failure> {
        let clients: Vec<_> = addresses
            .split(',')
            .map(str::trim)
            .filter(|address| !address.is_empty())
            .map(|address| Client::with_read_timeout(address, credentials, Some(READ_TIMEOUT)))
            .collect::<Result<_, _>>()?;
        if clients.is_empty() {
            return Err(Failure::new(Exit::Usage, "--api requires an address"));
        }
        Ok(Self {
            clients,
            current: AtomicUsize::new(0),
        })
    }

    /// Tries the current node. After any error, the next request goes to another one.
    pub(crate) fn call_once<O: Operation>(
        &self,
        request: &Request<O>,
    ) -> Result<Response<O::Response>, ClientError> {
        let (index, client) = self.current();
        client.call(request).inspect_err(|_| self.advance(index))
    }

    /// Tries each node at most once.
    pub(crate) fn call_any<O: Operation>(
        &self,
        request: &Request<O>,
    ) -> Result<Response<O::Response>, ClientError> {
        for _ in 1..self.clients.len() {
            let (index, client) = self.current();
            match client.call(request) {
                Err(error) if error.is_transient() => self.advance(index),
                result => return result,
            }
        }
        self.current().1.call(request)
    }

    /// Retries transient errors with exponential backoff. Returns `None` if the retries are cancelled.
    pub(crate) fn call_with_retries<O: Operation>(
        &self,
        request: &Request<O>,
        key: Option<&str>,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<Option<Response<O::Response>>, ClientError> {
        let started = Instant::now();
        let mut backoff = BACKOFF_MIN;
        loop {
            let (index, client) = self.current();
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
            self.advance(index);
            thread::sleep(backoff);
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    fn current(&self) -> (usize, &Client) {
        let index = self.current.load(Relaxed);
        (index, &self.clients[index % self.clients.len()])
    }

    /// Only the first thread that sees a node fail advances; if all did, they could cycle back to that node.
    fn advance(&self, failed: usize) {
        let _ = self
            .current
            .compare_exchange(failed, failed.wrapping_add(1), Relaxed, Relaxed);
    }
}
