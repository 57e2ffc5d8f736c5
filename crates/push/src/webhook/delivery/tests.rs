//! Tests of webhook requests and of the classification of their responses.

use std::{
    io::{Read as _, Write as _},
    net::{IpAddr, SocketAddr, TcpListener},
};

use parking_lot::Mutex;
use trellis_types::Seconds;

use super::*;
use crate::{
    annotations::{Consumer, DeliveryKind},
    webhook::{Headers, config::Endpoint, system_lookup},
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
        (521, FailureKind::Unavailable),
        (524, FailureKind::ServerError),
        (525, FailureKind::Unavailable),
        (530, FailureKind::Unavailable),
    ] {
        let DeliveryOutcome::Failed { kind: found, .. } = classify(status, None, None) else {
            panic!("{status} is a failure");
        };
        assert_eq!(found, kind, "{status}");
    }
}

#[test]
fn an_empty_body_leaves_no_colon_in_the_error() {
    for body in ["", " \r\n"] {
        let outcome = classify_response(StatusCode::TOO_MANY_REQUESTS, None, Some("no"), body, 0);
        let error = "HTTP 429".to_owned();
        assert_eq!(outcome, DeliveryOutcome::Rejected { error });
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
        has_backoff: true,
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
async fn a_redirect_names_its_location_without_the_path_and_query_of_the_request() {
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
        matches!(&outcome, DeliveryOutcome::Failed { error, .. } if error.ends_with("Location: /[redacted]/")),
        "{outcome:?}"
    );
}

#[tokio::test]
async fn the_body_of_a_success_is_read_so_that_the_connection_is_reused() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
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
            skip_request(&mut stream)?;
            stream.write_all(response.as_bytes())?;
        }
        Ok(())
    });
    let sender = loopback_client(&system_lookup());
    for _ in 0..2 {
        assert_eq!(send_to(&sender, &url).await, DeliveryOutcome::Done);
        // The connection returns to the pool in a task of its own.
        tokio::task::yield_now().await;
    }
    receiver.join().expect("no panic").expect("two requests");
}

#[tokio::test]
async fn a_status_counts_even_if_its_body_stalls() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/", listener.local_addr().expect("an address"));
    // The stream stays open until the thread is joined.
    let receiver = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept()?;
        stream.read_exact(&mut [0])?;
        stream.write_all(b"HTTP/1.1 503 Unavailable\r\ncontent-length: 9\r\n\r\n")?;
        std::io::Result::Ok(stream)
    });
    let sender = loopback_client(&system_lookup());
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

/// Answers every request to `address` with `response`, and keeps its connections open. Returns the
/// bound address.
fn serve(address: SocketAddr, response: String) -> SocketAddr {
    let listener = TcpListener::bind(address).expect("a port");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let response = response.clone();
            std::thread::spawn(move || -> std::io::Result<()> {
                loop {
                    skip_request(&mut stream)?;
                    stream.write_all(response.as_bytes())?;
                }
            });
        }
    });
    address
}

/// Reads one request of [`send_to`].
fn skip_request(stream: &mut std::net::TcpStream) -> std::io::Result<()> {
    let mut request = Vec::new();
    let mut byte = [0_u8];
    while !request.ends_with(b"\r\n\r\n1") {
        stream.read_exact(&mut byte)?;
        request.push(byte[0]);
    }
    Ok(())
}

fn empty_response(status: u16, headers: &str) -> String {
    format!("HTTP/1.1 {status} Status\r\n{headers}content-length: 0\r\n\r\n")
}

fn loopback_client(lookup: &Lookup) -> WebhookClient {
    let policy = UrlPolicy::new("127.0.0.0/8".parse().into_iter().collect());
    WebhookClient::new(policy, lookup).expect("a client")
}

#[tokio::test]
async fn a_success_counts_despite_unusual_headers() {
    let sender = loopback_client(&system_lookup());
    for headers in [
        "x-folded: a\r\n  b\r\n",
        "x-space : a\r\n",
        "x-control: a\x01b\r\n",
        "no colon\r\n",
        &"set-cookie: a=1\r\n".repeat(500),
    ] {
        let address = serve(([127, 0, 0, 1], 0).into(), empty_response(200, headers));
        let outcome = send_to(&sender, &format!("http://{address}/")).await;
        assert_eq!(outcome, DeliveryOutcome::Done, "{headers}");
    }
}

#[tokio::test]
async fn a_busy_webhook_follows_a_change_of_dns() {
    let old = serve(([127, 0, 0, 1], 0).into(), empty_response(200, ""));
    let new = serve(([127, 0, 0, 2], old.port()).into(), empty_response(410, ""));
    let current: Arc<Mutex<IpAddr>> = Arc::new(Mutex::new(old.ip()));
    let record = Arc::clone(&current);
    let lookup: Lookup = Arc::new(move |_| Box::pin(std::future::ready(Ok(vec![*record.lock()]))));
    let sender = loopback_client(&lookup);
    let url = format!("http://hooks.example:{}/", old.port());
    assert_eq!(send_to(&sender, &url).await, DeliveryOutcome::Done);

    *current.lock() = new.ip();
    let mut outcome = DeliveryOutcome::Done;
    for _ in 0..5 {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(5)).await;
        tokio::time::resume();
        outcome = send_to(&sender, &url).await;
    }
    assert_eq!(outcome, DeliveryOutcome::Gone);
}

/// The policy is checked when the connection resolves the name, so a forbidden host is never
/// contacted.
#[tokio::test]
async fn a_name_that_resolves_to_loopback_is_never_contacted() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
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
