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
use trellis_api::trace::TRACEPARENT;
use trellis_types::{JobId, TubeName, limits};

use super::{
    breaker::FailureKind,
    config::WebhookConfig,
    connections::Connections,
    redact,
    secret::sign,
    url_policy::{Lookup, UrlPolicy, UrlPolicyError},
};

/// The maximum number of bytes read from a response body.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// The number of bytes kept from a response body. It exceeds the length of an error, so that a secret is still
/// whole when it is redacted.
const RESPONSE_BYTES_KEPT: usize = 9 * 1024;
/// How long the body of a successful response is read, so that the connection can be reused. The limit is needed
/// because the body might never end.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// How long the body of an unsuccessful response is read for the error message. After that, the status alone is used.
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
    /// Nothing was sent, because the URL policy forbids the destination or the request is invalid.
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
        let connections =
            Connections::new(&policy, lookup, &tls).map_err(|error| describe_error(&error))?;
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

    /// Makes one delivery attempt. Returns its outcome and the HTTP status, if there was a response.
    pub(crate) async fn send(&self, webhook: WebhookRequest<'_>) -> (DeliveryOutcome, Option<u16>) {
        let mut status = None;
        (self.exchange(webhook, &mut status).await, status)
    }

    /// Sends the request and classifies the result. It sets `received` to the status of the response, if there is one.
    async fn exchange(
        &self,
        webhook: WebhookRequest<'_>,
        received: &mut Option<u16>,
    ) -> DeliveryOutcome {
        let config = webhook.config;
        let (url, timeout) = (&config.endpoint.url, config.request_timeout());
        // Check the URL here, because an IP literal bypasses the resolver that enforces the policy for host names.
        if let Err(refused) = self.policy.check(url.as_str()) {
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
            .header("webhook-id", id)
            .header("webhook-timestamp", webhook.now)
            .header("webhook-signature", signature)
            .header("queue-name", webhook.queue.as_str())
            .header("queue-attempt", webhook.attempt)
            .body(webhook.body);
        let request = match request {
            Ok(request) => request,
            Err(error) => {
                return DeliveryOutcome::Refused(format!("invalid webhook request: {error}"));
            }
        };
        let exchange = async {
            match &self.route {
                Route::Network(connections) => connections.execute(request, timeout).await,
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
                let limit = match status.is_success() {
                    true => DRAIN_TIMEOUT,
                    false => ERROR_BODY_TIMEOUT,
                };
                // A body that times out is discarded, because a truncated secret in it would not be redacted.
                let body = tokio::time::timeout(limit, read_body_prefix(response)).await;
                let body = body
                    .ok()
                    .filter(|_| !status.is_success())
                    .unwrap_or_default();
                let header = |name: &str| headers.get(name)?.to_str().ok();
                let text = match header("location").filter(|_| status.is_redirection()) {
                    Some(location) => format!(
                        "redirects are not followed; Location: {}",
                        redact::url_without_credentials(location)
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
    let error = to_error_line(&format!("HTTP {}: {text}", status.as_u16()));
    if retry.is_some_and(|retry| retry.trim().eq_ignore_ascii_case("no")) {
        return DeliveryOutcome::Rejected { error };
    }
    DeliveryOutcome::Failed {
        error,
        retry_after: retry_after.and_then(|text| parse_retry_after(text, now)),
        kind: match status.as_u16() {
            429 => FailureKind::Throttled,
            502..=504 => FailureKind::Unavailable,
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

/// Parses the three date formats of HTTP, and email dates, which may have a numeric offset. Returns Unix time.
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
        if let Some(refused) = error.downcast_ref::<UrlPolicyError>() {
            return DeliveryOutcome::Refused(refused.to_string());
        }
        cause = error.source();
    }
    DeliveryOutcome::Failed {
        error: to_error_line(&describe_error(error)),
        retry_after: None,
        kind: match error.is_connect() {
            true => FailureKind::Unreachable,
            false => FailureKind::Unavailable,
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
    match std::ptr::addr_eq(last, error) {
        true => summary.to_owned(),
        false => {
            let cause = last.to_string();
            format!(
                "{summary}: {}",
                explain_certificate_error(&cause).unwrap_or(&cause)
            )
        }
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

/// Returns the start of the body, for an error message. The rest is drained, up to a limit, so that the
/// connection can be reused.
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
    let mut line = String::new();
    for word in text.split(|character: char| character.is_whitespace() || character.is_control()) {
        if word.is_empty() {
            continue;
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
        if line.len() > limits::ERROR_BYTES_MAX {
            break;
        }
    }
    let end = line.floor_char_boundary(limits::ERROR_BYTES_MAX);
    line.truncate(end);
    line
}

#[cfg(test)]
mod tests {
    use trellis_types::Seconds;

    use super::*;
    use crate::{
        annotations::{Consumer, DeliveryKind},
        webhook::{Endpoint, Headers},
    };

    fn classify(status: u16, retry_after: Option<&str>, retry: Option<&str>) -> DeliveryOutcome {
        let status = StatusCode::from_u16(status).expect("a status");
        classify_response(status, retry_after, retry, "what\nis wrong", 784_111_777)
    }

    #[test]
    fn the_response_determines_the_outcome() {
        assert_eq!(classify(204, None, None), DeliveryOutcome::Done);
        assert_eq!(classify(410, None, None), DeliveryOutcome::Gone);
        let error = "HTTP 422: what is wrong".to_owned();
        assert_eq!(
            classify(422, None, Some("No")),
            DeliveryOutcome::Rejected { error }
        );
        for (status, kind) in [
            (302, FailureKind::Declined),
            (400, FailureKind::Declined),
            (429, FailureKind::Throttled),
            (500, FailureKind::ServerError),
            (503, FailureKind::Unavailable),
        ] {
            let DeliveryOutcome::Failed { kind: found, .. } = classify(status, None, None) else {
                panic!("{status} is a failure");
            };
            assert_eq!(found, kind, "{status}");
        }
    }

    #[test]
    fn retry_after_accepts_seconds_or_a_date() {
        let retry_after = |text| match classify(503, Some(text), None) {
            DeliveryOutcome::Failed { retry_after, .. } => {
                retry_after.map(|retry_after| retry_after.as_secs())
            }
            _ => None,
        };
        assert_eq!(retry_after("120"), Some(120));
        assert_eq!(retry_after("99999999"), Some(RETRY_AFTER_SECONDS_MAX));
        assert_eq!(retry_after("Sun, 06 Nov 1994 08:50:37 GMT"), Some(60));
        assert_eq!(retry_after("Sun, 06 Nov 1994 08:00:00 GMT"), Some(0));
        assert_eq!(retry_after("Sunday, 06-Nov-94 08:50:37 GMT"), Some(60));
        assert_eq!(retry_after("Sun Nov  6 08:50:37 1994"), Some(60));
        assert_eq!(retry_after("Sun, 06 Nov 1994 09:50:37 +0100"), Some(60));
        assert_eq!(retry_after("soon"), None);
    }

    #[test]
    fn errors_are_truncated_to_one_line_at_a_character_boundary() {
        let long = "ä\r\n".repeat(500);
        let short = to_error_line(&long);
        assert!(short.len() <= limits::ERROR_BYTES_MAX && short.starts_with("ä ä"));
    }

    #[test]
    fn certificate_errors_are_explained() {
        let cause = "invalid peer certificate: Other(OtherError(CaUsedAsEndEntity))";
        assert!(explain_certificate_error(cause).is_some_and(|text| text.contains("CA:FALSE")));
        assert_eq!(explain_certificate_error("connection refused"), None);
    }

    async fn send_to(sender: &WebhookClient, url: &str) -> DeliveryOutcome {
        let mut consumer = Consumer::new(DeliveryKind::Url);
        url.clone_into(&mut consumer.url);
        let config = WebhookConfig {
            endpoint: Endpoint::from_consumer(&consumer).expect("a URL"),
            secrets: Vec::new(),
            headers: Headers::default(),
            id_prefix: String::new(),
            timeout: Seconds(10),
            ordered: false,
            outage_grace: Duration::ZERO,
        };
        let webhook = WebhookRequest {
            job: JobId(1),
            attempt: 1,
            queue: &TubeName::default_tube(),
            body: Bytes::from_static(b"1"),
            trace: None,
            config: &config,
            now: 0,
        };
        sender.send(webhook).await.0
    }

    #[tokio::test]
    async fn a_redirect_names_its_location_without_the_query() {
        let transport: Transport = Arc::new(|_| {
            let response = http::Response::builder()
                .status(308)
                .header("location", "/in/?key=1");
            let response = response.body(Bytes::new()).expect("a response");
            Box::pin(async move { response })
        });
        let sender = WebhookClient::with_transport(UrlPolicy::default(), transport);
        let outcome = send_to(&sender, "https://hooks.example/in?key=1").await;
        assert!(
            matches!(&outcome, DeliveryOutcome::Failed { error, .. } if error.ends_with("Location: /in/")),
            "{outcome:?}"
        );
    }

    #[tokio::test]
    async fn the_body_of_a_success_is_read_so_that_the_connection_is_reused() {
        use std::io::{Read as _, Write as _};

        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}/", listener.local_addr().expect("an address"));
        // Serves only one connection. The response is too long to arrive with its head.
        let receiver = std::thread::spawn(move || -> std::io::Result<()> {
            let (mut stream, _) = listener.accept()?;
            let body = "x".repeat(RESPONSE_BYTES_MAX / 2);
            let response = format!(
                "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            for _ in 0..2 {
                let (mut request, mut byte) = (Vec::new(), [0_u8]);
                while !request.ends_with(b"\r\n\r\n1") {
                    stream.read_exact(&mut byte)?;
                    request.push(byte[0]);
                }
                stream.write_all(response.as_bytes())?;
            }
            Ok(())
        });
        let policy = UrlPolicy::new("127.0.0.1/32".parse().into_iter().collect());
        let sender =
            WebhookClient::new(policy, &crate::webhook::system_lookup()).expect("a client");
        for _ in 0..2 {
            assert_eq!(send_to(&sender, &url).await, DeliveryOutcome::Done);
            // The connection returns to the pool in a task of its own.
            tokio::task::yield_now().await;
        }
        receiver.join().expect("no panic").expect("two requests");
    }

    #[tokio::test]
    async fn a_status_counts_even_if_its_body_stalls() {
        use std::io::{Read as _, Write as _};

        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}/", listener.local_addr().expect("an address"));
        // The stream stays open until the thread is joined.
        let receiver = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept()?;
            stream.read_exact(&mut [0])?;
            stream.write_all(b"HTTP/1.1 503 Unavailable\r\ncontent-length: 9\r\n\r\n")?;
            std::io::Result::Ok(stream)
        });
        let policy = UrlPolicy::new("127.0.0.1/32".parse().into_iter().collect());
        let sender =
            WebhookClient::new(policy, &crate::webhook::system_lookup()).expect("a client");
        let outcome = send_to(&sender, &url).await;
        assert!(
            matches!(
                outcome,
                DeliveryOutcome::Failed {
                    kind: FailureKind::Unavailable,
                    ..
                }
            ),
            "{outcome:?}"
        );
        receiver.join().expect("no panic").expect("a request");
    }

    /// The policy is checked when the connection resolves the name, so a forbidden host is never contacted.
    #[tokio::test]
    async fn a_name_that_resolves_to_loopback_is_never_contacted() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket");
        let port = listener.local_addr().expect("an address").port();
        let loopback: Lookup = Arc::new(|_| Box::pin(async { Ok(vec![[127, 0, 0, 1].into()]) }));
        let sender = WebhookClient::new(UrlPolicy::default(), &loopback).expect("a client");
        let outcome = send_to(&sender, &format!("https://hooks.example:{port}/")).await;
        assert!(
            matches!(&outcome, DeliveryOutcome::Refused(reason) if reason.contains("127.0.0.1")),
            "{outcome:?}"
        );
        assert!(
            listener.accept().is_err(),
            "the client connected to a forbidden address"
        );
    }
}
