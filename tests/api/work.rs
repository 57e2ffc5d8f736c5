//! Workers that are handed batches over one WebSocket.

use std::{collections::BTreeMap, io::ErrorKind, net::TcpStream, time::Duration};

use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};
use trellis_testkit::{
    admin::ask_as,
    process::{Cluster, trellis_binary},
};
use trellis_tests::{status, wait_for};
use tungstenite::{
    Error, Message, WebSocket,
    client::IntoClientRequest as _,
    http::HeaderValue,
    protocol::{CloseFrame, frame::coding::CloseCode},
};

const PATIENCE: Duration = Duration::from_secs(30);

fn cluster(nodes: u16, settings: &[(&str, &str)]) -> Cluster {
    let binary = trellis_binary().expect("the binary was built");
    Cluster::start_in(&binary, nodes, settings).expect("a cluster")
}

/// What must succeed, at any node that can do it.
fn does(cluster: &Cluster, node: u16, method: &str, path: &str, body: Value) -> Value {
    let (address, path) = (cluster.api_address(node), format!("/v1{path}"));
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let answer = ask_as(address, method, &path, &[], &body, PATIENCE).expect("an answer");
    assert!(
        (200..300).contains(&answer.status),
        "{method} {path}: {}",
        answer.body
    );
    serde_json::from_str(&answer.body).unwrap_or_default()
}

fn send(cluster: &Cluster, queue: &str, numbers: std::ops::Range<u64>) {
    let messages: Vec<_> = numbers.map(|number| json!({ "body": number })).collect();
    let path = format!("/queues/{queue}/messages");
    let sent = does(cluster, 0, "POST", &path, json!({ "messages": messages }));
    assert_eq!(sent["refused"], 0);
}

struct Worker(WebSocket<TcpStream>);

