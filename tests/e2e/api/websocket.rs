//! Workers that receive batches over a WebSocket (`/v1/work`).

use std::{
    collections::BTreeMap,
    io::ErrorKind,
    net::TcpStream,
    time::{Duration, Instant},
};

use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};
use trellis_testkit::{
    admin::{http_request_with_headers, status},
    assert_latency_below,
    process::{Cluster, Timers},
    wait_until,
};
use tungstenite::{
    Error, Message, WebSocket,
    client::IntoClientRequest as _,
    http::HeaderValue,
    protocol::{CloseFrame, frame::coding::CloseCode},
};

const TIMEOUT: Duration = Duration::from_secs(30);

fn start_cluster(nodes: u16, settings: &[(&str, &str)]) -> Cluster {
    Cluster::builder()
        .nodes(nodes)
        .settings(settings)
        .start()
        .expect("a cluster")
}

/// Sends an API request to `node`, asserts a 2xx status, and returns the JSON body.
fn expect_ok(cluster: &Cluster, node: u16, method: &str, path: &str, body: Value) -> Value {
    let (address, path) = (cluster.api_address(node), format!("/v1{path}"));
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let response =
        http_request_with_headers(address, method, &path, &[], &body, TIMEOUT).expect("a response");
    assert!(
        (200..300).contains(&response.status),
        "{method} {path}: {}",
        response.body
    );
    serde_json::from_str(&response.body).unwrap_or_default()
}

fn send(cluster: &Cluster, queue: &str, numbers: std::ops::Range<u64>) {
    let messages: Vec<_> = numbers.map(|number| json!({ "body": number })).collect();
    let path = format!("/queues/{queue}/messages");
    let sent = expect_ok(cluster, 0, "POST", &path, json!({ "messages": messages }));
    assert_eq!(sent["refused"], 0);
}

struct Worker(WebSocket<TcpStream>);

