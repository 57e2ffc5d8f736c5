//! Tests access control on the API port: tokens, `Host` headers, cross-origin browser requests and
//! malformed requests. Also tests webhooks that are addressed to the node's own ports.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use trellis_testkit::{
    admin::get,
    process::{Cluster, Timers, free_port},
    user::{User, text, user, user_at},
    wait_until,
};
use tungstenite::{ClientRequestBuilder, WebSocket};

/// Requests that come through a proxy need a token.
const SETTINGS: [(&str, &str); 3] = [
    ("TRELLIS_API_AUTH", "remote"),
    ("TRELLIS_API_HOSTS", "queue.example"),
    ("TRELLIS_LOG", "info"),
];
const PROXIED: (&str, &str) = ("X-Forwarded-For", "192.0.2.7");

fn start_cluster(groups: u16) -> Cluster {
    let cluster = Cluster::builder()
        .groups(groups)
        .settings(&SETTINGS)
        .timers(Timers::Production)
        .start()
        .expect("a cluster");
    user(&cluster, 0).expect_ok("PUT", "/queues/q", json!({"max_retries": 0}));
    cluster
}

/// Returns the path and the `Authorization` header of a new token.
fn create_token(admin: User<'_>, permission: &str) -> (String, String) {
    let created = admin.expect_ok(
        "POST",
        "/tokens",
        json!({"name": "worker", "rights": [permission]}),
    );
    (
        format!("/tokens/{}", text(&created["id"])),
        format!("Bearer {}", text(&created["token"])),
    )
}

fn post(client: User<'_>, bearer: &str, path: &str, body: &Value) -> (u16, Value) {
    let headers = [PROXIED, ("Authorization", bearer), ("Idempotency-Key", "1")];
    client.request_with_headers("POST", path, &headers, body)
}

/// Opens a worker's socket and reads its first ping.
fn worker_socket(cluster: &Cluster, node: u16, bearer: &str) -> WebSocket<TcpStream> {
    let address = cluster.api_address(node);
    let request =
        ClientRequestBuilder::new(format!("ws://{address}/v1/work").parse().expect("a URL"))
            .with_header(PROXIED.0, PROXIED.1)
            .with_header("Authorization", bearer);
    let stream = TcpStream::connect(address).expect("the server is listening");
    stream
        .set_read_timeout(Some(Duration::from_secs(20)))
        .expect("a timeout");
    let (mut socket, _) = tungstenite::client(request, stream).expect("a WebSocket");
    assert!(socket.read().expect("a frame").is_ping());
    socket
}

/// Sends raw bytes and returns the response, after which the server must close the connection.
fn exchange(cluster: &Cluster, request: &str) -> String {
    let mut stream = TcpStream::connect(cluster.api_address(0)).expect("the server is listening");
    stream
        .set_read_timeout(Some(Duration::from_secs(20)))
        .expect("a timeout");
    stream.write_all(request.as_bytes()).expect("written");
    let mut response = String::new();
    stream
        .read_to_string(&mut response)
        .expect("a response before the body's timeout");
    response
}

#[test]
fn refused_failure_reports_are_counted_by_reason() {
    let cluster = start_cluster(1);
    let admin = user(&cluster, 0);
    let (path, worker) = create_token(admin, "consume");
    let (_, reader) = create_token(admin, "read");
    let report = |bearer: &str| {
        let body = json!({"error": "declined"});
        post(admin, bearer, "/queues/q/messages/msg_1/report", &body).0
    };
    let assert_counts = |expected: [u32; 3]| {
        let metrics = get(cluster.admin_address(0), "/metrics").expect("metrics");
        for (reason, count) in ["no_token", "not_allowed", "not_kept"].iter().zip(expected) {
            let line = format!("trellis_refused_reports_total{{reason=\"{reason}\"}} {count}\n");
            assert!(metrics.contains(&line), "no {line} in {metrics}");
        }
    };
    assert_eq!(post(admin, &reader, "/queues/q/pull", &json!({})).0, 403);
    assert_counts([0, 0, 0]);
    assert_eq!([report(&reader), report(&worker)], [403, 409]);
    assert_counts([0, 1, 1]);

    admin.expect_ok("DELETE", &path, Value::Null);
    let pull = || post(admin, &worker, "/queues/q/pull", &json!({}));
    wait_until("the revocation", || {
        let response = pull();
        (response.0 == 401).then_some(()).ok_or(response.1)
    });
    assert_eq!(report(&worker), 401);
    assert_counts([1, 1, 1]);
}

