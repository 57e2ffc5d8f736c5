//! The HTTP API of a sharded cluster, in which any node serves the queues of all groups.
//!
//! A single test runs all checks in order on one cluster, and later checks rely on what earlier
//! ones have created.

use std::{
    fs,
    io::Write,
    net::TcpStream,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use trellis_testkit::{
    admin::http_request,
    assert_latency_below,
    process::{Cluster, Timers, temporary_dir, trellis_binary},
    user::{User, text, user},
    wait_until,
};
use tungstenite::Message;

/// Nodes 0 to 2 form group 0. Nodes 3 to 5 form group 1, which owns the queues whose names start
/// with `b.`.
fn start_cluster() -> Cluster {
    let settings = [("TRELLIS_API_AUTH", "remote")];
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .groups(2)
        .nodes(3)
        .settings(&settings)
        .start()
        .expect("two groups");
    let rule = r#"{"pattern":"b.*","groups":[1]}"#;
    let timeout = Duration::from_secs(30);
    let placed = http_request(
        cluster.admin_address(4),
        "POST",
        "/v1/routing",
        rule,
        timeout,
    );
    let placed = placed.expect("a response");
    assert_eq!(placed.status, 200, "{}", placed.body);
    cluster
}

/// The message IDs of group 1 are above this value (design 17.1).
const GROUP_1_BASE_ID: u64 = 1 << 44;

fn id_number(id: &Value) -> u64 {
    let number = text(id).strip_prefix("msg_").map(str::parse);
    number.expect("an id").expect("a number")
}

/// One step of the test, which runs on the shared cluster.
type Check = fn(&Cluster);

#[test]
fn any_node_serves_the_queues_of_all_groups() {
    let cluster = start_cluster();
    let client_at = |node| user(&cluster, node);

    // A queue is created in the group that owns its name, whichever node receives the request.
    for (first_node, queue) in [(0, "b.mail"), (1, "b.dead"), (3, "mail"), (4, "dead")] {
        let path = format!("/queues/{queue}");
        client_at(first_node).expect_ok("PUT", &path, json!({"retry_delay_s": 0}));
        let sent = client_at(5 - first_node).expect_ok(
            "POST",
            &format!("{path}/messages"),
            json!({"body": 1}),
        );
        assert_eq!(
            id_number(&sent["messages"][0]["id"]) > GROUP_1_BASE_ID,
            queue.starts_with("b.")
        );
        for node in 0..6 {
            assert_eq!(
                client_at(node).expect_ok("GET", &path, Value::Null)["ready"],
                1
            );
        }
        let pulled = client_at(first_node).expect_ok("POST", &format!("{path}/pull"), json!({}));
        let lease = text(&pulled["messages"][0]["lease_id"]);
        let settled = client_at(5 - first_node).expect_ok(
            "POST",
            &format!("{path}/settle"),
            json!({ "ack": [lease] }),
        );
        assert_eq!(settled["results"][&lease]["status"], "done");
    }
    check_etags_and_idempotency_keys(client_at(1));
    let checks: [(&str, Check); 9] = [
        ("waiting", check_long_polls),
        ("long responses", check_large_responses),
        ("mistakes", check_errors),
        ("rights", check_permissions),
        ("lists", check_merged_lists),
        ("batches", check_websocket_worker),
        ("tokens", check_tokens_and_schedules),
        ("commands", check_cli),
        ("a lost group", check_loss_of_a_group),
    ];
    for (name, check) in checks {
        let started_at = Instant::now();
        check(&cluster);
        println!("{name}: {:?}", started_at.elapsed());
    }
}

fn check_etags_and_idempotency_keys(client: User<'_>) {
    let shown = client.request_raw("GET", "/queues/b.mail", &[], "");
    let tag = shown.head.lines().find_map(|line| {
        let (name, value) = line.split_once(": ")?;
        name.eq_ignore_ascii_case("etag").then(|| value.to_owned())
    });
    let tag = tag.expect("an ETag");
    let change = |tag: &str| {
        let headers = [("If-Match", tag)];
        client.request_with_headers(
            "PATCH",
            "/queues/b.mail",
            &headers,
            &json!({"max_retries": 5}),
        )
    };
    assert_eq!(change(&tag).0, 200);
    assert_eq!(change(&tag).1["code"], "conflict");

    let send = |body| {
        let key = [("Idempotency-Key", "order-17")];
        client.request_with_headers(
            "POST",
            "/queues/b.mail/messages",
            &key,
            &json!({ "body": body }),
        )
    };
    let (first, again) = (send(17), send(17));
    assert_eq!((first.0, &first), (200, &again), "it is sent once");
    assert_eq!(send(18).1["code"], "key_reused");
    client.expect_ok("POST", "/queues/b.mail/pull", json!({"timeout_s": 3600}));
}

fn check_long_polls(cluster: &Cluster) {
    let wait_for_waiters = |expected: i64| {
        wait_until("the expected number of waiting workers", || {
            let queue = user(cluster, 4).expect_ok("GET", "/queues/b.mail", Value::Null);
            (queue["waiting"] == expected).then_some(()).ok_or(queue)
        });
    };
    let mut abandoned =
        TcpStream::connect(cluster.api_address(0)).expect("the server is listening");
    let body = r#"{"wait_s": 60}"#;
    let request = format!(
        "POST /v1/queues/b.mail/pull HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    abandoned
        .write_all(request.as_bytes())
        .expect("the write succeeds");
    wait_for_waiters(1);
    drop(abandoned);
    wait_for_waiters(0);
    let pulled = thread::scope(|scope| {
        let options = json!({"wait_s": 60});
        let pull = || user(cluster, 1).expect_ok("POST", "/queues/b.mail/pull", options);
        let pulled = scope.spawn(pull);
        wait_for_waiters(1);
        user(cluster, 2).expect_ok("POST", "/queues/b.mail/messages", json!({"body": "late"}));
        pulled.join().expect("a response")
    });
    let message = &pulled["messages"][0];
    assert_eq!(
        (&message["body"], &message["attempt"]),
        (&json!("late"), &json!(1)),
        "the disconnected client must not get the message: {pulled}"
    );
}

/// The forwarded response exceeds gRPC's default message limit of 4 MiB.
fn check_large_responses(cluster: &Cluster) {
    let client = user(cluster, 2);
    client.expect_ok("PUT", "/queues/b.long", json!({}));
    let body = "x".repeat(125_000);
    let batch = json!({"messages": [{"body": body}, {"body": body}]});
    for _ in 0..18 {
        client.expect_ok("POST", "/queues/b.long/messages", batch.clone());
    }
    let pulled = client.expect_ok("POST", "/queues/b.long/pull", json!({"max": 100}));
    let messages = pulled["messages"].as_array().expect("messages");
    let bodies = messages.iter().map(|message| text(&message["body"]).len());
    assert_eq!(bodies.collect::<Vec<_>>(), [125_000; 36]);
    let all = client.expect_ok("POST", "/queues/b.long/selections", json!({"all": true}));
    let selection = text(&all["selection"]);
    client.expect_ok(
        "DELETE",
        &format!("/queues/b.long?selection={selection}"),
        Value::Null,
    );
}

fn check_errors(cluster: &Cluster) {
    for (method, path, body, expected) in [
        (
            "GET",
            "/queues/b.none",
            Value::Null,
            (404, "queue_not_found"),
        ),
        (
            "PUT",
            "/queues/b.mail",
            json!({"retries": 1}),
            (400, "malformed"),
        ),
        (
            "GET",
            "/queues/b.mail/messages?colour=red",
            Value::Null,
            (400, "malformed"),
        ),
        (
            "POST",
            "/queues/b.mail",
            Value::Null,
            (405, "method_not_allowed"),
        ),
        ("PUT", "/queues/b.%20", json!({}), (400, "malformed")),
    ] {
        for node in [0, 3] {
            let (status, code) = user(cluster, node).expect_error(method, path, body.clone());
            assert_eq!((status, &*code), expected, "{method} {path} at {node}");
        }
    }
    // Messages cannot move between groups, whether as dead letters or by a `move` action.
    let move_action = json!({"action": "move", "to": "mail", "all": true});
    for (method, path, body, field) in [
        (
            "PATCH",
            "/queues/b.mail",
            json!({"dead_letter_queue": "dead"}),
            "dead_letter_queue",
        ),
        (
            "PUT",
            "/queues/mail",
            json!({"dead_letter_queue": "b.dead"}),
            "dead_letter_queue",
        ),
        ("POST", "/queues/b.mail/actions", move_action, "to"),
    ] {
        for node in [1, 4] {
            let (status, response) = user(cluster, node).request(method, path, &body);
            assert_eq!(
                (status, &response["code"]),
                (422, &json!("contradiction")),
                "{response}"
            );
            assert_eq!(response["field"], field);
            assert!(
                text(&response["detail"]).contains("trellis tubes place"),
                "{response}"
            );
        }
    }
    let settings = json!({"dead_letter_queue": "b.dead"});
    user(cluster, 0).expect_ok("PATCH", "/queues/b.mail", settings);
}

/// Returns the ID and the `Authorization` header value of a new token.
fn create_token(client: User<'_>, rights: &[&str]) -> (String, String) {
    let created = client.expect_ok("POST", "/tokens", json!({"name": "bob", "rights": rights}));
    (
        text(&created["id"]),
        format!("Bearer {}", text(&created["token"])),
    )
}

/// Headers that make a request appear to come through a proxy, so that it requires a token.
fn proxied_headers(bearer: &str) -> [(&str, &str); 2] {
    [("X-Forwarded-For", "10.0.0.7"), ("Authorization", bearer)]
}

/// The receiving node authenticates the token, and its permissions also apply in the group that
/// executes the request.
fn check_permissions(cluster: &Cluster) {
    let client = user(cluster, 0);
    let (_, bearer) = create_token(client, &["produce:b.mail", "admin:b.own"]);
    let headers = proxied_headers(&bearer);
    for (method, path, body, expected) in [
        ("POST", "/queues/b.mail/messages", json!({"body": 1}), 200),
        ("POST", "/queues/b.mail/pull", json!({}), 403),
        ("PUT", "/queues/b.own", json!({}), 200),
        (
            "PATCH",
            "/queues/b.own",
            json!({"dead_letter_queue": "b.dead"}),
            403,
        ),
        (
            "PATCH",
            "/queues/b.own",
            json!({"dead_letter_queue": "b.mail"}),
            200,
        ),
    ] {
        let (status, response) = client.request_with_headers(method, path, &headers, &body);
        assert_eq!(status, expected, "{method} {path} {body}: {response}");
    }
    let without_token = [("X-Forwarded-For", "10.0.0.7")];
    let refused =
        client.request_with_headers("GET", "/queues/b.mail", &without_token, &Value::Null);
    assert_eq!((refused.0, &refused.1["code"]), (401, &json!("no_token")));
}

fn field_values(list: &Value, field: &str) -> Vec<String> {
    let list = list.as_array().expect("a list").iter();
    list.map(|item| text(&item[field])).collect()
}

fn check_merged_lists(cluster: &Cluster) {
    for queue in ["b.dead", "dead"] {
        let path = format!("/queues/{queue}/messages");
        user(cluster, 0).expect_ok("POST", &path, json!({"body": 1}));
    }
    let all = ["b.dead", "b.mail", "b.own", "dead", "default", "mail"];
    let mut totals = Vec::new();
    for node in [0, 4] {
        let client = user(cluster, node);
        let list = complete_list(client, "/queues");
        assert_eq!(field_values(&list["queues"], "name"), all, "at node {node}");
        assert_eq!(list["totals"]["queues"], all.len());
        let (mut paged, mut cursor) = (Vec::new(), String::new());
        while paged.len() < 10 {
            let page = complete_list(client, &format!("/queues?limit=2&cursor={cursor}"));
            paged.extend(field_values(&page["queues"], "name"));
            match page["next"].as_str() {
                Some(next) => next.clone_into(&mut cursor),
                None => break,
            }
        }
        assert_eq!(paged, all);
        totals.push(list["totals"].clone());
    }
    assert_eq!(totals[0], totals[1]);
    // Message ages must grow in both groups, although the cluster is idle.
    wait_until("the ready messages to age", || {
        let list = user(cluster, 1).expect_ok("GET", "/queues?sort=oldest&limit=2", Value::Null);
        let age = |index: usize| list["queues"][index]["oldest_age_s"].as_u64();
        (age(0) >= Some(2) && age(1) >= Some(2))
            .then_some(())
            .ok_or(list)
    });

    let (_, bearer) = create_token(user(cluster, 0), &["read:b.*", "read:mail"]);
    let restricted = user(cluster, 1).request_with_headers(
        "GET",
        "/queues",
        &proxied_headers(&bearer),
        &Value::Null,
    );
    assert_eq!(
        field_values(&restricted.1["queues"], "name"),
        ["b.dead", "b.mail", "b.own", "mail"]
    );
    assert_eq!(restricted.1["totals"]["queues"], 4);

    let client = user(cluster, 2);
    client.expect_ok("POST", "/queues/mail/messages", json!({"body": 1}));
    client.expect_ok("POST", "/queues/mail/pull", json!({"timeout_s": 60}));
    let in_flight = complete_list(client, "/in-flight");
    let queues = field_values(&in_flight["messages"], "queue");
    assert_eq!(
        queues.first().map(String::as_str),
        Some("b.mail"),
        "{in_flight}"
    );
    assert_eq!(
        queues.last().map(String::as_str),
        Some("mail"),
        "the oldest delivery comes first"
    );
    let usage = complete_list(client, "/usage");
    let queues = field_values(&usage["queues"], "name");
    assert!(
        queues.contains(&"b.mail".into()) && queues.contains(&"mail".into()),
        "{usage}"
    );
    let shown = client.expect_ok("GET", "/cluster", Value::Null);
    let groups = shown["groups"].as_array().expect("two groups").iter();
    let groups = groups.map(|group| (group["members"].as_array().map(Vec::len), &group["queues"]));
    assert_eq!(
        groups.collect::<Vec<_>>(),
        [(Some(3), &json!([])), (Some(3), &json!(["b.*"]))]
    );
}

fn check_websocket_worker(cluster: &Cluster) {
    let mut round = 0;
    // A stall of the test machine excuses the delivery, so the scenario may have to be repeated.
    let failures = wait_until("a counted failure", || {
        round += 1;
        match failures_after_disconnect(cluster, round) {
            failures if failures == 0 => Err("the delivery was excused"),
            failures => Ok(failures),
        }
    });
    assert_eq!(failures, 1);
}

/// Lets a worker abandon one of two batches, and returns the failures of that message when it is
/// delivered again.
fn failures_after_disconnect(cluster: &Cluster, round: u64) -> Value {
    let client = user(cluster, 1);
    for queue in ["b.work", "work"] {
        let path = format!("/queues/{queue}");
        client.expect_ok("PUT", &path, json!({"max_retries": 5, "retry_delay_s": 0}));
        client.expect_ok("POST", &format!("{path}/messages"), json!({"body": queue}));
    }
    let connect = || {
        let url = format!("ws://{}/v1/work", cluster.api_address(1));
        let (mut worker, _) = tungstenite::connect(url).expect("a WebSocket");
        for queue in ["b.work", "work"] {
            let subscription = json!({"queue": queue, "max_batch_size": 1}).to_string();
            worker
                .send(Message::text(subscription))
                .expect("the socket is open");
        }
        worker
    };
    let mut worker = connect();
    let mut receive = || loop {
        if let Message::Text(text) = worker.read().expect("a frame") {
            let frame: Value = serde_json::from_str(&text).expect("JSON");
            assert_eq!(frame["problem"], Value::Null);
            return frame;
        }
    };
    let mut batches = [receive(), receive()];
    batches.sort_by_key(|batch| text(&batch["queue"]));
    for (batch, queue) in batches.iter().zip(["b.work", "work"]) {
        assert_eq!(
            (&batch["queue"], &batch["messages"][0]["body"]),
            (&json!(queue), &json!(queue))
        );
    }
    // Acknowledge one batch, then disconnect without a close frame, which fails the other batch.
    let done = json!({"batch": batches[1]["batch"]}).to_string();
    worker
        .send(Message::text(done))
        .expect("the socket is open");
    drop(worker);
    let mut worker = connect();
    let redelivery = loop {
        if let Message::Text(text) = worker.read().expect("a frame") {
            break serde_json::from_str::<Value>(&text).expect("JSON");
        }
    };
    assert_eq!(redelivery["queue"], "b.work", "{redelivery}");
    let done = json!({"batch": redelivery["batch"]}).to_string();
    worker
        .send(Message::text(done))
        .expect("the socket is open");
    wait_until("both messages to be done", || {
        let done = |queue| {
            let stats = client.expect_ok("GET", &format!("/queues/{queue}/stats"), Value::Null);
            (stats["backlog"].clone(), stats["totals"]["done"].clone())
        };
        let found = (done("b.work"), done("work"));
        let all = (json!(0), json!(round));
        let is_done = found == (all.clone(), all);
        is_done.then_some(()).ok_or_else(|| format!("{found:?}"))
    });
    // Close properly, so that this worker receives nothing in a later round.
    worker.close(None).expect("the socket is open");
    while worker.read().is_ok() {}
    redelivery["messages"][0]["failures"].clone()
}

fn check_tokens_and_schedules(cluster: &Cluster) {
    let (id, bearer) = create_token(user(cluster, 3), &["read:mail", "read:b.mail"]);
    let status_with_token = |node, queue: &str| {
        let path = format!("/queues/{queue}");
        user(cluster, node)
            .request_with_headers("GET", &path, &proxied_headers(&bearer), &Value::Null)
            .0
    };
    for node in 0..6 {
        let found = ["mail", "b.mail", "dead"].map(|queue| status_with_token(node, queue));
        assert_eq!(found, [200, 200, 403], "at node {node}");
        let listed = user(cluster, node).expect_ok("GET", "/tokens", Value::Null);
        assert_eq!(listed["tokens"].as_array().map(Vec::len), Some(3));
    }
    user(cluster, 5).expect_ok("DELETE", &format!("/tokens/{id}"), Value::Null);
    let started_at = Instant::now();
    wait_until("the deleted token to be rejected", || {
        let found: Vec<_> = (0..6).map(|node| status_with_token(node, "mail")).collect();
        (found == [401; 6]).then_some(()).ok_or(found)
    });
    assert_latency_below(started_at.elapsed(), Duration::from_secs(5));
    let bad = user(cluster, 4).request_with_headers(
        "GET",
        "/queues/mail",
        &proxied_headers("Bearer trl_../x_y"),
        &Value::Null,
    );
    assert_eq!(bad.0, 401);

    let cron = |queue| json!({"cron": "0 0 1 1 *", "queue": queue, "body": {"n": 1}});
    user(cluster, 0).expect_ok("PUT", "/schedules/b", cron("b.own"));
    user(cluster, 4).expect_ok("PUT", "/schedules/a", cron("dead"));
    for node in [0, 3] {
        let client = user(cluster, node);
        let list = complete_list(client, "/schedules");
        assert_eq!(field_values(&list["schedules"], "name"), ["a", "b"]);
        assert_eq!(
            client.expect_ok("GET", "/schedules/b", Value::Null)["queue"],
            "b.own"
        );
        let sent = client.expect_ok("POST", "/schedules/b/run", Value::Null);
        assert!(id_number(&sent["id"]) > GROUP_1_BASE_ID);
        let (status, response) = client.request("PUT", "/schedules/b", &cron("dead"));
        assert_eq!(
            (status, &response["field"]),
            (409, &json!("queue")),
            "{response}"
        );
        assert_eq!(
            client.expect_error("GET", "/schedules/c", Value::Null).1,
            "schedule_not_found"
        );
        assert_eq!(
            client.expect_error("PUT", "/schedules/c", cron("b.none")).1,
            "queue_not_found"
        );
    }
    user(cluster, 1).expect_ok("POST", "/outgoing/pause", Value::Null);
    assert_eq!(
        user(cluster, 5).expect_ok("GET", "/outgoing", Value::Null)["state"],
        "paused"
    );
    user(cluster, 5).expect_ok("POST", "/outgoing/resume", Value::Null);
    assert_eq!(
        user(cluster, 1).expect_ok("GET", "/outgoing", Value::Null)["state"],
        "on"
    );
    user(cluster, 1).expect_ok("DELETE", "/schedules/b", Value::Null);
    assert_eq!(
        user(cluster, 4)
            .expect_error("GET", "/schedules/b", Value::Null)
            .0,
        404
    );
}

const PROJECT: &str = r#"
    [[queues.consumers]]
    queue = "b.new"
    dead_letter_queue = "b.dead"

    [[queues.consumers]]
    queue = "new"
    dead_letter_queue = "dead"

    [[schedules]]
    name = "yearly"
    cron = "@yearly"
    queue = "b.new"
"#;

fn check_cli(cluster: &Cluster) {
    let dir = temporary_dir().expect("a directory");
    let file = dir.path().join("project.toml");
    fs::write(&file, PROJECT).expect("written");
    let file = file.to_str().expect("a path");
    let run = |node: u16, args: &[&str]| {
        let output = Command::new(trellis_binary().expect("the binary was built"))
            .args(args)
            .env("TRELLIS_API", cluster.api_address(node).to_string())
            .env("TRELLIS_ADDR", cluster.admin_address(node).to_string())
            .output()
            .expect("the command starts");
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert!(run(0, &["apply", "-f", file]).ends_with("3 changed, 2 unchanged\n"));
    assert!(run(3, &["apply", "-f", file]).ends_with("0 changed, 5 unchanged\n"));
    for node in [1, 5] {
        for args in [["tubes", "list"], ["queues", "list"]] {
            let list = run(node, &args);
            let has = |name: &str| list.lines().any(|line| line.starts_with(name));
            assert!(has("b.new ") && has("new "), "{args:?} at {node}: {list}");
        }
        let top = run(node, &["top"]);
        assert!(top.contains("b.mail") && top.contains("\nmail"), "{top}");
    }
}

fn check_loss_of_a_group(cluster: &Cluster) {
    let client = user(cluster, 0);
    let send = |queue: &str| {
        let path = format!("/queues/{queue}/messages");
        client.request("POST", &path, &json!({"body": 1}))
    };
    // Group 1 tolerates the loss of one node, even if requests were being forwarded to that node.
    cluster.kill(3).expect("killed");
    wait_until("the group to elect a new leader", || match send("b.mail") {
        (200, _) => Ok(()),
        other => Err(other),
    });
    for _ in 0..6 {
        assert_eq!(send("b.mail").0, 200);
    }
    cluster.kill(4).expect("killed");
    let started_at = Instant::now();
    let (status, response) = send("b.mail");
    println!(
        "without a majority: {response} after {:?}",
        started_at.elapsed()
    );
    assert_eq!(status, 503, "{response}");
    assert_latency_below(started_at.elapsed(), Duration::from_secs(30));
    wait_until("a definite error", || {
        match client.request("GET", "/queues/b.mail", &Value::Null) {
            (503, response) if response["code"] == "no_majority" => Ok(()),
            other => Err(other),
        }
    });
    assert_eq!(send("mail").0, 200);
    // The unreachable group already has a schedule with this name. Creating it in group 0 must be
    // refused, or both would run.
    let schedule = json!({"cron": "@yearly", "queue": "mail"});
    for headers in [&[][..], &[("If-None-Match", "*")]] {
        let (status, response) =
            client.request_with_headers("PUT", "/schedules/yearly", headers, &schedule);
        assert_eq!(
            (status, &response["code"]),
            (503, &json!("no_majority")),
            "{response}"
        );
    }
    client.expect_ok("PUT", "/schedules/yearly?dry_run=true", schedule);
    // Lists respond promptly without the unreachable group's queues, and name that group in
    // `silent_groups`.
    let started_at = Instant::now();
    let list = client.expect_ok("GET", "/queues?prefix=b.", Value::Null);
    assert_eq!(
        (&list["silent_groups"], &list["queues"]),
        (&json!([1]), &json!([]))
    );
    let shown = client.expect_ok("GET", "/cluster", Value::Null);
    assert_eq!(shown["groups"][1]["group"], 1, "{shown}");
    assert_latency_below(started_at.elapsed(), Duration::from_secs(8));
    // Each command changes the queues that it can reach, and then fails and names the missing
    // shard.
    for args in ["queues pause *", "queues retry b.* --yes", "outgoing pause"] {
        let output = Command::new(trellis_binary().expect("the binary was built"))
            .args(args.split(' '))
            .env("TRELLIS_API", cluster.api_address(0).to_string())
            .output()
            .expect("the command starts");
        let names_shard = String::from_utf8_lossy(&output.stderr).contains("queues of shard 1");
        assert!(
            output.status.code() == Some(75) && names_shard,
            "{args}: {output:?}"
        );
    }
    assert_eq!(
        client.expect_ok("GET", "/queues/mail", Value::Null)["status"]["code"],
        "paused"
    );
}

/// Returns a list to which all groups contributed. A list omits a group that responds slowly, as on
/// a busy machine.
fn complete_list(client: User<'_>, path: &str) -> Value {
    wait_until("a list from both groups", || {
        let list = client.expect_ok("GET", path, Value::Null);
        if list["silent_groups"].is_null() {
            Ok(list)
        } else {
            Err(list)
        }
    })
}
