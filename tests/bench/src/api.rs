//! A blocking client of the HTTP API, which sets up and observes experiments.

use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;
use ureq::Agent;

use crate::parallel;

/// The most messages in one send.
pub(crate) const BATCH_MESSAGES_MAX: usize = 100;
/// The number of threads, and therefore of connections, that [`in_parallel`] uses.
const THREADS: usize = 8;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A client of one node's HTTP API.
pub(crate) struct Api {
    agent: Agent,
    address: String,
}

impl Api {
    pub(crate) fn new(address: &str) -> Self {
        let config = Agent::config_builder()
            .proxy(None)
            .http_status_as_error(false)
            .max_idle_connections_per_host(THREADS)
            .timeout_global(Some(RESPONSE_TIMEOUT));
        Self {
            agent: config.build().into(),
            address: address.to_owned(),
        }
    }

    /// Sends a request for `/v1/PATH`. A status other than 2xx is an error.
    pub(crate) fn call(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("http://{}/v1/{path}", self.address));
        let mut response = self.agent.run(request.body(body)?)?;
        let (status, text) = (response.status(), response.body_mut().read_to_string()?);
        ensure!(status.is_success(), "{method} {path}: {status}: {text}");
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }
}

/// Calls `work` with each number below `count`, on [`THREADS`] threads.
pub(crate) fn in_parallel(
    count: usize,
    work: impl Fn(usize) -> anyhow::Result<()> + Sync,
) -> anyhow::Result<()> {
    parallel::map(0..THREADS, |first| {
        (first..count).step_by(THREADS).try_for_each(&work)
    })?;
    Ok(())
}
