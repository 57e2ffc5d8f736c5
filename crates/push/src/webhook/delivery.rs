//! Sends one webhook request and classifies the response.

use std::{
    error::Error,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use jiff::fmt::rfc2822::DateTimeParser;
use reqwest::{Response, StatusCode, header};
use trellis_api::{status::error_line, trace::TRACEPARENT};
use trellis_types::{JobId, TubeName, limits};

use super::{
    breaker::FailureKind,
    config::WebhookConfig,
    connections::Connections,
    descriptors::DescriptorShortage,
    headers::{QUEUE_ATTEMPT, WEBHOOK_ID},
    redact,
    secret::sign,
    url_policy::{Lookup, UrlPolicy, UrlPolicyError},
};

/// The maximum number of bytes read from a response body.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// The number of bytes kept from a response body. It exceeds the length of an error, so that a
/// secret is still whole when it is redacted.
const RESPONSE_BYTES_KEPT: usize = 9 * 1024;
/// How long the body of a successful response is read, so that the connection can be reused. The
/// limit is needed because the body might never end.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// How long the body of an unsuccessful response is read for the error message. After that, the
/// status alone is used.
const ERROR_BODY_TIMEOUT: Duration = Duration::from_secs(2);
/// The upper limit for `Retry-After`, in seconds.
const RETRY_AFTER_SECONDS_MAX: u64 = 12 * 3_600;

/// Replaces the network for webhooks, in the simulation.
pub type Transport =
    Arc<dyn Fn(http::Request<Bytes>) -> BoxFuture<'static, http::Response<Bytes>> + Send + Sync>;

/// The HTTP client for webhooks. Clones share their connections.
#[derive(Clone)]
pub(crate) struct WebhookClient {
    pub(crate) policy: UrlPolicy,
    route: Route,
}

#[derive(Clone)]
enum Route {
    Network(Arc<Connections>),
    Custom(Transport),
}

/// A message and its destination.
pub(crate) struct WebhookRequest<'a> {
    pub(crate) job: JobId,
    pub(crate) attempt: u32,
    pub(crate) queue: &'a TubeName,
    pub(crate) body: Bytes,
    /// The value of the `traceparent` header, which has already been validated.
    pub(crate) trace: Option<String>,
    pub(crate) config: &'a WebhookConfig,
    /// The current Unix time in seconds.
    pub(crate) now: u64,
}

/// The result of one delivery attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryOutcome {
    /// The receiver accepted the message.
    Done,
    /// The attempt failed and may be retried.
    Failed {
        /// A human-readable description.
        error: String,
        /// The delay that the receiver requested with `Retry-After`.
        retry_after: Option<Duration>,
        kind: FailureKind,
    },
    /// The receiver rejected this message permanently.
    Rejected {
        /// A human-readable description.
        error: String,
    },
    /// The receiver responded with 410 Gone.
    Gone,
    /// Nothing was sent, because the URL policy forbids the destination, the request is invalid,
    /// or the node has too few file descriptors.
    Refused(String),
}

impl WebhookClient {
    pub(crate) fn new(policy: UrlPolicy, lookup: &Lookup) -> Result<Self, String> {
        let tls = trellis_tls::outgoing().or_else(|error| {
            tracing::warn!(
                error,
                "no trusted CA certificates; HTTPS webhooks will fail until you install ca-certificates or set SSL_CERT_FILE, and restart the node"
            );
            trellis_tls::outgoing_without_roots()
        })?;
        let connections = Connections::new(policy.clone(), Arc::clone(lookup), tls);
        let route = Route::Network(Arc::new(connections));
        Ok(Self { policy, route })
    }

    pub(crate) fn with_transport(policy: UrlPolicy, transport: Transport) -> Self {
        let route = Route::Custom(transport);
        Self { policy, route }
    }

    /// How many connections to the receiver can be kept for reuse.
    pub(crate) fn pool_size(&self, config: &WebhookConfig) -> usize {
        match &self.route {
            Route::Network(connections) => {
                connections.pool_size(&config.endpoint.url, config.request_timeout())
            }
            Route::Custom(_) => usize::MAX,
        }
    }

    /// Makes one delivery attempt. Returns its outcome and the HTTP status, if there was a
    /// response.
    pub(crate) async fn send(&self, webhook: WebhookRequest<'_>) -> (DeliveryOutcome, Option<u16>) {
        let mut status = None;
        (self.exchange(webhook, &mut status).await, status)
    }

