//! Tests the ports before the node has started. Opening storage may take minutes, and meanwhile a
//! supervisor must not kill the process, nor a client give up.

use std::{
    future::{Future, ready},
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    pin::Pin,
    sync::Arc,
};

use tokio::sync::watch;
use trellis_http::{
    AdminActions, AdminPort, AdminState, ApiPort, ApiSettings, BackupChunks, BackupRequest, Backups,
};
use trellis_node::cluster::AdminError;
use trellis_service::{AccessControl, TokenPolicy};
use trellis_types::AllowList;

struct Stub;

impl AdminActions for Stub {
    fn drain(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(ready(()))
    }

    fn rebuild(&self) -> Pin<Box<dyn Future<Output = Result<String, String>> + Send>> {
        Box::pin(ready(Ok("moved aside".to_owned())))
    }
}

impl Backups for Stub {
    fn start(
        &self,
        _: BackupRequest,
    ) -> Pin<Box<dyn Future<Output = Result<BackupChunks, AdminError>> + Send>> {
        Box::pin(ready(Err(AdminError::retryable("the node is starting"))))
    }

    fn record_stored(&self) {}
}

fn send_request(address: SocketAddr, method: &str, path: &str) -> (u16, String) {
    send_with_headers(address, method, path, "")
}

/// Sends a request with additional `headers`, each of which ends with CRLF. Returns the status and
/// the body.
fn send_with_headers(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
) -> (u16, String) {
    let mut stream = TcpStream::connect(address).expect("it listens");
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: close\r\ncontent-length: 0\r\n{headers}\r\n"
    );
    stream.write_all(request.as_bytes()).expect("it reads");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("it answers");
    let status = text
        .split(' ')
        .nth(1)
        .and_then(|code| code.parse().ok())
        .expect("a status");
    let body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    (status, body.to_owned())
}

/// Starts the admin port of a process that is still starting or, if a reason is given, quarantined.
fn start_without_node(quarantined: Option<&str>) -> (tokio::runtime::Runtime, SocketAddr) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let port = AdminPort::bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let address = port.address().expect("bound");
    port.start(AdminState {
        name: "trellis-0".to_owned(),
        node: Arc::default(),
        quarantine: watch::channel(quarantined.map(str::to_owned)).1,
        actions: Arc::new(Stub),
        backups: Arc::new(Stub),
        registry: Arc::default(),
        metrics: Arc::new(|| None),
        runtime: runtime.handle().clone(),
    })
    .expect("a thread");
    (runtime, address)
}

/// If the liveness or startup probe failed, a supervisor would restart the process forever.
#[test]
fn a_quarantined_process_stays_live_reports_why_and_allows_a_rebuild() {
    let (_runtime, address) = start_without_node(Some("block 7 is bad"));
    assert_eq!(send_request(address, "GET", "/livez").0, 200);
    assert_eq!(send_request(address, "GET", "/startupz").0, 200);
    assert_eq!(send_request(address, "GET", "/lb").0, 503);
    for (method, path, status) in [
        ("GET", "/readyz", 503),
        ("GET", "/v1/status", 200),
        ("POST", "/v1/snapshot", 503),
    ] {
        let (found, body) = send_request(address, method, path);
        assert_eq!(found, status, "{method} {path}: {body}");
        assert!(body.contains("block 7 is bad"), "{method} {path}: {body}");
    }
    let (status, body) = send_request(address, "POST", "/v1/rebuild");
    assert_eq!(
        (status, body.contains("moved aside")),
        (200, true),
        "{body}"
    );
}

