//! Webhook delivery to real HTTP receivers, and schedules.
//!
//! In the first test, `TRELLIS_MESSAGES` sets the number of messages, and `TRELLIS_SEED` seeds the
//! receiver's failures.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use http::{HeaderMap, HeaderName};
use jiff::Timestamp;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use standardwebhooks::Webhook;
use trellis_testkit::{
    Roles,
    admin::{get, http_request_with_headers},
    process::{Cluster, Nodes, Timers, clean_command, temporary_dir, trellis_binary},
    receiver::{Delivery, Reaction, Receiver},
    wait_until,
};

/// The receivers listen on loopback, which webhooks may not reach by default.
const ALLOW_LOOPBACK: &[(&str, &str)] = &[("TRELLIS_PUSH_ALLOW", "127.0.0.0/8")];

fn env_or(name: &str, default: usize) -> usize {
    let value = env::var(name).ok().and_then(|text| text.parse().ok());
    value.unwrap_or(default)
}

fn request(cluster: &Cluster, node: u16, method: &str, path: &str, body: &Value) -> (u16, Value) {
    request_at(cluster.api_address(node), method, path, body)
}

fn request_at(address: SocketAddr, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let timeout = Duration::from_secs(30);
    let response =
        http_request_with_headers(address, method, path, &[], &body.to_string(), timeout);
    let response = response.expect("a response");
    let result = serde_json::from_str(&response.body).unwrap_or_default();
    (response.status, result)
}

/// Like [`request`], but asserts a 2xx status and returns only the body.
fn expect_ok(cluster: &Cluster, node: u16, method: &str, path: &str, body: &Value) -> Value {
    let (status, result) = request(cluster, node, method, path, body);
    assert!((200..300).contains(&status), "{method} {path}: {result}");
    result
}

fn send(cluster: &Cluster, node: u16, queue: &str, messages: usize) {
    for first in (0..messages).step_by(100) {
        let batch = first..messages.min(first + 100);
        let batch: Vec<_> = batch.map(|number| json!({ "body": number })).collect();
        let path = format!("/v1/queues/{queue}/messages");
        expect_ok(cluster, node, "POST", &path, &json!({ "messages": batch }));
    }
}

/// Waits for a majority, because an election on a busy machine can outlast a request.
fn totals(cluster: &Cluster, node: u16, queue: &str) -> Value {
    let path = format!("/v1/queues/{queue}/stats");
    wait_until("a majority", || {
        let (status, mut result) = request(cluster, node, "GET", &path, &Value::Null);
        if result["code"] == "no_majority" {
            return Err(result);
        }
        assert_eq!(status, 200, "GET {path}: {result}");
        Ok(result["totals"].take())
    })
}

/// Verifies the signature with the third-party `standardwebhooks` library, as a real receiver
/// would.
fn verify_signature(secret: &str, delivery: &Delivery) {
    let mut headers = HeaderMap::new();
    for (name, value) in &delivery.headers {
        let name: HeaderName = name.parse().expect("a name");
        headers.insert(name, value.parse().expect("a value"));
    }
    let webhook = Webhook::new(secret).expect("a secret");
    let verified = webhook.verify(&delivery.body, &headers);
    assert!(verified.is_ok(), "{verified:?}: {delivery:?}");
}

mod smoke {
    use super::*;