    /// Sends the request and classifies the result. It sets `received` to the status of the
    /// response, if there is one.
    async fn exchange(
        &self,
        webhook: WebhookRequest<'_>,
        received: &mut Option<u16>,
    ) -> DeliveryOutcome {
        let config = webhook.config;
        let (url, timeout) = (&config.endpoint.url, config.request_timeout());
        // Check the URL here, because an IP literal bypasses the resolver that enforces the policy
        // for host names.
        if let Err(refused) = self.policy.check_parsed(url) {
            return DeliveryOutcome::Refused(refused.to_string());
        }
        let id = format!("{}msg_{}", config.id_prefix, webhook.job);
        let content_type = match serde_json::from_slice::<serde::de::IgnoredAny>(&webhook.body) {
            Ok(_) => "application/json",
            Err(_) => "application/octet-stream",
        };
        let signature = sign(&config.secrets, &id, webhook.now, &webhook.body);
        let mut request = http::Request::post(url.as_str());
        for (name, value) in config.headers.iter() {
            request = request.header(name, value);
        }
        // Receivers ignore a repeated `traceparent`, so a custom one takes precedence.
        if let Some(trace) = webhook.trace
            && config.headers.iter().all(|(name, _)| name != TRACEPARENT)
        {
            request = request.header(TRACEPARENT, trace);
        }
        let request = request
            .header(header::CONTENT_TYPE, content_type)
            .header(WEBHOOK_ID, id)
            .header("webhook-timestamp", webhook.now)
            .header("webhook-signature", signature)
            .header("queue-name", webhook.queue.as_str())
            .header(QUEUE_ATTEMPT, webhook.attempt)
            .body(webhook.body);
        let request = match request {
            Ok(request) => request,
            Err(error) => {
                return DeliveryOutcome::Refused(format!("invalid webhook request: {error}"));
            }
        };
        let exchange = async {
            match &self.route {
                Route::Network(connections) => connections.execute(url, request, timeout).await,
                Route::Custom(transport) => Ok(transport(request).await.into()),
            }
        };
        match tokio::time::timeout(timeout, exchange).await {
            Err(_) => DeliveryOutcome::Failed {
                error: format!("no response within {} s", timeout.as_secs()),
                retry_after: None,
                kind: FailureKind::ServerError,
            },
            Ok(Err(error)) => classify_error(&error),
            Ok(Ok(response)) => {
                let (status, headers) = (response.status(), response.headers().clone());
                *received = Some(status.as_u16());
                let limit = if status.is_success() {
                    DRAIN_TIMEOUT
                } else {
                    ERROR_BODY_TIMEOUT
                };
                // A body that times out is discarded, because a truncated secret in it would not be
                // redacted.
                let body = tokio::time::timeout(limit, read_body_prefix(response)).await;
                let body = body
                    .ok()
                    .filter(|_| !status.is_success())
                    .unwrap_or_default();
                let header = |name: &str| headers.get(name)?.to_str().ok();
                let text = match header("location").filter(|_| status.is_redirection()) {
                    Some(location) => format!(
                        "redirects are not followed; Location: {}",
                        redact::location_text(location, url, &config.headers)
                    ),
                    None => redact::response_text(&body, url, &config.headers),
                };
                classify_response(
                    status,
                    header("retry-after"),
                    header("queue-retry"),
                    &text,
                    webhook.now,
                )
            }
        }
    }
}

/// Maps an HTTP response to the outcome of the delivery.
fn classify_response(
    status: StatusCode,
    retry_after: Option<&str>,
    retry: Option<&str>,
    text: &str,
    now: u64,
) -> DeliveryOutcome {
    if status.is_success() {
        return DeliveryOutcome::Done;
    }
    if status == StatusCode::GONE {
        return DeliveryOutcome::Gone;
    }
    let error = match error_line(text).as_str() {
        "" => format!("HTTP {}", status.as_u16()),
        text => to_error_line(&format!("HTTP {}: {text}", status.as_u16())),
    };
    if retry.is_some_and(|retry| retry.trim().eq_ignore_ascii_case("no")) {
        return DeliveryOutcome::Rejected { error };
    }
    DeliveryOutcome::Failed {
        error,
        retry_after: retry_after.and_then(|text| parse_retry_after(text, now)),
        kind: match status.as_u16() {
            429 => FailureKind::Throttled,
            502..=504 => FailureKind::Unavailable,
            // Cloudflare cannot reach the receiver. Its 524 is a timeout, which the message may
            // have caused.
            520..=523 | 525 | 526 | 530 => FailureKind::Unavailable,
            500..=599 => FailureKind::ServerError,
            _ => FailureKind::Declined,
        },
    }
}

