//! A blocking client of the HTTP API, which sets up and observes experiments.

use std::time::Duration;

use anyhow::{Context, ensure};
use http::StatusCode;
use serde_json::Value;
use ureq::Agent;

use crate::parallel;

/// The most messages in one send.
pub(crate) const BATCH_MESSAGES_MAX: usize = 100;
/// The number of threads, and therefore of connections, that [`in_parallel`] uses.
const THREADS: usize = 8;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The size limit of a response. It is well above the largest pull response, even with JSON
/// escapes.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;

/// The error for a status other than 2xx.
#[derive(Debug)]
pub(crate) struct Refusal {
    status: StatusCode,
    pub(crate) text: String,
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}: {}", self.status, self.text)
    }
}

/// Whether `error` is a node's request to try again later.
pub(crate) fn is_overload(error: &anyhow::Error) -> bool {
    let status = error
        .downcast_ref::<Refusal>()
        .map(|refusal| refusal.status);
    matches!(
        status,
        Some(StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE)
    )
}

/// A client of one node's HTTP API.
pub(crate) struct Api {
    agent: Agent,
    address: String,
}

impl Api {
    pub(crate) fn new(address: &str) -> Self {
        Self::with_timeout(address, RESPONSE_TIMEOUT)
    }

    pub(crate) fn with_timeout(address: &str, timeout: Duration) -> Self {
        let config = Agent::config_builder()
            .proxy(None)
            .http_status_as_error(false)
            .max_idle_connections_per_host(THREADS)
            .timeout_global(Some(timeout));
        Self {
            agent: config.build().into(),
            address: address.to_owned(),
        }
    }

    /// Sends a request for `/v1/PATH`. A status other than 2xx is an error.
    pub(crate) fn call(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.call_unparsed(method, path, body)?).unwrap_or_default())
    }

    /// Like [`Self::call`], but returns the text, which saves the CPU time of parsing it.
    pub(crate) fn call_unparsed(
        &self,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<String> {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("http://{}/v1/{path}", self.address));
        self.run(request.body(body)?)
            .with_context(|| format!("{method} {path}"))
    }

    /// Sends an unsigned request in the JSON protocol of SQS.
    pub(crate) fn sqs(&self, action: &str, body: &Value) -> anyhow::Result<Value> {
        let request = http::Request::post(format!("http://{}/", self.address))
            .header("content-type", "application/x-amz-json-1.0")
            .header("x-amz-target", format!("AmazonSQS.{action}"));
        let text = self
            .run(request.body(body.to_string().as_str())?)
            .with_context(|| action.to_owned())?;
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }

    /// Sends an unsigned request in the Query protocol of AWS.
    pub(crate) fn aws_query(&self, form: &str) -> anyhow::Result<String> {
        let request = http::Request::post(format!("http://{}/", self.address))
            .header("content-type", "application/x-www-form-urlencoded");
        self.run(request.body(form)?)
    }

    fn run(&self, request: http::Request<&str>) -> anyhow::Result<String> {
        let mut response = self.agent.run(request)?;
        let status = response.status();
        let text = response
            .body_mut()
            .with_config()
            .limit(RESPONSE_BYTES_MAX)
            .read_to_string()?;
        ensure!(status.is_success(), Refusal { status, text });
        Ok(text)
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