impl Worker {
    fn connect(cluster: &Cluster, node: u16, headers: &[(&'static str, &str)]) -> Self {
        let address = cluster.api_address(node);
        let stream = TcpStream::connect(address).expect("it listens");
        stream
            .set_read_timeout(Some(PATIENCE))
            .expect("a sound time");
        let url = format!("ws://{address}/v1/work");
        let mut request = url.into_client_request().expect("a request");
        for (name, value) in headers {
            let value = HeaderValue::from_str(value).expect("a value");
            request.headers_mut().insert(*name, value);
        }
        Self(tungstenite::client(request, stream).expect("a WebSocket").0)
    }

    /// One that works for these queues.
    fn of(cluster: &Cluster, node: u16, shifts: &[Value]) -> Self {
        let mut worker = Self::connect(cluster, node, &[]);
        shifts.iter().for_each(|shift| worker.say(shift));
        worker
    }

    fn say(&mut self, what: &Value) {
        let text = Message::text(what.to_string());
        self.0.send(text).expect("it is open");
    }

    /// The next thing that it is told; how the connection ends else.
    fn hears(&mut self) -> Result<Value, Option<CloseCode>> {
        loop {
            match self.0.read() {
                Ok(Message::Text(text)) => return Ok(serde_json::from_str(&text).expect("JSON")),
                Ok(Message::Close(frame)) => return Err(frame.map(|frame| frame.code)),
                Ok(_) => {}
                Err(Error::ConnectionClosed | Error::Protocol(_)) => return Err(None),
                // So it is if the node is killed before it has read all.
                Err(Error::Io(error)) if error.kind() == ErrorKind::ConnectionReset => {
                    return Err(None);
                }
                Err(error) => panic!("nothing in time: {error}"),
            }
        }
    }

    fn hear(&mut self) -> Value {
        self.hears().expect("a word")
    }

    /// The next batch: its number, queue, and bodies with their leases.
    fn batch(&mut self) -> (u64, String, BTreeMap<u64, String>) {
        loop {
            let said = self.hear();
            let Some(messages) = said["messages"].as_array() else {
                assert_eq!(said["problem"], Value::Null, "{said}");
                continue;
            };
            let of = |message: &Value| {
                let lease = message["lease_id"].as_str().expect("a lease").to_owned();
                (message["body"].as_u64().expect("a number"), lease)
            };
            let queue = said["queue"].as_str().expect("a queue").to_owned();
            let number = said["batch"].as_u64().expect("a number");
            return (number, queue, messages.iter().map(of).collect());
        }
    }
}

fn totals(cluster: &Cluster, queue: &str) -> [u64; 2] {
    let stats = does(
        cluster,
        0,
        "GET",
        &format!("/queues/{queue}/stats"),
        Value::Null,
    );
    ["done", "failed"].map(|name| stats["totals"][name].as_u64().expect("a number"))
}

#[test]
fn a_worker_gets_batches_of_several_queues_and_says_what_became_of_each_message() {
    let cluster = cluster(1, &[]);
    for queue in ["mail", "reports"] {
        let path = format!("/queues/{queue}");
        does(
            &cluster,
            0,
            "PUT",
            &path,
            json!({"max_retries": 9, "retry_delay_s": 0}),
        );
    }
    send(&cluster, "mail", 0..25);
    let shifts = [
        json!({"queue": "mail"}),
        json!({"queue": "reports", "max_batch_size": 3, "max_batch_wait_ms": 10_000}),
    ];
    let mut worker = Worker::of(&cluster, 0, &shifts);
    let (batch, queue, first) = worker.batch();
    let bodies: Vec<_> = first.keys().copied().collect();
    assert_eq!((&*queue, bodies), ("mail", (0..10).collect()));
    // Two come at once, and the batch is filled for a while.
    send(&cluster, "reports", 0..2);
    worker.say(&json!({"batch": batch, "retry": [first[&3]], "ack": [first[&4]]}));
    let said = worker.hear();
    assert_eq!(
        said["results"][&first[&3]],
        json!({"status": "done"}),
        "{said}"
    );

    // Those that failed come again, behind what came later or not.
    let (batch, _, second) = worker.batch();
    assert_eq!(second.len(), 10);
    let done = second.values().next().expect("ten");
    worker.say(&json!({"batch": batch, "ack": [done], "error": "smtp", "delay_s": 1}));
    let mut left = 25 - 9 - 1;
    let mut reports = None;
    while left > 0 || reports.is_none() {
        let (batch, queue, messages) = worker.batch();
        match &*queue {
            "mail" => left -= messages.len(),
            _ => reports = Some(messages.len()),
        }
        worker.say(&json!({ "batch": batch }));
    }
    assert_eq!(reports, Some(2), "together, though each came by itself");
    wait_for("the end of all", || {
        let totals = totals(&cluster, "mail");
        (totals == [25, 10]).then_some(()).ok_or(totals)
    });

    for (said, code) in [
        (json!({"queue": "none"}), "queue_not_found"),
        (json!({"queue": "mail", "batch": 1}), "malformed"),
        (json!({"queue": "mail", "max_batch_size": 101}), "malformed"),
        (json!({"batch": 77}), "message_not_found"),
        (json!({"bach": 77}), "malformed"),
        (json!([]), "malformed"),
    ] {
        worker.say(&said);
        let heard = loop {
            let heard = worker.hear();
            if heard["problem"] != Value::Null {
                break heard;
            }
        };
        assert_eq!(heard["problem"]["code"], code, "{said}");
    }
}

#[test]
fn what_a_worker_had_fails_with_its_connection_but_not_when_it_or_its_node_stops_in_good_order() {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start_reviving(&binary, 3).expect("a cluster");
    does(
        &cluster,
        0,
        "PUT",
        "/queues/q",
        json!({"max_retries": 9, "retry_delay_s": 0}),
    );
    send(&cluster, "q", 0..5);
    // Who waits already may get the first by itself when they return.
    let shift = [json!({"queue": "q", "max_batch_size": 5, "max_batch_wait_ms": 2_000})];
    let all: Vec<u64> = (0..5).collect();
    let bodies = |worker: &mut Worker| worker.batch().2.into_keys().collect::<Vec<_>>();

    let mut stops = Worker::of(&cluster, 0, &shift);
    assert_eq!(bodies(&mut stops), all);
    let frame = CloseFrame {
        code: CloseCode::Away,
        reason: "".into(),
    };
    stops.0.close(Some(frame)).expect("it is open");
    let mut crashes = Worker::of(&cluster, 1, &shift);
    assert_eq!(bodies(&mut crashes), all);
    assert_eq!(totals(&cluster, "q"), [0, 0]);
    drop(crashes);
    wait_for("a failure of each", || {
        let totals = totals(&cluster, "q");
        (totals == [0, 5]).then_some(()).ok_or(totals)
    });

    // A node that stops lets its worker finish, and nothing fails.
    let mut worker = Worker::of(&cluster, 2, &shift);
    finish_batch_during_stop(&cluster, &mut worker, 2);
    send(&cluster, "q", 0..5);
    wait_for("its return", || {
        let seen = status(cluster.admin_address(2));
        seen.is_ok_and(|seen| seen["ready"] == true)
            .then_some(())
            .ok_or("it is away")
    });
    let mut worker = Worker::of(&cluster, 1, &shift);
    assert_eq!(bodies(&mut worker), all);
    // And one dies without a word.
    cluster.kill(1).expect("it lives");
    assert!(worker.hears().is_err());
    assert_eq!(totals(&cluster, "q"), [5, 5]);
}

/// Stops the node while the worker has a batch, which it can still settle before it is sent away.
fn finish_batch_during_stop(cluster: &Cluster, worker: &mut Worker, node: u16) {
    let (batch, ..) = worker.batch();
    kill_process(cluster.pid(node).expect("a process"), Signal::TERM).expect("it lives");
    wait_for("the drain", || {
        let seen = status(cluster.admin_address(node)).map_err(|error| error.to_string())?;
        (seen["draining"] == true)
            .then_some(())
            .ok_or(seen.to_string())
    });
    // Longer than a node keeps a connection without work.
    std::thread::sleep(Duration::from_secs(3));
    worker.say(&json!({"batch": batch}));
    assert!(worker.hear()["results"].is_object());
    assert_eq!(worker.hears(), Err(Some(CloseCode::Away)));
}

#[test]
fn a_worker_finishes_a_batch_of_another_group_while_its_node_stops() {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start_groups(&binary, 2, 3).expect("a cluster");
    let rule = r#"{"pattern":"q","groups":[1]}"#;
    let placed = ask_as(
        cluster.admin_address(0),
        "POST",
        "/v1/routing",
        &[],
        rule,
        PATIENCE,
    );
    assert_eq!(placed.expect("an answer").status, 200);
    does(&cluster, 0, "PUT", "/queues/q", json!({}));
    send(&cluster, "q", 0..2);
    let mut worker = Worker::of(&cluster, 1, &[json!({"queue": "q", "max_batch_size": 1})]);
    finish_batch_during_stop(&cluster, &mut worker, 1);
    assert_eq!(totals(&cluster, "q"), [1, 0]);
}

#[test]
fn a_worker_needs_a_token_for_each_queue_for_as_long_as_it_works() {
    let cluster = cluster(1, &[("TRELLIS_API_AUTH", "remote")]);
    for queue in ["mail", "orders"] {
        does(&cluster, 0, "PUT", &format!("/queues/{queue}"), json!({}));
    }
    let wish = json!({"name": "bob", "rights": ["consume:mail"]});
    let made = does(&cluster, 0, "POST", "/tokens", wish);
    let bearer = format!("Bearer {}", made["token"].as_str().expect("a token"));
    let headers = [("x-forwarded-for", "10.0.0.7"), ("authorization", &bearer)];
    let mut worker = Worker::connect(&cluster, 0, &headers);
    worker.say(&json!({"queue": "orders"}));
    assert_eq!(worker.hear()["problem"]["code"], "not_allowed");
    worker.say(&json!({"queue": "mail"}));
    send(&cluster, "mail", 0..1);
    let (batch, _, _) = worker.batch();
    worker.say(&json!({ "batch": batch }));
    assert_eq!(worker.hear()["batch"], batch);

    let token = format!("/tokens/{}", made["id"].as_str().expect("an id"));
    does(&cluster, 0, "DELETE", &token, Value::Null);
    send(&cluster, "mail", 1..2);
    assert_eq!(worker.hear()["problem"]["code"], "no_token");
    let left = wait_for("its return", || {
        let queue = does(&cluster, 0, "GET", "/queues/mail", Value::Null);
        (queue["ready"] == 1).then_some(queue.clone()).ok_or(queue)
    });
    assert_eq!(left["in_flight"], 0);
}

#[test]
fn a_batch_leaves_as_soon_as_it_cannot_grow() {
    let cluster = cluster(1, &[]);
    for (queue, concurrency, size) in [("full", 100, 5), ("limited", 3, 3)] {
        // A batch that waited for its time would outlast the test's patience.
        let settings = json!({"concurrency": concurrency, "processing_timeout_s": 600});
        does(&cluster, 0, "PUT", &format!("/queues/{queue}"), settings);
        send(&cluster, queue, 0..1);
        let subscription =
            json!({"queue": queue, "max_batch_size": 5, "max_batch_wait_ms": 60_000});
        let mut worker = Worker::of(&cluster, 0, &[subscription]);
        wait_for("the first message", || {
            let shown = does(&cluster, 0, "GET", &format!("/queues/{queue}"), Value::Null);
            (shown["in_flight"] == 1).then_some(()).ok_or(shown)
        });
        send(&cluster, queue, 1..20);
        assert_eq!(worker.batch().2.len(), size);
    }
}

#[test]
fn a_javascript_worker_can_send_long_errors_and_leave_cleanly() {
    let cluster = cluster(1, &[]);
    does(
        &cluster,
        0,
        "PUT",
        "/queues/mail",
        json!({"retry_delay_s": 0}),
    );
    send(&cluster, "mail", 0..1);
    let mut worker = Worker::of(&cluster, 0, &[json!({"queue": "mail"})]);
    let (number, ..) = worker.batch();
    worker.say(&json!({"batch": number, "error": "x".repeat(70_000)}));
    worker.batch();
    let frame = CloseFrame {
        code: CloseCode::from(4001),
        reason: "".into(),
    };
    worker.0.close(Some(frame)).expect("it is open");

    let mut next = Worker::of(&cluster, 0, &[json!({"queue": "mail"})]);
    let (number, ..) = next.batch();
    assert_eq!(totals(&cluster, "mail"), [0, 1]);
    next.say(&json!({"batch": number, "error": "x".repeat(1_100_000)}));
    assert_eq!(next.hears(), Err(Some(CloseCode::Size)));
}
