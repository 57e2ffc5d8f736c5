//! The HTTP API for managed queues on a single group: sending, pulling, settling, listing,
//! deleting, tokens and error codes.

use std::{
    io::Write,
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use trellis_testkit::{
    Client, Roles, assert_latency_below,
    process::{Cluster, Timers},
    user::{text, user},
    wait_until,
};
use trellis_types::{Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

fn start_cluster(nodes: u16) -> Cluster {
    Cluster::builder().nodes(nodes).start().expect("a cluster")
}

fn start_cluster_for_faults() -> Cluster {
    Cluster::builder()
        .nodes(3)
        .timers(Timers::Production)
        .start()
        .expect("a cluster")
}

#[test]
fn a_message_is_sent_to_one_node_pulled_from_another_and_settled_at_the_third() {
    let cluster = start_cluster(3);
    let [producer, worker, third_client] = [0, 1, 2].map(|node| user(&cluster, node));
    let created = producer.expect_ok(
        "PUT",
        "/queues/emails",
        json!({"max_retries": 1, "retry_delay_s": 0}),
    );
    assert_eq!(
        (&created["managed"], &created["settings"]["max_retries"]),
        (&json!(true), &json!(1))
    );

    // Start a long poll while the queue is still empty.
    let first_pull = thread::scope(|scope| {
        let pulled =
            scope.spawn(|| worker.expect_ok("POST", "/queues/emails/pull", json!({"wait_s": 60})));
        wait_until("a waiting worker", || {
            let queue = producer.expect_ok("GET", "/queues/emails", Value::Null);
            (queue["waiting"] == 1).then_some(()).ok_or(queue)
        });
        // The body must be stored byte for byte, without rounding its numbers or changing its
        // whitespace.
        let exact_body = r#"{"n": 123456789012345678901234567890, "a":  [1.10]}"#;
        let message =
            format!(r#"{{"body": {exact_body}, "key": "k", "labels": {{"kind": "welcome"}}}}"#);
        let sent = producer.request_raw("POST", "/queues/emails/messages", &[], &message);
        assert_eq!(sent.status, 200, "{}", sent.body);
        pulled.join().expect("a response")
    });
    let message = &first_pull["messages"][0];
    assert_eq!(
        (&message["attempt"], &message["failures_left"]),
        (&json!(1), &json!(1))
    );
    assert_eq!(
        (&message["key"], &message["labels"]["kind"]),
        (&json!("k"), &json!("welcome"))
    );
    let path = format!("/queues/emails/messages/{}", text(&message["id"]));
    let shown = third_client.request_raw("GET", &path, &[], "");
    assert!(
        shown
            .body
            .contains(r#"{"n": 123456789012345678901234567890, "a":  [1.10]}"#),
        "{}",
        shown.body
    );

    let lease = text(&message["lease_id"]);
    let failed = json!({"fail": [{"lease_id": lease, "error": "smtp"}]});
    let result = third_client.expect_ok("POST", "/queues/emails/settle", failed.clone());
    assert_eq!(result["results"][&lease]["status"], "done");
    // Repeat the settlement, as a client would if the response were lost.
    let result = third_client.expect_ok("POST", "/queues/emails/settle", failed);
    assert_eq!(result["results"][&lease]["status"], "stale");

    let second_pull = worker.expect_ok("POST", "/queues/emails/pull", json!({"wait_s": 20}));
    let message = &second_pull["messages"][0];
    assert_eq!(
        (&message["attempt"], &message["failures"]),
        (&json!(2), &json!(1))
    );
    assert_eq!(message["error"], "smtp");
    let second_lease = text(&message["lease_id"]);
    let result = producer.expect_ok(
        "POST",
        "/queues/emails/settle",
        json!({"ack": [lease, second_lease]}),
    );
    assert_eq!(
        result["results"][&lease],
        json!({"status": "stale", "attempt": 2})
    );
    assert_eq!(result["results"][&second_lease], json!({"status": "done"}));
    let result = producer.expect_ok(
        "POST",
        "/queues/emails/settle",
        json!({"ack": [second_lease]}),
    );
    assert_eq!(
        result["results"][&second_lease],
        json!({"status": "unknown"})
    );
    let stats = worker.expect_ok("GET", "/queues/emails/stats", Value::Null);
    let totals = &stats["totals"];
    assert_eq!(
        [
            &totals["sent"],
            &totals["delivered"],
            &totals["failed"],
            &totals["done"]
        ],
        [1, 2, 1, 1]
    );
}

/// A client that gets no response can repeat its request on any node, with the same idempotency
/// key.
#[test]
fn a_retried_request_takes_effect_once_across_a_failover() {
    let cluster = start_cluster_for_faults();
    let roles = Roles::discover(&cluster);
    let client = user(&cluster, roles.followers[0]);
    client.expect_ok("PUT", "/queues/orders", json!({}));
    let key = [("Idempotency-Key", "order-17")];
    let order = json!({"messages": [{"body": 1}, {"body": 2}]});
    let (_, first) = user(&cluster, roles.leader).request_with_headers(
        "POST",
        "/queues/orders/messages",
        &key,
        &order,
    );
    cluster.kill(roles.leader).expect("it exists");
    let repeat = |method, path: &str, body: &Value| {
        wait_until("a response", || {
            match client.request_with_headers(method, path, &key, body) {
                (200, result) => Ok(result),
                (status, result) => Err((status, result)),
            }
        })
    };
    assert_eq!(
        repeat("POST", "/queues/orders/messages", &order),
        first,
        "the same ids"
    );
    let (status, result) =
        client.request_with_headers("POST", "/queues/orders/messages", &key, &json!({"body": 3}));
    assert_eq!((status, &result["code"]), (422, &json!("key_reused")));

    let options = json!({"max": 10, "timeout_s": 60});
    let pulled = repeat("POST", "/queues/orders/pull", &options);
    assert_eq!(
        pulled["messages"].as_array().map(Vec::len),
        Some(2),
        "{pulled}"
    );
    let replayed = repeat("POST", "/queues/orders/pull", &options);
    assert_eq!(replayed["replayed"], true, "{replayed}");
    for (one, other) in pulled["messages"]
        .as_array()
        .into_iter()
        .flatten()
        .zip(replayed["messages"].as_array().into_iter().flatten())
    {
        assert_eq!(
            (&one["lease_id"], &one["body"]),
            (&other["lease_id"], &other["body"])
        );
    }
}

/// A queue's policy applies to workers of every protocol.
#[test]
fn a_job_that_a_beanstalkd_worker_fails_is_dead_lettered_and_redriven_over_http() {
    let cluster = start_cluster(1);
    let client = user(&cluster, 0);
    client.expect_ok("PUT", "/queues/dead", json!({}));
    let settings = json!({"max_retries": 0, "dead_letter_queue": "dead"});
    client.expect_ok("PUT", "/queues/jobs", settings);
    let tube = TubeName::parse(b"jobs").expect("a name");
    let mut worker = Client::for_tube(cluster.address(0), &tube).expect("a client");
    let put = Request::Put {
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: "no json".into(),
    };
    let Ok(Reply::Inserted(job)) = worker.request(&put) else {
        panic!("the put was refused");
    };
    assert!(matches!(
        worker.request(&Request::Reserve),
        Ok(Reply::Reserved { .. })
    ));
    let in_flight = client.expect_ok("GET", "/queues/jobs/messages?state=in_flight", Value::Null);
    assert_eq!(in_flight["messages"][0]["body_base64"], "bm8ganNvbg==");
    assert!(
        in_flight["messages"][0]["held_by"]["connection"].is_u64(),
        "{in_flight}"
    );
    let release = Request::Release {
        job,
        priority: Priority(0),
        delay: Seconds(0),
    };
    assert!(matches!(worker.request(&release), Ok(Reply::Released)));

    for path in [
        "/queues/jobs/dead-letters",
        "/queues/jobs/messages?state=dead&reason=attempts",
    ] {
        let dead = client.expect_ok("GET", path, Value::Null);
        let message = &dead["messages"][0];
        assert_eq!(
            (&message["state"], &message["died"]["queue"]),
            (&json!("dead"), &json!("jobs"))
        );
    }
    // Selecting `all` excludes the queue's dead letters, unless the filter asks for them.
    for (filter, count) in [
        (json!({"all": true}), 0),
        (json!({"all": true, "state": "dead"}), 1),
    ] {
        let selected = client.expect_ok("POST", "/queues/jobs/selections", filter);
        assert_eq!(selected["count"], count, "{selected}");
    }
    let redriven = client.expect_ok(
        "POST",
        "/queues/dead/actions",
        json!({"action": "redrive", "all": true}),
    );
    assert_eq!(
        (&redriven["done"], &redriven["left"]),
        (&json!(1), &json!(0)),
        "{redriven}"
    );
    assert!(matches!(
        worker.request(&Request::Reserve),
        Ok(Reply::Reserved { .. })
    ));
}

/// A selection covers only the messages that existed when it was made.
#[test]
fn deleting_a_selection_spares_later_messages_even_in_a_plain_tube() {
    let cluster = start_cluster(1);
    let api = user(&cluster, 0);
    let tube = TubeName::parse(b"plain").expect("a name");
    let mut client = Client::for_tube(cluster.address(0), &tube).expect("a client");
    let mut put = |delay| {
        let put = Request::Put {
            priority: Priority(0),
            delay: Seconds(delay),
            ttr: Seconds(60),
            body: "1".into(),
        };
        assert!(matches!(client.request(&put), Ok(Reply::Inserted(_))));
    };
    (0..300).for_each(|_| put(0));
    (0..30).for_each(|_| put(1_000));
    let selected = api.expect_ok("POST", "/queues/plain/selections", json!({"all": true}));
    assert_eq!(
        (&selected["count"], &selected["sample"][0]["body"]),
        (&json!(330), &json!(1))
    );
    put(0);
    let delete = json!({"action": "delete", "selection": selected["selection"]});
    let result = api.expect_ok("POST", "/queues/plain/actions", delete);
    assert_eq!((&result["done"], &result["left"]), (&json!(330), &json!(0)));
    let remaining = api.expect_ok("GET", "/queues/plain", Value::Null);
    assert_eq!(
        (&remaining["ready"], &remaining["delayed"]),
        (&json!(1), &json!(0))
    );

    // Once the tube is a managed queue, it can be deleted together with its messages, but only with
    // a selection.
    api.expect_ok("PUT", "/queues/plain", json!({}));
    assert_eq!(
        api.expect_error("DELETE", "/queues/plain", Value::Null),
        (409, "not_empty".into())
    );
    let selected = api.expect_ok("POST", "/queues/plain/selections", json!({"all": true}));
    let path = format!("/queues/plain?selection={}", text(&selected["selection"]));
    api.expect_ok("DELETE", &path, Value::Null);
    assert_eq!(
        api.expect_ok("GET", "/queues/plain", Value::Null)["managed"],
        false,
        "a client uses the tube"
    );
}

#[test]
fn paginated_lists_miss_no_message() {
    let cluster = start_cluster(1);
    let client = user(&cluster, 0);
    client.expect_ok("PUT", "/queues/q", json!({"per_key": {"ordered": true}}));
    for batch in 0..3 {
        let message = |n: i32| match n % 3 {
            0 => json!({"body": batch * 100 + n}),
            key => {
                json!({"body": batch * 100 + n, "key": format!("k{key}"), "labels": {"odd": (n % 2).to_string()}})
            }
        };
        let messages: Vec<_> = (0..100).map(message).collect();
        client.expect_ok(
            "POST",
            "/queues/q/messages",
            json!({ "messages": messages }),
        );
    }
    let list_bodies = |filter: &str| {
        let mut found = Vec::new();
        let mut cursor = String::new();
        loop {
            let path = format!("/queues/q/messages?limit=70{filter}{cursor}");
            let page = client.expect_ok("GET", &path, Value::Null);
            let messages = page["messages"].as_array().into_iter().flatten();
            found.extend(messages.filter_map(|message| message["body"].as_i64()));
            match page["next"].as_str() {
                Some(next) => cursor = format!("&cursor={next}"),
                None => break,
            }
        }
        found.sort_unstable();
        found
    };
    assert_eq!(list_bodies(""), (0..300).collect::<Vec<_>>());
    assert_eq!(list_bodies("&key=k1").len(), 99);
    assert_eq!(list_bodies("&key=k1&label.odd=1").len(), 51);
    let keys = client.expect_ok("GET", "/queues/q/keys?limit=1", Value::Null);
    assert_eq!(
        (&keys["keys"][0]["waiting"], &keys["next"]),
        (&json!(99), &json!("k1"))
    );
    let hour = client.expect_ok("GET", "/queues/q/observability?range=1h", Value::Null);
    let steps = hour["steps"].as_array().expect("steps");
    let sent: i64 = steps.iter().filter_map(|step| step["sent"].as_i64()).sum();
    assert_eq!((steps.len(), sent), (60, 300));
    let usage = client.expect_ok("GET", "/usage?days=2", Value::Null);
    assert_eq!(usage["queues"], json!([{"name": "q", "operations": 300}]));
}

/// Programs rely on these codes. The codes for an unavailable cluster are tested in
/// `cluster/api_errors.rs`.
#[test]
fn each_client_error_has_its_code() {
    let cluster = start_cluster(1);
    let client = user(&cluster, 0);
    let no_body = Value::Null;
    // A pull does not create the queue.
    assert_eq!(
        client.expect_error("POST", "/queues/q/pull", json!({})),
        (404, "queue_not_found".into())
    );
    client.expect_ok("PUT", "/queues/q", json!({"max_messages": 2}));
    client.expect_ok("PUT", "/queues/dead", json!({"dead_letter_queue": "q"}));
    let large = "x".repeat(128 * 1024);
    let many: Vec<_> = (0..101).map(|_| json!({"body": 1})).collect();
    for (method, path, body, expected) in [
        ("GET", "/nowhere", no_body.clone(), (404, "route_not_found")),
        (
            "POST",
            "/queues",
            no_body.clone(),
            (405, "method_not_allowed"),
        ),
        (
            "GET",
            "/queues/none",
            no_body.clone(),
            (404, "queue_not_found"),
        ),
        ("PATCH", "/queues/none", json!({}), (404, "queue_not_found")),
        ("GET", "/queues/-", no_body.clone(), (400, "malformed")),
        (
            "PUT",
            "/queues/q",
            json!({"retries": 1}),
            (400, "malformed"),
        ),
        (
            "PUT",
            "/queues/q",
            json!({"max_retries": 1001}),
            (400, "malformed"),
        ),
        (
            "GET",
            "/queues?limit=0",
            no_body.clone(),
            (400, "malformed"),
        ),
        (
            "POST",
            "/queues/q/messages",
            json!({}),
            (422, "contradiction"),
        ),
        (
            "DELETE",
            "/tokens/0123456789ab",
            no_body.clone(),
            (404, "token_not_found"),
        ),
        (
            "GET",
            "/queues/q/messages?colour=red",
            no_body.clone(),
            (400, "malformed"),
        ),
        (
            "PATCH",
            "/queues/q",
            json!({"dead_letter_queue": "dead"}),
            (422, "dead_letter_loop"),
        ),
        (
            "PATCH",
            "/queues/q",
            json!({"dead_letter_queue": "none"}),
            (404, "queue_not_found"),
        ),
        ("DELETE", "/queues/q", no_body.clone(), (409, "in_use")),
        (
            "GET",
            "/queues/q/messages/msg_99",
            no_body.clone(),
            (404, "message_not_found"),
        ),
        (
            "POST",
            "/queues/q/messages",
            json!({ "body": large }),
            (413, "too_large"),
        ),
        (
            "POST",
            "/queues/q/messages",
            json!({ "messages": many }),
            (413, "batch_too_large"),
        ),
        (
            "POST",
            "/queues/q/settle",
            json!({"ack": ["1.0"]}),
            (400, "malformed"),
        ),
        (
            "POST",
            "/queues/q/selections",
            json!({}),
            (422, "selection_needed"),
        ),
        (
            "POST",
            "/queues/q/actions",
            json!({"action": "delete", "all": true}),
            (422, "selection_needed"),
        ),
    ] {
        let (status, code) = client.expect_error(method, path, body.clone());
        assert_eq!((status, &*code), expected, "{method} {path}");
    }

    let three = json!({"messages": [{"body": 1}, {"body": 2}, {"body": 3}]});
    let sent = client.expect_ok("POST", "/queues/q/messages", three);
    assert_eq!(
        (&sent["refused"], &sent["messages"][2]["code"]),
        (&json!(1), &json!("queue_full"))
    );
    let full = client.request_raw("POST", "/queues/q/messages", &[], r#"{"body": 4}"#);
    assert!(
        full.status == 429 && full.head.to_lowercase().contains("retry-after:"),
        "{full:?}"
    );
    client.expect_ok(
        "PATCH",
        "/queues/q",
        json!({"max_messages": null, "closed": true}),
    );
    let closed = client.expect_error("POST", "/queues/q/messages", json!({"body": 1}));
    assert_eq!(closed, (409, "queue_closed".into()));
    client.expect_ok(
        "PATCH",
        "/queues/q",
        json!({"closed": false, "ops_per_day": 1}),
    );
    let over_limit = client.expect_error("POST", "/queues/q/messages", json!({"body": 1}));
    assert_eq!(over_limit, (429, "ops_limit".into()));

    let patch = |headers: &[(&str, &str)]| {
        client.request_with_headers("PATCH", "/queues/q", headers, &json!({}))
    };
    let version = client.expect_ok("GET", "/queues/q", Value::Null)["version"].to_string();
    assert_eq!(patch(&[("If-Match", &format!("\"{version}\""))]).0, 200);
    assert_eq!(patch(&[("If-Match", "\"1\"")]).1["code"], "conflict");
    let cross_origin = patch(&[("Origin", "http://evil.example")]);
    assert_eq!(
        (cross_origin.0, &cross_origin.1["code"]),
        (403, &json!("not_allowed"))
    );
    let wrong_host =
        client.request_with_headers("GET", "/queues", &[("Host", "evil.example")], &Value::Null);
    assert_eq!(
        (wrong_host.0, &wrong_host.1["code"]),
        (403, &json!("not_allowed"))
    );
}

/// A token grants its permissions until it is deleted.
#[test]
fn a_token_grants_only_its_permissions() {
    let settings = [
        ("TRELLIS_API_AUTH", "remote"),
        ("TRELLIS_PRICE_PER_MILLION", "2.5"),
    ];
    let cluster = Cluster::builder()
        .settings(&settings)
        .start()
        .expect("a cluster");
    let admin = user(&cluster, 0);
    for queue in ["mail", "orders"] {
        admin.expect_ok("PUT", &format!("/queues/{queue}"), json!({}));
    }
    // A request that comes through a proxy counts as remote, so it requires a token.
    let with_token = |token: &str, method, path, body: Value| {
        let bearer = format!("Bearer {token}");
        let headers = [("X-Forwarded-For", "10.0.0.7"), ("Authorization", &bearer)];
        let (status, result) = admin.request_with_headers(method, path, &headers, &body);
        (status, text(&result["code"]))
    };
    let send = json!({"body": 1});
    let sent = with_token("trl_1_2", "POST", "/queues/mail/messages", send.clone());
    assert_eq!(sent, (401, "no_token".into()));

    let created = admin.expect_ok(
        "POST",
        "/tokens",
        json!({"name": "bob", "rights": ["produce:mail", "admin:dead", "read:orders"]}),
    );
    let token = text(&created["token"]);
    assert_eq!(
        with_token(&token, "POST", "/queues/mail/messages", send.clone()).0,
        200
    );
    for (method, path, body) in [
        ("POST", "/queues/orders/messages", send.clone()),
        ("POST", "/queues/mail/pull", json!({})),
        ("GET", "/queues/mail", Value::Null),
        ("GET", "/cluster", Value::Null),
        ("GET", "/tokens", Value::Null),
        (
            "POST",
            "/tokens",
            json!({"name": "eve", "rights": ["admin"]}),
        ),
        // Dead letters would go to a queue to which this token may not send.
        (
            "PUT",
            "/queues/dead",
            json!({"dead_letter_queue": "orders"}),
        ),
    ] {
        assert_eq!(
            with_token(&token, method, path, body),
            (403, "not_allowed".into()),
            "{method} {path}"
        );
    }
    // Lists and totals include only the queues that the token may read.
    admin.expect_ok("POST", "/queues/orders/messages", send.clone());
    let bearer = format!("Bearer {token}");
    let headers = [("X-Forwarded-For", "10.0.0.7"), ("Authorization", &*bearer)];
    let get_with_token = |path| {
        admin
            .request_with_headers("GET", path, &headers, &Value::Null)
            .1
    };
    let (restricted, all) = (
        get_with_token("/queues"),
        admin.expect_ok("GET", "/queues", Value::Null),
    );
    assert_eq!(
        restricted["queues"].as_array().map(Vec::len),
        Some(1),
        "{restricted}"
    );
    assert_eq!(
        (
            &restricted["queues"][0]["name"],
            &restricted["totals"]["ready"]
        ),
        (&json!("orders"), &json!(1))
    );
    assert_eq!(
        (&all["totals"]["queues"], &all["totals"]["ready"]),
        (&json!(3), &json!(2))
    );
    for queue in ["mail", "orders"] {
        admin.expect_ok("POST", &format!("/queues/{queue}/pull"), json!({"max": 1}));
    }
    let queues = |response: &Value| {
        let messages = response["messages"].as_array().expect("a list");
        let queues = messages.iter().map(|message| text(&message["queue"]));
        queues.collect::<Vec<_>>()
    };
    assert_eq!(queues(&get_with_token("/in-flight")), ["orders"]);
    let all = admin.expect_ok("GET", "/in-flight", Value::Null);
    assert_eq!(
        queues(&all),
        ["mail", "orders"],
        "the oldest delivery comes first: {all}"
    );
    let expected_usage = json!([{"name": "orders", "operations": 2, "price": 5e-6}]);
    assert_eq!(get_with_token("/usage")["queues"], expected_usage);
    assert_eq!(
        admin.expect_ok("GET", "/usage", Value::Null)["days"][29]["operations"],
        4
    );

    let listed = admin.expect_ok("GET", "/tokens", Value::Null);
    assert_eq!(listed["tokens"][0]["name"], "bob");
    assert!(
        !listed.to_string().contains(&token),
        "the list must not contain the secret"
    );
    admin.expect_ok(
        "DELETE",
        &format!("/tokens/{}", text(&created["id"])),
        Value::Null,
    );
    assert_eq!(
        with_token(&token, "POST", "/queues/mail/messages", send).0,
        401
    );
}

/// A disconnected worker must not be assigned the next message.
#[test]
fn a_long_poll_is_canceled_when_its_client_disconnects() {
    let cluster = start_cluster(1);
    let client = user(&cluster, 0);
    client.expect_ok("PUT", "/queues/q", json!({}));
    let wait_for_waiters = |expected: i64| {
        wait_until("the expected number of waiting workers", || {
            let queue = client.expect_ok("GET", "/queues/q", Value::Null);
            (queue["waiting"] == expected).then_some(()).ok_or(queue)
        });
    };
    let mut abandoned =
        TcpStream::connect(cluster.api_address(0)).expect("the server is listening");
    let body = r#"{"wait_s": 60}"#;
    let length = body.len();
    let request = format!(
        "POST /v1/queues/q/pull HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    abandoned
        .write_all(request.as_bytes())
        .expect("the write succeeds");
    wait_for_waiters(1);
    drop(abandoned);
    wait_for_waiters(0);
    client.expect_ok("POST", "/queues/q/messages", json!({"body": 1}));
    client.expect_ok("POST", "/queues/q/pause", json!({"for_s": 3600}));
    let paused = client.expect_ok("POST", "/queues/q/pull", json!({"wait_s": 1}));
    assert_eq!(paused, json!({"messages": [], "paused": true}));
    client.expect_ok("POST", "/queues/q/resume", Value::Null);
    let pulled = client.expect_ok("POST", "/queues/q/pull", json!({}));
    assert_eq!(pulled["messages"][0]["attempt"], 1, "{pulled}");
}

#[test]
fn a_deletion_finishes_although_its_client_disconnects() {
    let cluster = start_cluster(1);
    let client = user(&cluster, 0);
    client.expect_ok("PUT", "/queues/q", json!({}));
    // Send more messages than one log entry can delete.
    let batch: Vec<_> = (0..100).map(|_| json!({"body": 1})).collect();
    for _ in 0..207 {
        client.expect_ok("POST", "/queues/q/messages", json!({ "messages": batch }));
    }
    let selected = client.expect_ok("POST", "/queues/q/selections", json!({"all": true}));
    let path = format!("/queues/q?selection={}", text(&selected["selection"]));
    let mut abandoned =
        TcpStream::connect(cluster.api_address(0)).expect("the server is listening");
    let request = format!("DELETE /v1{path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    abandoned
        .write_all(request.as_bytes())
        .expect("the write succeeds");
    let queue = || client.request("GET", "/queues/q", &Value::Null).1;
    wait_until("the first deleted messages", || {
        let queue = queue();
        let has_started = queue["ready"].as_u64() < Some(20_700);
        has_started.then_some(()).ok_or(queue)
    });
    drop(abandoned);

    wait_until("the queue to be deleted", || {
        let queue = queue();
        (queue["code"] == "queue_not_found")
            .then_some(())
            .ok_or(queue)
    });
}

/// A client without an idempotency key must be able to distinguish "not applied" from "possibly
/// applied".
#[test]
fn without_a_majority_a_request_says_whether_it_may_have_been_done() {
    let cluster = start_cluster_for_faults();
    let roles = Roles::discover(&cluster);
    let client = user(&cluster, roles.leader);
    client.expect_ok("PUT", "/queues/q", json!({}));
    client.expect_ok("POST", "/queues/q/messages", json!({"body": 1}));
    let pulled = client.expect_ok("POST", "/queues/q/pull", json!({"timeout_s": 3600}));
    let lease = text(&pulled["messages"][0]["lease_id"]);
    for follower in &roles.followers {
        cluster.freeze(*follower).expect("it exists");
    }
    let started_at = Instant::now();
    // The leader appends this request to its log before it notices that the majority is lost.
    let code = client.expect_error("POST", "/queues/q/messages", json!({"body": 2}));
    assert_eq!(code, (503, "outcome_unknown".into()));
    assert_latency_below(started_at.elapsed(), Duration::from_secs(20));
    for follower in &roles.followers {
        cluster.thaw(*follower).expect("it exists");
    }
    // The lease on the first message survives, whether or not the leader has changed.
    let settle = json!({ "ack": [lease] });
    wait_until("a majority", || {
        match client.request("POST", "/queues/q/settle", &settle) {
            (200, result) => {
                assert_ne!(result["results"][&lease]["status"], "stale");
                Ok(())
            }
            other => Err(other),
        }
    });
}