    #[test]
    fn each_message_arrives_although_the_receiver_fails_at_random_and_the_leader_dies() {
        let (messages, seed) = (env_or("TRELLIS_MESSAGES", 300), env_or("TRELLIS_SEED", 1));
        println!("TRELLIS_MESSAGES={messages} TRELLIS_SEED={seed}");
        let cluster = Cluster::builder()
            .timers(Timers::Production)
            .nodes(3)
            .settings(ALLOW_LOOPBACK)
            .start()
            .expect("a cluster");
        let roles = Roles::discover(&cluster);
        let (leader, follower) = (roles.leader, roles.followers[0]);

        let random = Mutex::new(StdRng::seed_from_u64(seed as u64));
        let receiver = Receiver::start(move |_| {
            let roll = random
                .lock()
                .expect("the lock is not poisoned")
                .random_range(0..100);
            match roll {
                0..5 => Reaction::Respond(500, ""),
                5..8 => Reaction::Respond(302, "location: http://127.0.0.1:1/\r\n"),
                8..11 => Reaction::Close,
                11..12 => Reaction::Hang(Duration::from_secs(3)),
                _ => Reaction::Respond(204, ""),
            }
        });
        let unlimited_retries = json!({"max_retries": null, "retry_delay_s": 1, "retry_delay_max_s": 1, "processing_timeout_s": 1});
        expect_ok(
            &cluster,
            follower,
            "PUT",
            "/v1/queues/hooks",
            &unlimited_retries,
        );
        let consumer = json!({"kind": "url", "url": receiver.url(), "concurrency": 100});
        let created = expect_ok(
            &cluster,
            follower,
            "PUT",
            "/v1/queues/hooks/consumer",
            &consumer,
        );
        let secret = created["secret"].as_str().expect("a secret").to_owned();

        send(&cluster, follower, "hooks", messages);
        wait_until("the first deliveries", || {
            let received = receiver.deliveries().len();
            (received > messages / 10).then_some(()).ok_or(received)
        });
        cluster.kill(leader).expect("the node was running");
        let started_at = Instant::now();
        let counts = loop {
            let counts = totals(&cluster, follower, "hooks");
            if counts["done"] == messages {
                break counts;
            }
            let limit = Duration::from_secs(60 + messages as u64 / 50);
            assert!(
                started_at.elapsed() < limit,
                "some messages were not delivered: {counts}"
            );
            thread::sleep(Duration::from_millis(50));
        };
        let received = receiver.deliveries();
        println!(
            "{messages} messages in {} deliveries, {:?}",
            received.len(),
            started_at.elapsed()
        );

        let mut attempts: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
        for delivery in &received {
            verify_signature(&secret, delivery);
            let attempt = delivery.header("queue-attempt").parse().expect("a number");
            attempts
                .entry(delivery.header("webhook-id"))
                .or_default()
                .push(attempt);
        }
        assert_eq!(attempts.len(), messages, "each message has one ID");
        for (id, mut attempts) in attempts {
            let count = attempts.len();
            attempts.sort_unstable();
            attempts.dedup();
            assert_eq!(
                attempts.len(),
                count,
                "{id}: each delivery is another attempt"
            );
        }
        // The receiver's errors cause some failures, but there must be fewer of them than messages.
        let failed = counts["failed"].as_u64().expect("a number") as usize;
        assert!(failed < messages, "{counts}");

        // `queue-retry: no` dead-letters a message with the receiver's error text, and a 410
        // response stops the webhook.
        let rejecting = Receiver::start(|delivery| match &delivery.body[..] {
            b"0" => Reaction::Respond(422, "queue-retry: no\r\n"),
            _ => Reaction::Respond(410, ""),
        });
        expect_ok(
            &cluster,
            follower,
            "PUT",
            "/v1/queues/no",
            &json!({"exhausted": "bury"}),
        );
        let consumer = json!({"kind": "url", "url": rejecting.url(), "concurrency": 1});
        expect_ok(
            &cluster,
            follower,
            "PUT",
            "/v1/queues/no/consumer",
            &consumer,
        );
        send(&cluster, follower, "no", 2);
        let stopped = wait_until("deliveries to stop", || {
            let queue = expect_ok(&cluster, follower, "GET", "/v1/queues/no", &Value::Null);
            if queue["consumer"]["stopped"].is_string() {
                Ok(queue)
            } else {
                Err(queue)
            }
        });
        assert_eq!(stopped["buried"], 1, "{stopped}");
        let dead = expect_ok(
            &cluster,
            follower,
            "GET",
            "/v1/queues/no/dead-letters",
            &Value::Null,
        );
        let error = dead["messages"][0]["error"].as_str().expect("an error");
        assert_eq!(error, "HTTP 422: response from the receiver");
    }
}