impl Worker {
    fn connect(cluster: &Cluster, node: u16, headers: &[(&'static str, &str)]) -> Self {
        let address = cluster.api_address(node);
        let stream = TcpStream::connect(address).expect("the server is listening");
        stream
            .set_read_timeout(Some(TIMEOUT))
            .expect("a valid timeout");
        let url = format!("ws://{address}/v1/work");
        let mut request = url.into_client_request().expect("a request");
        for (name, value) in headers {
            let value = HeaderValue::from_str(value).expect("a value");
            request.headers_mut().insert(*name, value);
        }
        Self(tungstenite::client(request, stream).expect("a WebSocket").0)
    }

    /// Connects to `node` and sends these subscription frames.
    fn subscribe(cluster: &Cluster, node: u16, subscriptions: &[Value]) -> Self {
        let mut worker = Self::connect(cluster, node, &[]);
        subscriptions
            .iter()
            .for_each(|subscription| worker.send_frame(subscription));
        worker
    }

    fn send_frame(&mut self, frame: &Value) {
        let text = Message::text(frame.to_string());
        self.0.send(text).expect("the socket is open");
    }

    /// Returns the next text frame as JSON. If the connection ends, returns its close code, if it
    /// has one.
    fn try_receive(&mut self) -> Result<Value, Option<CloseCode>> {
        loop {
            match self.0.read() {
                Ok(Message::Text(text)) => return Ok(serde_json::from_str(&text).expect("JSON")),
                Ok(Message::Close(frame)) => return Err(frame.map(|frame| frame.code)),
                Ok(_) => {}
                Err(Error::ConnectionClosed | Error::Protocol(_)) => return Err(None),
                // The connection is reset if the node is killed while it has unread input.
                Err(Error::Io(error)) if error.kind() == ErrorKind::ConnectionReset => {
                    return Err(None);
                }
                Err(error) => panic!("no frame in time: {error}"),
            }
        }
    }

    fn receive(&mut self) -> Value {
        self.try_receive().expect("a frame")
    }

    /// Returns the next batch's number, its queue, and the lease ID for each message body.
    fn next_batch(&mut self) -> (u64, String, BTreeMap<u64, String>) {
        loop {
            let frame = self.receive();
            let Some(messages) = frame["messages"].as_array() else {
                assert_eq!(frame["problem"], Value::Null, "{frame}");
                continue;
            };
            let body_and_lease = |message: &Value| {
                let lease = message["lease_id"].as_str().expect("a lease").to_owned();
                (message["body"].as_u64().expect("a number"), lease)
            };
            let queue = frame["queue"].as_str().expect("a queue").to_owned();
            let number = frame["batch"].as_u64().expect("a number");
            return (number, queue, messages.iter().map(body_and_lease).collect());
        }
    }
}

fn totals(cluster: &Cluster, queue: &str) -> [u64; 2] {
    let stats = expect_ok(
        cluster,
        0,
        "GET",
        &format!("/queues/{queue}/stats"),
        Value::Null,
    );
    ["done", "failed"].map(|name| stats["totals"][name].as_u64().expect("a number"))
}

#[test]
fn a_worker_receives_batches_from_several_queues_and_settles_each_message() {
    let cluster = start_cluster(1, &[]);
    for queue in ["mail", "reports"] {
        let path = format!("/queues/{queue}");
        expect_ok(
            &cluster,
            0,
            "PUT",
            &path,
            json!({"max_retries": 9, "retry_delay_s": 0}),
        );
    }
    send(&cluster, "mail", 0..25);
    send(&cluster, "reports", 0..2);
    let mut worker = Worker::subscribe(&cluster, 0, &[json!({"queue": "mail"})]);
    let (batch, queue, first) = worker.next_batch();
    let bodies: Vec<_> = first.keys().copied().collect();
    assert_eq!((&*queue, bodies), ("mail", (0..10).collect()));

    worker.send_frame(&json!({"batch": batch, "retry": [first[&3]], "ack": [first[&4]]}));
    let frame = worker.receive();
    assert_eq!(
        frame["results"][&first[&3]],
        json!({"status": "done"}),
        "{frame}"
    );

    // The retried message is delivered again, in this batch or a later one.
    let (batch, _, second) = worker.next_batch();
    assert_eq!(second.len(), 10);
    let acked_lease = second.values().next().expect("ten");
    worker
        .send_frame(&json!({"batch": batch, "ack": [acked_lease], "error": "smtp", "delay_s": 1}));
    // Two messages do not fill a batch of three, so the node waits for more.
    let (batch_wait, subscribed_at) = (Duration::from_millis(500), Instant::now());
    let wait_ms = batch_wait.as_millis();
    worker.send_frame(
        &json!({"queue": "reports", "max_batch_size": 3, "max_batch_wait_ms": wait_ms}),
    );
    let mut remaining = 25 - 9 - 1;
    let mut reports = None;
    while remaining > 0 || reports.is_none() {
        let (batch, queue, messages) = worker.next_batch();
        match &*queue {
            "mail" => remaining -= messages.len(),
            _ => {
                assert!(subscribed_at.elapsed() >= batch_wait);
                reports = Some(messages.len());
            }
        }
        worker.send_frame(&json!({ "batch": batch }));
    }
    assert_eq!(reports, Some(2), "both messages arrive in one batch");
    wait_until("all messages to finish", || {
        let totals = totals(&cluster, "mail");
        (totals == [25, 10]).then_some(()).ok_or(totals)
    });

    for (frame, code) in [
        (json!({"queue": "none"}), "queue_not_found"),
        (json!({"queue": "mail", "batch": 1}), "malformed"),
        (json!({"queue": "mail", "max_batch_size": 101}), "malformed"),
        (json!({"batch": 77}), "message_not_found"),
        (json!({"bach": 77}), "malformed"),
        (json!([]), "malformed"),
    ] {
        worker.send_frame(&frame);
        let reply = loop {
            let reply = worker.receive();
            if reply["problem"] != Value::Null {
                break reply;
            }
        };
        assert_eq!(reply["problem"]["code"], code, "{frame}");
    }
}

#[test]
fn a_broken_connection_fails_its_batch_but_a_clean_close_or_node_stop_does_not() {
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .nodes(3)
        .auto_restart()
        .start()
        .expect("a cluster");
    expect_ok(
        &cluster,
        0,
        "PUT",
        "/queues/q",
        json!({"max_retries": 9, "retry_delay_s": 0}),
    );
    send(&cluster, "q", 0..5);
    // The long `max_batch_wait_ms` makes each worker receive all five messages in one batch, even
    // if they return to the queue one at a time. A full batch is sent without further waiting.
    let subscription = [json!({"queue": "q", "max_batch_size": 5, "max_batch_wait_ms": 20_000})];
    let all: Vec<u64> = (0..5).collect();
    let bodies = |worker: &mut Worker| worker.next_batch().2.into_keys().collect::<Vec<_>>();

    let mut closing_worker = Worker::subscribe(&cluster, 0, &subscription);
    assert_eq!(bodies(&mut closing_worker), all);
    let frame = CloseFrame {
        code: CloseCode::Away,
        reason: "".into(),
    };
    closing_worker
        .0
        .close(Some(frame))
        .expect("the socket is open");
    let mut crashing_worker = Worker::subscribe(&cluster, 1, &subscription);
    assert_eq!(bodies(&mut crashing_worker), all);
    assert_eq!(totals(&cluster, "q"), [0, 0]);
    drop(crashing_worker);
    wait_until("one failure of each message", || {
        let totals = totals(&cluster, "q");
        (totals == [0, 5]).then_some(()).ok_or(totals)
    });

    // A node that stops on SIGTERM lets its worker finish the batch, so no message fails.
    let mut worker = Worker::subscribe(&cluster, 2, &subscription);
    finish_batch_during_stop(&cluster, &mut worker, 2);
    send(&cluster, "q", 0..5);
    wait_until("the node to be ready", || {
        let state = status(cluster.admin_address(2));
        state
            .is_ok_and(|state| state["ready"] == true)
            .then_some(())
            .ok_or("the node is not ready")
    });
    let mut worker = Worker::subscribe(&cluster, 1, &subscription);
    assert_eq!(bodies(&mut worker), all);
    // A killed node does not cause failures either.
    cluster.kill(1).expect("the node is running");
    assert!(worker.try_receive().is_err());
    assert_eq!(totals(&cluster, "q"), [5, 5]);
}

/// Sends SIGTERM to the node while the worker has a batch. The worker can still settle it, and the
/// node then closes the connection.
fn finish_batch_during_stop(cluster: &Cluster, worker: &mut Worker, node: u16) {
    let (batch, ..) = worker.next_batch();
    kill_process(cluster.pid(node).expect("a process"), Signal::TERM).expect("the node is running");
    wait_until("the drain to start", || {
        let state = status(cluster.admin_address(node)).map_err(|error| error.to_string())?;
        (state["draining"] == true)
            .then_some(())
            .ok_or(state.to_string())
    });
    // Wait longer than the 2 s after which a stopping node closes an idle connection.
    std::thread::sleep(Duration::from_secs(3));
    worker.send_frame(&json!({"batch": batch}));
    assert!(worker.receive()["results"].is_object());
    assert_eq!(worker.try_receive(), Err(Some(CloseCode::Away)));
}

mod node_failure {
    use super::*;

    /// The frozen node serves one subscription itself, and relays the other to the second group.
    #[test]
    fn the_workers_of_a_frozen_node_hide_no_message() {
        let cluster = Cluster::builder()
            .timers(Timers::Production)
            .groups(2)
            .nodes(3)
            .start();
        let cluster = cluster.expect("two groups");
        let rule = r#"{"pattern":"far","groups":[1]}"#;
        let admin = cluster.admin_address(0);
        let placed = http_request_with_headers(admin, "POST", "/v1/routing", &[], rule, TIMEOUT);
        assert_eq!(placed.expect("a response").status, 200);
        let queues = ["near", "far"];
        let subscriptions = queues.map(|queue| json!({"queue": queue, "max_batch_size": 1}));
        for queue in queues {
            let settings = json!({"max_retries": 0, "processing_timeout_s": 3_600});
            expect_ok(&cluster, 0, "PUT", &format!("/queues/{queue}"), settings);
        }
        let _frozen = Worker::subscribe(&cluster, 2, &subscriptions);
        for queue in queues {
            wait_until("the subscription", || {
                let shown = expect_ok(&cluster, 0, "GET", &format!("/queues/{queue}"), Value::Null);
                (shown["waiting"] == 1).then_some(()).ok_or(shown)
            });
        }

        cluster.freeze(2).expect("the node runs");
        let frozen_at = Instant::now();
        queues.iter().for_each(|queue| send(&cluster, queue, 0..1));
        let mut healthy = Worker::subscribe(&cluster, 0, &subscriptions);
        assert_ne!(healthy.next_batch().1, healthy.next_batch().1);
        assert_latency_below(frozen_at.elapsed(), Duration::from_secs(15));
    }
}

#[test]
fn a_worker_needs_permission_for_each_queue_and_loses_access_with_its_token() {
    let cluster = start_cluster(1, &[("TRELLIS_API_AUTH", "remote")]);
    for queue in ["mail", "orders"] {
        expect_ok(&cluster, 0, "PUT", &format!("/queues/{queue}"), json!({}));
    }
    let token_request = json!({"name": "bob", "rights": ["consume:mail"]});
    let created = expect_ok(&cluster, 0, "POST", "/tokens", token_request);
    let bearer = format!("Bearer {}", created["token"].as_str().expect("a token"));
    let headers = [("x-forwarded-for", "10.0.0.7"), ("authorization", &bearer)];
    let mut worker = Worker::connect(&cluster, 0, &headers);
    worker.send_frame(&json!({"queue": "orders"}));
    assert_eq!(worker.receive()["problem"]["code"], "not_allowed");
    worker.send_frame(&json!({"queue": "mail"}));
    send(&cluster, "mail", 0..1);
    let (batch, _, _) = worker.next_batch();
    worker.send_frame(&json!({ "batch": batch }));
    assert_eq!(worker.receive()["batch"], batch);

    let token = format!("/tokens/{}", created["id"].as_str().expect("an id"));
    expect_ok(&cluster, 0, "DELETE", &token, Value::Null);
    send(&cluster, "mail", 1..2);
    assert_eq!(worker.receive()["problem"]["code"], "no_token");
    let after_revocation = wait_until("the message to be released", || {
        let queue = expect_ok(&cluster, 0, "GET", "/queues/mail", Value::Null);
        (queue["ready"] == 1).then_some(queue.clone()).ok_or(queue)
    });
    assert_eq!(after_revocation["in_flight"], 0);
}

mod smoke {
    use super::*;

    #[test]
    fn a_batch_is_delivered_as_soon_as_it_cannot_grow() {
        let cluster = start_cluster(1, &[]);
        for (queue, concurrency, size) in [("full", 100, 5), ("limited", 3, 3)] {
            // A batch that waited for `max_batch_wait_ms` would exceed the socket's read timeout.
            let settings = json!({"concurrency": concurrency, "processing_timeout_s": 600});
            expect_ok(&cluster, 0, "PUT", &format!("/queues/{queue}"), settings);
            send(&cluster, queue, 0..1);
            let subscription =
                json!({"queue": queue, "max_batch_size": 5, "max_batch_wait_ms": 60_000});
            let mut worker = Worker::subscribe(&cluster, 0, &[subscription]);
            wait_until("the first message", || {
                let shown = expect_ok(&cluster, 0, "GET", &format!("/queues/{queue}"), Value::Null);
                (shown["in_flight"] == 1).then_some(()).ok_or(shown)
            });
            send(&cluster, queue, 1..20);
            assert_eq!(worker.next_batch().2.len(), size);
        }
    }
}

#[test]
fn a_javascript_worker_can_send_long_errors_and_close_cleanly() {
    let cluster = start_cluster(1, &[]);
    expect_ok(
        &cluster,
        0,
        "PUT",
        "/queues/mail",
        json!({"retry_delay_s": 0}),
    );
    send(&cluster, "mail", 0..1);
    let mut worker = Worker::subscribe(&cluster, 0, &[json!({"queue": "mail"})]);
    let (number, ..) = worker.next_batch();
    worker.send_frame(&json!({"batch": number, "error": "x".repeat(70_000)}));
    worker.next_batch();
    let frame = CloseFrame {
        code: CloseCode::from(4001),
        reason: "".into(),
    };
    worker.0.close(Some(frame)).expect("the socket is open");

    let mut next = Worker::subscribe(&cluster, 0, &[json!({"queue": "mail"})]);
    let (number, ..) = next.next_batch();
    assert_eq!(totals(&cluster, "mail"), [0, 1]);
    next.send_frame(&json!({"batch": number, "error": "x".repeat(1_100_000)}));
    assert_eq!(next.try_receive(), Err(Some(CloseCode::Size)));
}