#[test]
fn revoking_a_token_ends_its_waiting_pulls_and_sockets_in_any_group() {
    let cluster = start_cluster(2);
    let admin = user(&cluster, 0);
    for node in [0, 1] {
        let (path, bearer) = create_token(admin, "consume:q");
        let client = user(&cluster, node);
        let mut socket = worker_socket(&cluster, node, &bearer);
        thread::scope(|scope| {
            let pull =
                scope.spawn(|| post(client, &bearer, "/queues/q/pull", &json!({"wait_s": 60})));
            wait_until("the pull to block", || {
                let queue = admin.expect_ok("GET", "/queues/q", Value::Null);
                (queue["waiting"] == 1).then_some(()).ok_or(queue)
            });
            admin.expect_ok("DELETE", &path, Value::Null);
            assert_eq!(pull.join().expect("a response").0, 401);
            let frame = socket
                .read()
                .expect("the reason")
                .into_text()
                .expect("text");
            assert!(
                frame.contains("no_token") && !frame.contains("provided"),
                "{frame}"
            );
            assert!(socket.read().expect("a frame").is_close());
            let others: Vec<_> = (0..20)
                .map(|_| scope.spawn(|| post(client, &bearer, "/queues/q/settle", &json!({})).0))
                .collect();
            assert!(
                others
                    .into_iter()
                    .all(|other| other.join().expect("a status") == 401)
            );
            admin.expect_ok("POST", "/queues/q/messages", json!({"body": node}));
        });
        let message = &admin.expect_ok("POST", "/queues/q/pull", json!({}))["messages"][0];
        assert_eq!(
            (&message["body"], &message["failures"]),
            (&json!(node), &json!(0))
        );
    }
    let log = cluster.log();
    assert!(
        log.contains("token created") && log.contains("token revoked"),
        "{log}"
    );
    assert!(!log.contains("trl_"), "{log}");
}

#[test]
fn a_settlement_whose_token_cannot_be_checked_costs_no_attempt() {
    let cluster = start_cluster(2);
    let rule = json!({"pattern": "far", "groups": [1]});
    user_at(cluster.admin_address(0)).expect_ok("POST", "/routing", rule);
    let (_, bearer) = create_token(user(&cluster, 0), "consume:far");
    let client = user(&cluster, 1);
    client.expect_ok("PUT", "/queues/far", json!({"max_retries": 0}));
    cluster.freeze(0).expect("it runs");
    let pull = || {
        let request = json!({"timeout_s": 1, "wait_s": 2});
        client.expect_ok("POST", "/queues/far/pull", request)["messages"][0].clone()
    };

    // The start of the outage counts as a cluster fault, which excuses a timeout. Wait until a
    // timeout counts again and drops the message.
    client.expect_ok("POST", "/queues/far/messages", json!({"body": 1}));
    wait_until("a timeout that counts as a failure", || {
        pull().as_null().ok_or("the timeout was not counted")
    });

    client.expect_ok("POST", "/queues/far/messages", json!({"body": 2}));
    let pulled = client.expect_ok("POST", "/queues/far/pull", json!({"timeout_s": 6}));
    let ack = json!({"ack": [pulled["messages"][0]["lease_id"]]});
    assert_eq!(post(client, &bearer, "/queues/far/settle", &ack).0, 503);
    wait_until("the second delivery", || {
        (pull()["body"] == 2).then_some(()).ok_or("none")
    });
}

#[test]
fn each_token_has_its_own_idempotency_keys_at_every_node() {
    let cluster = start_cluster(2);
    let tokens = [0, 1].map(|_| create_token(user(&cluster, 0), "produce:q").1);
    let send = |node, bearer: &str| {
        let (status, sent) = post(
            user(&cluster, node),
            bearer,
            "/queues/q/messages",
            &json!({"body": 1}),
        );
        assert_eq!(status, 200, "{sent}");
        text(&sent["messages"][0]["id"])
    };
    assert_ne!(send(0, &tokens[0]), send(0, &tokens[1]));
    assert_eq!(send(1, &tokens[0]), send(0, &tokens[0]));
}

#[test]
fn invalid_requests_are_refused_without_waiting_for_the_body() {
    let cluster = start_cluster(1);
    let head = |extra_headers: &str| {
        format!("POST /v1/queues/q/messages HTTP/1.1\r\nHost: localhost\r\n{extra_headers}")
    };
    for (request, status) in [
        (
            head("Via: proxy\r\nTransfer-Encoding: chunked\r\n\r\n"),
            "401",
        ),
        (head("Content-Length: 2000000\r\n\r\n"), "413"),
        (head("Transfer-Encoding: chunked\r\n\r\nzz\r\n"), "400"),
        (
            head("Content-Encoding: gzip\r\nContent-Length: 2\r\n\r\n{}"),
            "415",
        ),
    ] {
        let response = exchange(&cluster, &request);
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{request}\n{response}"
        );
    }
}

#[test]
fn only_listed_host_names_are_served_and_the_token_is_checked_first() {
    let cluster = start_cluster(1);
    let status = |host: &str, extra_headers: &[(&str, &str)]| {
        let origin = format!("http://{host}");
        let headers = [&[("Host", host), ("Origin", &origin)], extra_headers].concat();
        user(&cluster, 0)
            .request_raw("PUT", "/queues/q", &headers, "{}")
            .status
    };
    assert_eq!(status("queue.example", &[]), 200);
    assert_eq!(status("other.example", &[]), 403);
    assert_eq!(status("other.example", &[PROXIED]), 401);
}