#[test]
fn a_hanging_receiver_delays_no_other_and_disallowed_urls_are_refused() {
    // By default, 200 queues with 10 hanging requests each fill the delivery slots that all queues
    // share (2,000 with 4 GiB of memory). Another queue then has only its one reserved slot.
    let hanging_queues = env_or("TRELLIS_HANGING", 200);
    let cluster = Cluster::builder()
        .settings(ALLOW_LOOPBACK)
        .start()
        .expect("a cluster");
    let hanging_receiver = Receiver::start(|_| Reaction::Hang(Duration::from_secs(60)));
    let healthy_receiver = Receiver::start(|_| Reaction::Respond(200, ""));
    let create_webhook = |queue: &str, url: &str| {
        expect_ok(
            &cluster,
            0,
            "PUT",
            &format!("/v1/queues/{queue}"),
            &json!({}),
        );
        let consumer = json!({"kind": "url", "url": url});
        expect_ok(
            &cluster,
            0,
            "PUT",
            &format!("/v1/queues/{queue}/consumer"),
            &consumer,
        )
    };
    for number in 0..hanging_queues {
        let queue = format!("hangs-{number}");
        create_webhook(&queue, &hanging_receiver.url());
        send(&cluster, 0, &queue, 20);
    }
    wait_until("hanging deliveries", || {
        let received = hanging_receiver.deliveries().len();
        (received >= hanging_queues * 10)
            .then_some(())
            .ok_or(received)
    });
    let created = create_webhook("good", &healthy_receiver.url());
    let started_at = Instant::now();
    send(&cluster, 0, "good", 500);
    // Wait in steps, so that the timeout checks progress rather than speed.
    for expected in (50..=500).step_by(50) {
        wait_until("more deliveries to the healthy receiver", || {
            let counts_so_far = totals(&cluster, 0, "good");
            (counts_so_far["done"].as_u64() >= Some(expected))
                .then_some(())
                .ok_or(counts_so_far)
        });
    }
    println!(
        "500 deliveries while {} hang: {:?}",
        hanging_queues * 10,
        started_at.elapsed()
    );

    // After a rotation, requests are signed with both secrets, so that the receiver has time to
    // switch.
    let old = created["secret"].as_str().expect("a secret");
    let rotated = expect_ok(
        &cluster,
        0,
        "POST",
        "/v1/queues/good/consumer/rotate-secret",
        &json!({}),
    );
    let new = rotated["secret"].as_str().expect("a secret");
    assert_ne!(old, new);
    let before = healthy_receiver.deliveries().len();
    let last = wait_until("a delivery with both signatures", || {
        send(&cluster, 0, "good", 1);
        let received = healthy_receiver.deliveries();
        let last = received
            .into_iter()
            .skip(before)
            .next_back()
            .ok_or("nothing")?;
        let signatures = last.header("webhook-signature").split(' ').count();
        (signatures == 2).then_some(last).ok_or("one signature")
    });
    verify_signature(old, &last);
    verify_signature(new, &last);
    let shown = expect_ok(&cluster, 0, "GET", "/v1/queues/good", &Value::Null);
    assert!(!shown.to_string().contains("whsec_"), "{shown}");

    let pulled = request(&cluster, 0, "POST", "/v1/queues/good/pull", &json!({}));
    assert_eq!((pulled.0, &pulled.1["code"]), (409, &json!("not_pull")));
    for disallowed in [
        "http://10.0.0.1/",
        "https://169.254.169.254/",
        "https://[::1]/",
        "ftp://localhost/",
    ] {
        let consumer = json!({"kind": "url", "url": disallowed});
        let (status, result) = request(&cluster, 0, "PUT", "/v1/queues/good/consumer", &consumer);
        assert_eq!(
            (status, &result["code"]),
            (422, &json!("address_refused")),
            "{disallowed}"
        );
    }
    let metrics = get(cluster.admin_address(0), "/metrics").expect("metrics");
    let mut counts = metrics.lines().filter_map(|line| {
        let count = line.strip_prefix("trellis_webhooks_total{outcome=\"done\"} ")?;
        count.parse::<usize>().ok()
    });
    assert!(counts.next() >= Some(500));
}