/// Parses `Retry-After`, which is either a number of seconds or a date.
fn parse_retry_after(text: &str, now: u64) -> Option<Duration> {
    let text = text.trim();
    let seconds = match text.parse::<u64>() {
        Ok(seconds) => seconds,
        Err(_) => parse_date(text)?.saturating_sub(now),
    };
    Some(Duration::from_secs(seconds.min(RETRY_AFTER_SECONDS_MAX)))
}

/// Parses the three date formats of HTTP, and email dates, which may have a numeric offset. Returns
/// Unix time.
fn parse_date(text: &str) -> Option<u64> {
    match httpdate::parse_http_date(text) {
        Ok(date) => Some(date.duration_since(UNIX_EPOCH).ok()?.as_secs()),
        Err(_) => {
            let date = DateTimeParser::new().parse_timestamp(text).ok()?;
            u64::try_from(date.as_second()).ok()
        }
    }
}

fn classify_error(error: &reqwest::Error) -> DeliveryOutcome {
    let mut cause: Option<&(dyn Error + 'static)> = Some(error);
    while let Some(error) = cause {
        if error.is::<UrlPolicyError>() || error.is::<DescriptorShortage>() {
            return DeliveryOutcome::Refused(error.to_string());
        }
        cause = error.source();
    }
    DeliveryOutcome::Failed {
        error: to_error_line(&describe_error(error)),
        retry_after: None,
        kind: if error.is_connect() {
            FailureKind::Unreachable
        } else {
            FailureKind::Unavailable
        },
    }
}

/// Describes an error by its root cause. The URL is omitted because it may contain a secret.
fn describe_error(error: &reqwest::Error) -> String {
    let mut last: &dyn Error = error;
    while let Some(cause) = last.source() {
        last = cause;
    }
    let summary = match () {
        () if error.is_connect() => "cannot connect",
        () if error.is_builder() => "cannot create the HTTP client",
        () => "connection lost",
    };
    if std::ptr::addr_eq(last, error) {
        summary.to_owned()
    } else {
        let cause = last.to_string();
        format!(
            "{summary}: {}",
            explain_certificate_error(&cause).unwrap_or(&cause)
        )
    }
}

/// Explains the certificate errors that the TLS library reports only by an identifier.
fn explain_certificate_error(cause: &str) -> Option<&'static str> {
    let explanations = [
        (
            "UnknownIssuer",
            "the receiver's certificate is not issued by a trusted CA, or its chain is incomplete; install ca-certificates or add the CA to SSL_CERT_FILE",
        ),
        (
            "CaUsedAsEndEntity",
            "the receiver uses a CA certificate as its server certificate; create a self-signed certificate with basicConstraints=CA:FALSE and add it to SSL_CERT_FILE",
        ),
        (
            "UnsupportedCertVersion",
            "the receiver's certificate is not X.509 version 3; issue it again with a subjectAltName",
        ),
        (
            "BadSignature",
            "the signature of the receiver's certificate does not match the trusted CA of that name",
        ),
    ];
    let found = explanations
        .into_iter()
        .find(|(name, _)| cause.contains(*name));
    found.map(|(_, explanation)| explanation)
}

/// Returns the start of the body, for an error message. The rest is drained, up to a limit, so that
/// the connection can be reused.
async fn read_body_prefix(mut response: Response) -> Vec<u8> {
    let mut text = Vec::new();
    let mut read = 0_usize;
    while read < RESPONSE_BYTES_MAX
        && let Ok(Some(part)) = response.chunk().await
    {
        read = read.saturating_add(part.len());
        let remaining = RESPONSE_BYTES_KEPT.saturating_sub(text.len());
        text.extend(part.iter().take(remaining));
    }
    text
}

/// Reduces text to one line that fits in the attributes of a message.
fn to_error_line(text: &str) -> String {
    let mut line = error_line(text);
    let end = line.floor_char_boundary(limits::ERROR_BYTES_MAX);
    line.truncate(end);
    line
}

#[cfg(test)]
mod tests;