mod smoke {
    use super::*;

    /// A token does not prove that a request comes from a trusted page, because a reverse proxy may
    /// add the token to every request of a signed-in browser.
    #[test]
    fn a_token_waives_the_check_of_the_host_but_not_of_the_page() {
        let cluster = start_cluster(1);
        let (_, bearer) = create_token(user(&cluster, 0), "admin:q");
        let proxied = [PROXIED, ("Authorization", &bearer), ("Host", "ops.example")];
        let pause = |page: (&str, &str)| {
            let headers = [&proxied[..], &[page]].concat();
            let response = user(&cluster, 0).request_raw("POST", "/queues/q/pause", &headers, "{}");
            response.status
        };
        for foreign in [
            ("Origin", "https://other.example"),
            ("Origin", "null"),
            ("Referer", "http://other.example/"),
            ("Sec-Fetch-Site", "same-site"),
        ] {
            assert_eq!(pause(foreign), 403, "{foreign:?}");
        }
        let queue = user(&cluster, 0).expect_ok("GET", "/queues/q", Value::Null);
        assert_eq!(queue["pause_left_s"], 0);
        assert_eq!(pause(("Origin", "https://ops.example")), 204);

        let handshake = format!(
            "GET /v1/work HTTP/1.1\r\nHost: ops.example\r\nOrigin: https://other.example\r\n\
         Via: proxy\r\nAuthorization: {bearer}\r\nConnection: close, Upgrade\r\n\
         Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        );
        let response = exchange(&cluster, &handshake);
        assert!(response.starts_with("HTTP/1.1 403"), "{response}");
    }

    /// This node accepts local requests without a token. Its own webhooks are local too, so it must
    /// recognize them by their headers and require a token for them.
    #[test]
    fn a_webhook_to_the_nodes_own_ports_has_only_the_permissions_of_its_token() {
        let adf = format!("127.0.0.1:{}", free_port().expect("a port"));
        let settings = [
            ("TRELLIS_PUSH_ALLOW", "127.0.0.1/32"),
            ("TRELLIS_ADF_LISTEN", &adf),
        ];
        let cluster = Cluster::builder().settings(&settings).start();
        let cluster = cluster.expect("a node");
        let (api, admin) = (cluster.api_address(0), cluster.admin_address(0));
        let owner = user(&cluster, 0);
        owner.expect_ok("PUT", "/queues/other", json!({}));
        owner.expect_ok("POST", "/queues/other/messages", json!({"body": 1}));
        let (_, bearer) = create_token(owner, "produce:other");
        let (no_token, token) = (json!({}), json!({"Authorization": bearer}));
        let sqs = json!({"X-Amz-Target": "AmazonSQS.PurgeQueue"});
        let deliver = |queue: &str, url: &str, headers: &Value, body: Value| {
            let consumer = json!({"kind": "url", "url": url, "headers": headers});
            owner.expect_ok("PUT", queue, json!({}));
            owner.expect_ok("PUT", &format!("{queue}/consumer"), consumer);
            owner.expect_ok("POST", &format!("{queue}/messages"), json!({"body": body}));
        };

        let pause = format!("http://{api}/v1/queues/other/pause");
        let clear = format!("http://{adf}/queue/clear?queue=other&requestid=1");
        let refused = [
            (&pause, &no_token, "HTTP 401"),
            (&pause, &token, "HTTP 403"),
            (&clear, &no_token, "HTTP 401"),
            (&clear, &token, "HTTP 403"),
            (
                &format!("http://{api}/"),
                &sqs,
                "MissingAuthenticationToken",
            ),
            (&format!("http://{admin}/v1/drain"), &no_token, "HTTP 401"),
            (
                &format!("http://{admin}/v1/backup/kept"),
                &no_token,
                "HTTP 401",
            ),
        ];
        for (number, (url, headers, expected)) in refused.into_iter().enumerate() {
            let queue = format!("/queues/own-{number}");
            deliver(&queue, url, headers, json!({}));
            let error = wait_until("the webhook to fail", || {
                let queue = owner.expect_ok("GET", &queue, Value::Null);
                let error = queue["consumer"]["last_error"].as_str().map(str::to_owned);
                error.ok_or(queue)
            });
            assert!(error.contains(expected), "{url}: {error}");
        }

        let send = format!("http://{api}/v1/queues/other/messages");
        deliver("/queues/relay", &send, &token, json!({"body": 2}));
        let other = wait_until("the permitted send", || {
            let other = owner.expect_ok("GET", "/queues/other", Value::Null);
            (other["ready"] == 2).then(|| other.clone()).ok_or(other)
        });
        assert_eq!(other["pause_left_s"], 0);
    }
}