#[test]
fn a_backlog_is_delivered_in_batches_over_reused_connections() {
    const MESSAGES: usize = 3_000;
    const CONCURRENCY: usize = 64;
    let cluster = Cluster::builder()
        .settings(ALLOW_LOOPBACK)
        .start()
        .expect("a cluster");
    // One message hangs. The others of its batch must not wait for it.
    let receiver = Receiver::start(|delivery| match &delivery.body[..] {
        b"1500" => Reaction::Hang(Duration::from_secs(600)),
        _ => Reaction::Respond(200, ""),
    });
    let settings = json!({"processing_timeout_s": 600});
    expect_ok(&cluster, 0, "PUT", "/v1/queues/q", &settings);
    send(&cluster, 0, "q", MESSAGES);
    // Add bodies that exceed the memory that a small batch reserves.
    let large = json!({"body": "x".repeat(120_000)});
    for _ in 0..3 {
        expect_ok(&cluster, 0, "POST", "/v1/queues/q/messages", &large);
    }
    let commands = || -> f64 {
        let metrics = get(cluster.admin_address(0), "/metrics").expect("metrics");
        let mut lines = metrics.lines();
        let sum = lines.find_map(|line| line.strip_prefix("trellis_commands_per_entry_sum "));
        sum.and_then(|sum| sum.parse().ok()).expect("a number")
    };
    let before = commands();
    let consumer = json!({"kind": "url", "url": receiver.url(), "concurrency": CONCURRENCY});
    expect_ok(&cluster, 0, "PUT", "/v1/queues/q/consumer", &consumer);
    for expected in (2..=MESSAGES + 2).step_by(300) {
        wait_until("more deliveries", || {
            let counts = totals(&cluster, 0, "q");
            (counts["done"].as_u64() >= Some(expected as u64))
                .then_some(())
                .ok_or(counts)
        });
    }

    let received = receiver.deliveries();
    assert_eq!(received.len(), MESSAGES + 3, "each message is sent once");
    assert!(
        received
            .iter()
            .all(|request| request.header("queue-attempt") == "1")
    );
    // Without batches, each message needs a pull and a settlement.
    let commands = commands() - before;
    assert!(commands < 1.5 * MESSAGES as f64, "{commands} commands");
    let connections: BTreeSet<_> = received.iter().map(|request| request.port).collect();
    assert!(
        connections.len() <= 3 * CONCURRENCY,
        "{} connections",
        connections.len()
    );
}

#[test]
fn any_node_allows_pulls_as_soon_as_the_webhook_is_removed() {
    let cluster = Cluster::builder()
        .nodes(3)
        .settings(ALLOW_LOOPBACK)
        .start()
        .expect("a cluster");
    expect_ok(&cluster, 0, "PUT", "/v1/queues/q", &json!({}));
    let receiver = Receiver::start(|_| Reaction::Respond(200, ""));
    let (path, consumer) = (
        "/v1/queues/q/consumer",
        json!({"kind": "url", "url": receiver.url()}),
    );
    for round in 0..60 {
        let (node, other) = (round % 3, (round + 1) % 3);
        expect_ok(&cluster, node, "PUT", path, &consumer);
        expect_ok(&cluster, node, "DELETE", path, &Value::Null);
        expect_ok(&cluster, other, "POST", "/v1/queues/q/pull", &json!({}));
    }
}

/// Failures do not count while the circuit breaker is open. Two *poison* messages always fail, and
/// they are the oldest, so they are tried first.
#[test]
fn after_an_outage_good_messages_are_delivered_despite_poison_messages() {
    let cluster = Cluster::builder()
        .settings(ALLOW_LOOPBACK)
        .start()
        .expect("a cluster");
    let is_down = Arc::new(AtomicBool::new(true));
    let down = Arc::clone(&is_down);
    let receiver = Receiver::start(move |delivery| match &delivery.body[..] {
        b"0" | b"1" => Reaction::Respond(500, ""),
        _ if down.load(Ordering::Relaxed) => Reaction::Respond(503, ""),
        _ => Reaction::Respond(204, ""),
    });
    let settings =
        json!({"max_retries": 5, "retry_delay_s": 1, "retry_delay_max_s": 1, "exhausted": "bury"});
    expect_ok(&cluster, 0, "PUT", "/v1/queues/hooks", &settings);
    send(&cluster, 0, "hooks", 10);
    let consumer = json!({"kind": "url", "url": receiver.url(), "concurrency": 1});
    expect_ok(&cluster, 0, "PUT", "/v1/queues/hooks/consumer", &consumer);
    let queue = || expect_ok(&cluster, 0, "GET", "/v1/queues/hooks", &Value::Null);
    wait_until("the circuit breaker to open", || {
        let queue = queue();
        // Also wait for the delivery that was in flight when the breaker opened.
        let is_breaker_open = queue["consumer"]["rests_s"].is_u64() && queue["in_flight"] == 0;
        is_breaker_open.then_some(()).ok_or(queue)
    });
    is_down.store(false, Ordering::Relaxed);
    let before = receiver.deliveries().len();
    wait_until("a probe with each of the two messages", || {
        let received = receiver.deliveries().split_off(before);
        let has = |body: &[u8]| received.iter().any(|delivery| delivery.body == body);
        (has(b"0") && has(b"1")).then_some(()).ok_or(received)
    });
    wait_until("all other messages to be done", || {
        let counts = totals(&cluster, 0, "hooks");
        (counts["done"] == 8).then_some(()).ok_or(counts)
    });
    // Now that other messages have succeeded, the failures of the poison messages count against
    // them.
    wait_until("a dead letter", || {
        let queue = queue();
        (queue["buried"].as_u64() >= Some(1))
            .then_some(())
            .ok_or(queue)
    });
}