#[test]
fn a_starting_process_is_live_but_neither_started_nor_ready() {
    let (_runtime, address) = start_without_node(None);
    assert_eq!(send_request(address, "GET", "/livez").0, 200);
    let (status, body) = send_request(address, "GET", "/readyz?exclude=lag");
    assert_eq!(status, 503);
    assert!(body.contains("storage is being opened"), "{body}");
    assert!(!body.contains("unknown"), "{body}");
    let (_, body) = send_request(address, "GET", "/readyz?exclude=lag,foo");
    assert!(body.contains("\"unknown\":[\"foo\"]"), "{body}");
    assert_eq!(send_request(address, "GET", "/startupz").0, 503);
    assert_eq!(
        send_request(address, "GET", "/lb"),
        (503, "down\n".to_owned())
    );
    let (status, metrics) = send_request(address, "GET", "/metrics");
    assert_eq!(status, 200);
    let mut others = metrics
        .lines()
        .filter(|line| !line.contains("api_overloads") && !line.contains("refused_reports"));
    assert_eq!((others.next(), others.next()), (Some("# EOF"), None));
    for (method, path) in [
        ("GET", "/v1/status"),
        ("GET", "/v1/members"),
        ("POST", "/v1/snapshot"),
        ("POST", "/v1/drain"),
        ("DELETE", "/v1/members/trellis-1"),
    ] {
        let (status, body) = send_request(address, method, path);
        assert_eq!(status, 503, "{method} {path}: {body}");
        assert!(body.contains("\"error\""), "{method} {path}: {body}");
    }
    let (status, body) = send_request(address, "POST", "/v1/members");
    assert_eq!(status, 415);
    assert!(
        body.contains("\"error\""),
        "a malformed request also gets a JSON error: {body}"
    );
    assert_eq!(send_request(address, "GET", "/nowhere").0, 404);
}

/// A worker exits if its token is rejected, whereas `not_serving` makes it try another node.
#[test]
fn a_starting_process_does_not_reject_tokens_that_it_cannot_verify() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let port = ApiPort::bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let address = port.address().expect("bound");
    let settings = ApiSettings {
        capacity: Default::default(),
        access: AccessControl::new(AllowList::default(), TokenPolicy::All, None),
        push: Arc::default(),
        hosts: Vec::new(),
        price_per_million: None,
        sqs: Default::default(),
    };
    runtime.spawn(port.run(Arc::default(), settings));
    let token = "Authorization: Bearer trl_0123456789ab_secret\r\n";
    for (method, path) in [
        ("GET", "/v1/queues"),
        ("POST", "/v1/queues/mail/pull"),
        ("POST", "/v1/queues/mail/settle"),
        ("GET", "/v1/work"),
    ] {
        let (status, body) = send_with_headers(address, method, path, token);
        assert_eq!(status, 503, "{method} {path}: {body}");
        assert!(body.contains("not_serving"), "{method} {path}: {body}");
        assert_eq!(
            send_request(address, method, path).0,
            401,
            "{method} {path}"
        );
    }
}

/// A web page must not use its visitor's network access to this port.
#[test]
fn cross_origin_changes_are_refused_on_any_route() {
    let (_runtime, address) = start_without_node(Some("block 7 is bad"));
    for (method, path) in [
        ("POST", "/v1/rebuild"),
        ("POST", "/v1/drain"),
        ("POST", "/v1/members"),
        ("DELETE", "/v1/members/trellis-1"),
        ("PUT", "/v1/what-comes-next-year"),
    ] {
        for headers in [
            "Origin: http://evil.example\r\n",
            "Sec-Fetch-Site: cross-site\r\n",
        ] {
            let (status, body) = send_with_headers(address, method, path, headers);
            assert_eq!(status, 403, "{method} {path}: {body}");
            assert!(body.contains("cross-origin"), "{method} {path}: {body}");
        }
    }
    let cross_origin = "Origin: http://evil.example\r\n";
    assert_eq!(
        send_with_headers(address, "GET", "/livez", cross_origin).0,
        200
    );
    let same_origin = "Origin: http://127.0.0.1\r\nSec-Fetch-Site: same-origin\r\n";
    assert_eq!(
        send_with_headers(address, "POST", "/v1/rebuild", same_origin).0,
        200
    );
}