mod node_failure {
    use super::*;

    /// Forty one-time schedules are due in the second in which the leader is killed.
    #[test]
    fn a_schedule_sends_once_although_the_leader_dies_when_it_is_due() {
        let cluster = Cluster::builder()
            .timers(Timers::Production)
            .nodes(3)
            .start()
            .expect("a cluster");
        let roles = Roles::discover(&cluster);
        let (leader, follower) = (roles.leader, roles.followers[0]);
        expect_ok(&cluster, follower, "PUT", "/v1/queues/reports", &json!({}));

        let bad = json!({"cron": "0 9 31 2 *", "queue": "reports"});
        let (status, result) = request(&cluster, follower, "PUT", "/v1/schedules/never", &bad);
        assert_eq!(
            (status, &result["code"]),
            (422, &json!("bad_schedule")),
            "{result}"
        );
        let daily = json!({"cron": "30 2 * * *", "zone": "Europe/Berlin", "queue": "reports", "body": {"n": 1}});
        let dry_run = expect_ok(
            &cluster,
            follower,
            "PUT",
            "/v1/schedules/daily?dry_run=true",
            &daily,
        );
        assert_eq!(
            dry_run["next"].as_array().map(Vec::len),
            Some(5),
            "{dry_run}"
        );
        let (status, _) = request(
            &cluster,
            follower,
            "GET",
            "/v1/schedules/daily",
            &Value::Null,
        );
        assert_eq!(status, 404, "a dry run stores nothing");

        let count = 40;
        // Measure how long it takes to create a schedule, and choose a due time by which all of
        // them exist, even on a slow machine.
        let started_at = Instant::now();
        for _ in 0..count / 4 {
            expect_ok(&cluster, follower, "PUT", "/v1/schedules/daily", &daily);
        }
        let due = Timestamp::now() + 10 * started_at.elapsed() + Duration::from_secs(10);
        let due = Timestamp::from_second(due.as_second()).expect("a second");
        expect_ok(
            &cluster,
            follower,
            "DELETE",
            "/v1/schedules/daily",
            &Value::Null,
        );
        let at = due.to_string();
        for number in 0..count {
            let once = json!({"at": at, "queue": "reports", "body": number});
            expect_ok(
                &cluster,
                follower,
                "PUT",
                &format!("/v1/schedules/once-{number}"),
                &once,
            );
        }
        // Sleep until the schedules are due.
        thread::sleep(
            due.duration_since(Timestamp::now())
                .try_into()
                .unwrap_or_default(),
        );
        cluster.kill(leader).expect("the node was running");
        wait_until("all messages", || {
            let counts = totals(&cluster, follower, "reports");
            (counts["sent"] == count).then_some(()).ok_or(counts)
        });
        let listed = expect_ok(&cluster, follower, "GET", "/v1/schedules", &Value::Null);
        let schedules = listed["schedules"].as_array().expect("schedules");
        assert!(
            schedules
                .iter()
                .all(|schedule| schedule["last_status"] == "sent" && schedule["next"] == json!([]))
        );
        let pulled = expect_ok(
            &cluster,
            follower,
            "POST",
            "/v1/queues/reports/pull",
            &json!({"max": 100}),
        );
        let mut bodies: Vec<_> = pulled["messages"]
            .as_array()
            .expect("messages")
            .iter()
            .map(|message| message["body"].as_u64().expect("a number"))
            .collect();
        bodies.sort_unstable();
        assert_eq!(
            bodies,
            (0..count).collect::<Vec<u64>>(),
            "each message arrives once"
        );
    }
}

/// A restore drill must not send webhooks to production receivers.
#[test]
fn a_restored_cluster_sends_no_webhook_until_it_is_resumed() {
    let binary = trellis_binary().expect("the binary was built");
    let mut nodes = Nodes::prepare(1, &binary);
    let mut api = nodes.address(0);
    api.set_port(api.port() + 3);
    let variables = [("TRELLIS_API_LISTEN", &*api.to_string()), ALLOW_LOOPBACK[0]];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    nodes.launch(0).variables = variables.to_vec();
    nodes.start_all();
    let call = |method: &str, path: &str, body: &Value| {
        let (status, result) = request_at(api, method, path, body);
        assert!((200..300).contains(&status), "{method} {path}: {result}");
        result
    };
    let receiver = Receiver::start(|_| Reaction::Respond(200, ""));
    // This is the cluster's first API request. A schedule with a URL creates its own queue.
    let yearly = json!({"cron": "@yearly", "url": receiver.url(), "body": "happy new year"});
    let created = call("PUT", "/v1/schedules/wishes", &yearly);
    assert!(created["secret"].is_string(), "{created}");
    call("POST", "/v1/schedules/wishes/run", &Value::Null);
    wait_until("the scheduled message", || {
        let received = receiver.deliveries();
        let first = received.first().map(|first| first.body.clone());
        first
            .filter(|body| body == b"\"happy new year\"")
            .ok_or(received)
    });
    wait_until("its acknowledgement", || {
        let stats = call("GET", "/v1/queues/schedule%2Fwishes/stats", &Value::Null);
        (stats["totals"]["done"] == 1).then_some(()).ok_or(stats)
    });

    // Pause the queue, so that the message sent below is still in it when the backup is taken.
    let queue_path = "/v1/queues/schedule%2Fwishes";
    call(
        "POST",
        &format!("{queue_path}/pause"),
        &json!({"for_s": 3600}),
    );
    call(
        "POST",
        &format!("{queue_path}/messages"),
        &json!({"body": 1}),
    );

    let dir = temporary_dir().expect("a directory");
    let file = dir.path().join("jobs.trellis").display().to_string();
    let admin = format!("http://{}", nodes.admin_address(0));
    let run = |args: &[&str]| {
        let result = clean_command(&binary)
            .args(args)
            .env("TRELLIS_ADDR", &admin)
            .output();
        let result = result.expect("the command starts");
        assert!(result.status.success(), "{args:?}: {result:?}");
    };
    run(&["backup", "save", &file]);
    nodes.kill(0);
    let data_dir = nodes.data_dir(0).to_owned();
    std::fs::remove_dir_all(&data_dir).expect("the directory is removed");
    let launch = &nodes.nodes[0].launch;
    let (name, peers) = (launch.name.clone(), launch.peers.to_string());
    let data_dir = data_dir.display().to_string();
    run(&[
        "restore",
        &file,
        "--name",
        &name,
        "--peer-listen",
        &peers,
        "--data-dir",
        &data_dir,
    ]);
    let before = receiver.deliveries().len();
    nodes.start_all();

    assert_eq!(
        call("GET", "/v1/outgoing", &Value::Null)["state"],
        "restored"
    );
    call("POST", &format!("{queue_path}/resume"), &Value::Null);
    // If the webhook sender wrongly kept running after the restore, it would take the message now.
    thread::sleep(Duration::from_secs(1));
    assert_eq!(call("GET", queue_path, &Value::Null)["ready"], 1);
    assert_eq!(receiver.deliveries().len(), before);
    assert_eq!(
        call("POST", "/v1/outgoing/resume", &json!({}))["state"],
        "on"
    );
    wait_until("a delivery", || {
        let received = receiver.deliveries().len();
        (received > before).then_some(()).ok_or(received)
    });
}
