//! Messages that the cluster sends to addresses, over real connections. `TRELLIS_MESSAGES` says how many, `TRELLIS_SEED`
//! replays what the receiver did.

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
    admin::ask_as,
    process::{Cluster, temporary_folder, trellis_binary, without_settings},
};
use trellis_tests::{
    Nodes, Roles, get,
    receiver::{Delivery, Reaction, Receiver},
    wait_for,
};

/// Receivers of these tests are on this machine, which no webhook reaches unless somebody opens it.
const OPEN: &[(&str, &str)] = &[("TRELLIS_PUSH_ALLOW", "127.0.0.0/8")];

fn number(name: &str, default: usize) -> usize {
    let asked = env::var(name).ok().and_then(|text| text.parse().ok());
    asked.unwrap_or(default)
}

fn tell(cluster: &Cluster, node: u16, method: &str, path: &str, body: &Value) -> (u16, Value) {
    tell_at(cluster.api_address(node), method, path, body)
}

fn tell_at(address: SocketAddr, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let patience = Duration::from_secs(30);
    let answer = ask_as(address, method, path, &[], &body.to_string(), patience);
    let answer = answer.expect("an answer");
    let said = serde_json::from_str(&answer.body).unwrap_or_default();
    (answer.status, said)
}

/// As `tell`, and it was done.
fn done(cluster: &Cluster, node: u16, method: &str, path: &str, body: &Value) -> Value {
    let (status, said) = tell(cluster, node, method, path, body);
    assert!((200..300).contains(&status), "{method} {path}: {said}");
    said
}

fn send(cluster: &Cluster, node: u16, queue: &str, messages: usize) {
    for first in (0..messages).step_by(100) {
        let batch = first..messages.min(first + 100);
        let batch: Vec<_> = batch.map(|number| json!({ "body": number })).collect();
        let path = format!("/v1/queues/{queue}/messages");
        done(cluster, node, "POST", &path, &json!({ "messages": batch }));
    }
}

fn totals(cluster: &Cluster, node: u16, queue: &str) -> Value {
    done(
        cluster,
        node,
        "GET",
        &format!("/v1/queues/{queue}/stats"),
        &Value::Null,
    )["totals"]
        .take()
}

/// Checks what came as a receiver does that others wrote.
fn verify(secret: &str, delivery: &Delivery) {
    let mut headers = HeaderMap::new();
    for (name, value) in &delivery.headers {
        let name: HeaderName = name.parse().expect("a name");
        headers.insert(name, value.parse().expect("a value"));
    }
    let webhook = Webhook::new(secret).expect("a secret");
    let verified = webhook.verify(&delivery.body, &headers);
    assert!(verified.is_ok(), "{verified:?}: {delivery:?}");
}

#[test]
fn each_message_arrives_though_the_receiver_fails_by_turns_and_a_node_dies() {
    let (messages, seed) = (number("TRELLIS_MESSAGES", 300), number("TRELLIS_SEED", 1));
    println!("TRELLIS_MESSAGES={messages} TRELLIS_SEED={seed}");
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start_in(&binary, 3, OPEN).expect("a cluster");
    let roles = Roles::of(&cluster);
    let (dies, stays) = (roles.leader, roles.followers[0]);

    let chance = Mutex::new(StdRng::seed_from_u64(seed as u64));
    let receiver = Receiver::start(move |_| {
        let drawn = chance.lock().expect("nobody panicked").random_range(0..100);
        match drawn {
            0..5 => Reaction::Answer(500, ""),
            5..8 => Reaction::Answer(302, "location: http://127.0.0.1:1/\r\n"),
            8..11 => Reaction::Close,
            11..12 => Reaction::Silence(Duration::from_secs(3)),
            _ => Reaction::Answer(204, ""),
        }
    });
    let forgiving = json!({"max_retries": null, "retry_delay_s": 1, "retry_delay_max_s": 1, "processing_timeout_s": 1});
    done(&cluster, stays, "PUT", "/v1/queues/hooks", &forgiving);
    let consumer = json!({"kind": "url", "url": receiver.url(), "concurrency": 100});
    let made = done(
        &cluster,
        stays,
        "PUT",
        "/v1/queues/hooks/consumer",
        &consumer,
    );
    let secret = made["secret"].as_str().expect("a secret").to_owned();

    send(&cluster, stays, "hooks", messages);
    wait_for("beginning", || {
        let seen = receiver.seen().len();
        (seen > messages / 10).then_some(()).ok_or(seen)
    });
    cluster.kill(dies).expect("it lived");
    let begin = Instant::now();
    let all = loop {
        let all = totals(&cluster, stays, "hooks");
        if all["done"] == messages {
            break all;
        }
        let limit = Duration::from_secs(60 + messages as u64 / 50);
        assert!(begin.elapsed() < limit, "not all arrived: {all}");
        thread::sleep(Duration::from_millis(50));
    };
    let seen = receiver.seen();
    println!(
        "{messages} messages in {} deliveries, {:?}",
        seen.len(),
        begin.elapsed()
    );

    let mut attempts: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for delivery in &seen {
        verify(&secret, delivery);
        let attempt = delivery.header("queue-attempt").parse().expect("a number");
        attempts
            .entry(delivery.header("webhook-id"))
            .or_default()
            .push(attempt);
    }
    assert_eq!(attempts.len(), messages, "each has one id");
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
    // Who dies with messages has failed at none of them.
    let failed = all["failed"].as_u64().expect("a number") as usize;
    assert!(failed < messages, "{all}");

    // What the receiver never wants is dead, with his words; once he is gone nothing is sent.
    let says_no = Receiver::start(|delivery| match &delivery.body[..] {
        b"0" => Reaction::Answer(422, "queue-retry: no\r\n"),
        _ => Reaction::Answer(410, ""),
    });
    done(
        &cluster,
        stays,
        "PUT",
        "/v1/queues/no",
        &json!({"exhausted": "bury"}),
    );
    let consumer = json!({"kind": "url", "url": says_no.url(), "concurrency": 1});
    done(&cluster, stays, "PUT", "/v1/queues/no/consumer", &consumer);
    send(&cluster, stays, "no", 2);
    let stopped = wait_for("end of deliveries", || {
        let queue = done(&cluster, stays, "GET", "/v1/queues/no", &Value::Null);
        match queue["consumer"]["stopped"].is_string() {
            true => Ok(queue),
            false => Err(queue),
        }
    });
    assert_eq!(stopped["buried"], 1, "{stopped}");
    let dead = done(
        &cluster,
        stays,
        "GET",
        "/v1/queues/no/dead-letters",
        &Value::Null,
    );
    let error = dead["messages"][0]["error"].as_str().expect("an error");
    assert_eq!(error, "HTTP 422: what the receiver says");
}

#[test]
fn a_receiver_that_hangs_holds_up_no_other_and_addresses_are_guarded() {
    // As many deliveries as all queues share: only their own place is left to others.
    let hanging = number("TRELLIS_HANGING", 200);
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start_in(&binary, 1, OPEN).expect("a cluster");
    let hangs = Receiver::start(|_| Reaction::Silence(Duration::from_secs(60)));
    let good = Receiver::start(|_| Reaction::Answer(200, ""));
    let with = |queue: &str, url: &str| {
        done(
            &cluster,
            0,
            "PUT",
            &format!("/v1/queues/{queue}"),
            &json!({}),
        );
        let consumer = json!({"kind": "url", "url": url});
        done(
            &cluster,
            0,
            "PUT",
            &format!("/v1/queues/{queue}/consumer"),
            &consumer,
        )
    };
    for number in 0..hanging {
        let queue = format!("hangs-{number}");
        with(&queue, &hangs.url());
        send(&cluster, 0, &queue, 20);
    }
    wait_for("hanging deliveries", || {
        let seen = hangs.seen().len();
        (seen >= hanging * 10).then_some(()).ok_or(seen)
    });
    let made = with("good", &good.url());
    let begin = Instant::now();
    send(&cluster, 0, "good", 500);
    // In steps, so that this checks progress and not speed.
    for expected in (50..=500).step_by(50) {
        wait_for("more good ones", || {
            let all = totals(&cluster, 0, "good");
            (all["done"].as_u64() >= Some(expected))
                .then_some(())
                .ok_or(all)
        });
    }
    println!(
        "500 deliveries beside {} that hang: {:?}",
        hanging * 10,
        begin.elapsed()
    );

    // Both secrets sign while the receiver changes over.
    let old = made["secret"].as_str().expect("a secret");
    let rotated = done(
        &cluster,
        0,
        "POST",
        "/v1/queues/good/consumer/rotate-secret",
        &json!({}),
    );
    let new = rotated["secret"].as_str().expect("a secret");
    assert_ne!(old, new);
    let before = good.seen().len();
    let last = wait_for("delivery with both", || {
        send(&cluster, 0, "good", 1);
        let seen = good.seen();
        let last = seen.into_iter().skip(before).next_back().ok_or("nothing")?;
        let signatures = last.header("webhook-signature").split(' ').count();
        (signatures == 2).then_some(last).ok_or("one signature")
    });
    verify(old, &last);
    verify(new, &last);
    let shown = done(&cluster, 0, "GET", "/v1/queues/good", &Value::Null);
    assert!(!shown.to_string().contains("whsec_"), "{shown}");

    let pulled = tell(&cluster, 0, "POST", "/v1/queues/good/pull", &json!({}));
    assert_eq!((pulled.0, &pulled.1["code"]), (409, &json!("not_pull")));
    for closed in [
        "http://10.0.0.1/",
        "https://169.254.169.254/",
        "https://[::1]/",
        "ftp://localhost/",
    ] {
        let consumer = json!({"kind": "url", "url": closed});
        let (status, said) = tell(&cluster, 0, "PUT", "/v1/queues/good/consumer", &consumer);
        assert_eq!(
            (status, &said["code"]),
            (422, &json!("address_refused")),
            "{closed}"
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
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start_in(&binary, 1, OPEN).expect("a cluster");
    // One message hangs. The others of its batch must not wait for it.
    let receiver = Receiver::start(|delivery| match &delivery.body[..] {
        b"1500" => Reaction::Silence(Duration::from_secs(600)),
        _ => Reaction::Answer(200, ""),
    });
    let settings = json!({"processing_timeout_s": 600});
    done(&cluster, 0, "PUT", "/v1/queues/q", &settings);
    send(&cluster, 0, "q", MESSAGES);
    // Too large for the memory that a batch reserves, if the batch is small.
    let large = json!({"body": "x".repeat(120_000)});
    for _ in 0..3 {
        done(&cluster, 0, "POST", "/v1/queues/q/messages", &large);
    }
    let commands = || -> f64 {
        let metrics = get(cluster.admin_address(0), "/metrics").expect("metrics");
        let mut lines = metrics.lines();
        let sum = lines.find_map(|line| line.strip_prefix("trellis_commands_per_entry_sum "));
        sum.and_then(|sum| sum.parse().ok()).expect("a number")
    };
    let before = commands();
    let consumer = json!({"kind": "url", "url": receiver.url(), "concurrency": CONCURRENCY});
    done(&cluster, 0, "PUT", "/v1/queues/q/consumer", &consumer);
    for expected in (2..=MESSAGES + 2).step_by(300) {
        wait_for("more deliveries", || {
            let all = totals(&cluster, 0, "q");
            (all["done"].as_u64() >= Some(expected as u64))
                .then_some(())
                .ok_or(all)
        });
    }

    let seen = receiver.seen();
    assert_eq!(seen.len(), MESSAGES + 3, "each message is sent once");
    assert!(seen.iter().all(|it| it.header("queue-attempt") == "1"));
    // Without batches, each message needs a pull and a settlement.
    let commands = commands() - before;
    assert!(commands < 1.5 * MESSAGES as f64, "{commands} commands");
    let connections: BTreeSet<_> = seen.iter().map(|it| it.port).collect();
    assert!(
        connections.len() <= 3 * CONCURRENCY,
        "{} connections",
        connections.len()
    );
}

#[test]
fn any_node_allows_pulls_as_soon_as_the_webhook_is_removed() {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start_in(&binary, 3, OPEN).expect("a cluster");
    done(&cluster, 0, "PUT", "/v1/queues/q", &json!({}));
    let receiver = Receiver::start(|_| Reaction::Answer(200, ""));
    let (path, consumer) = (
        "/v1/queues/q/consumer",
        json!({"kind": "url", "url": receiver.url()}),
    );
    for round in 0..60 {
        let (node, other) = (round % 3, (round + 1) % 3);
        done(&cluster, node, "PUT", path, &consumer);
        done(&cluster, node, "DELETE", path, &Value::Null);
        done(&cluster, other, "POST", "/v1/queues/q/pull", &json!({}));
    }
}

/// While a receiver is left alone no message dies. Two that he can never take are the oldest, and tried first.
#[test]
fn after_an_outage_all_arrive_that_can_though_some_never_will() {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start_in(&binary, 1, OPEN).expect("a cluster");
    let is_down = Arc::new(AtomicBool::new(true));
    let down = Arc::clone(&is_down);
    let receiver = Receiver::start(move |delivery| match &delivery.body[..] {
        b"0" | b"1" => Reaction::Answer(500, ""),
        _ if down.load(Ordering::Relaxed) => Reaction::Answer(503, ""),
        _ => Reaction::Answer(204, ""),
    });
    let settings =
        json!({"max_retries": 5, "retry_delay_s": 1, "retry_delay_max_s": 1, "exhausted": "bury"});
    done(&cluster, 0, "PUT", "/v1/queues/hooks", &settings);
    send(&cluster, 0, "hooks", 10);
    let consumer = json!({"kind": "url", "url": receiver.url(), "concurrency": 1});
    done(&cluster, 0, "PUT", "/v1/queues/hooks/consumer", &consumer);
    let queue = || done(&cluster, 0, "GET", "/v1/queues/hooks", &Value::Null);
    wait_for("receiver that is left alone", || {
        let queue = queue();
        // Also by the message that was under way to him.
        let rests = queue["consumer"]["rests_s"].is_u64() && queue["in_flight"] == 0;
        rests.then_some(()).ok_or(queue)
    });
    is_down.store(false, Ordering::Relaxed);
    let before = receiver.seen().len();
    wait_for("trial with each of the two", || {
        let seen = receiver.seen().split_off(before);
        let has = |body: &[u8]| seen.iter().any(|delivery| delivery.body == body);
        (has(b"0") && has(b"1")).then_some(()).ok_or(seen)
    });
    wait_for("end of all others", || {
        let all = totals(&cluster, 0, "hooks");
        (all["done"] == 8).then_some(()).ok_or(all)
    });
    // Now that he is known to be well they fail by themselves.
    wait_for("death of one that he can't take", || {
        let queue = queue();
        (queue["buried"].as_u64() >= Some(1))
            .then_some(())
            .ok_or(queue)
    });
}

/// Each is due in the second in which the leader dies.
#[test]
fn a_schedule_sends_once_though_the_leader_dies_at_its_time() {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start(&binary, 3).expect("a cluster");
    let roles = Roles::of(&cluster);
    let (dies, stays) = (roles.leader, roles.followers[0]);
    done(&cluster, stays, "PUT", "/v1/queues/reports", &json!({}));

    let bad = json!({"cron": "0 9 31 2 *", "queue": "reports"});
    let (status, said) = tell(&cluster, stays, "PUT", "/v1/schedules/never", &bad);
    assert_eq!(
        (status, &said["code"]),
        (422, &json!("bad_schedule")),
        "{said}"
    );
    let daily = json!({"cron": "30 2 * * *", "zone": "Europe/Berlin", "queue": "reports", "body": {"n": 1}});
    let trial = done(
        &cluster,
        stays,
        "PUT",
        "/v1/schedules/daily?dry_run=true",
        &daily,
    );
    assert_eq!(trial["next"].as_array().map(Vec::len), Some(5), "{trial}");
    let (status, _) = tell(&cluster, stays, "GET", "/v1/schedules/daily", &Value::Null);
    assert_eq!(status, 404, "a trial keeps nothing");

    let count = 40;
    // Late enough for all of them to be there, however slow the machine is.
    let begin = Instant::now();
    for _ in 0..count / 4 {
        done(&cluster, stays, "PUT", "/v1/schedules/daily", &daily);
    }
    let due = Timestamp::now() + 10 * begin.elapsed() + Duration::from_secs(2);
    let due = Timestamp::from_second(due.as_second()).expect("a second");
    done(
        &cluster,
        stays,
        "DELETE",
        "/v1/schedules/daily",
        &Value::Null,
    );
    let at = due.to_string();
    for number in 0..count {
        let once = json!({"at": at, "queue": "reports", "body": number});
        done(
            &cluster,
            stays,
            "PUT",
            &format!("/v1/schedules/once-{number}"),
            &once,
        );
    }
    // Time itself is waited for here.
    thread::sleep(
        due.duration_since(Timestamp::now())
            .try_into()
            .unwrap_or_default(),
    );
    cluster.kill(dies).expect("it lived");
    wait_for("all messages", || {
        let all = totals(&cluster, stays, "reports");
        (all["sent"] == count).then_some(()).ok_or(all)
    });
    let listed = done(&cluster, stays, "GET", "/v1/schedules", &Value::Null);
    let schedules = listed["schedules"].as_array().expect("schedules");
    assert!(
        schedules
            .iter()
            .all(|it| it["last_status"] == "sent" && it["next"] == json!([]))
    );
    let pulled = done(
        &cluster,
        stays,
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
    assert_eq!(bodies, (0..count).collect::<Vec<u64>>(), "each once");
}

/// A drill must not write to customers.
#[test]
fn a_restored_cluster_sends_nothing_before_somebody_says_so() {
    let binary = trellis_binary().expect("the binary was built");
    let mut nodes = Nodes::prepare(1, &binary);
    let mut api = nodes.address(0);
    api.set_port(api.port() + 3);
    let variables = [("TRELLIS_API_LISTEN", &*api.to_string()), OPEN[0]];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    nodes.launch(0).variables = variables.to_vec();
    nodes.run_all();
    let tell = |method: &str, path: &str, body: &Value| {
        let (status, said) = tell_at(api, method, path, body);
        assert!((200..300).contains(&status), "{method} {path}: {said}");
        said
    };
    let receiver = Receiver::start(|_| Reaction::Answer(200, ""));
    // The first thing that this cluster is asked for. It has a queue of its own.
    let yearly = json!({"cron": "@yearly", "url": receiver.url(), "body": "happy new year"});
    let made = tell("PUT", "/v1/schedules/wishes", &yearly);
    assert!(made["secret"].is_string(), "{made}");
    tell("POST", "/v1/schedules/wishes/run", &Value::Null);
    wait_for("wish", || {
        let seen = receiver.seen();
        let first = seen.first().map(|first| first.body.clone());
        first
            .filter(|body| body == b"\"happy new year\"")
            .ok_or(seen)
    });
    let later = json!({"body": 1, "delay_s": 2});
    tell("POST", "/v1/queues/schedule%2Fwishes/messages", &later);

    let folder = temporary_folder().expect("a folder");
    let file = folder.path().join("jobs.trellis").display().to_string();
    let admin = format!("http://{}", nodes.admin_address(0));
    let run = |words: &[&str]| {
        let said = without_settings(&binary)
            .args(words)
            .env("TRELLIS_ADDR", &admin)
            .output();
        let said = said.expect("it can be run");
        assert!(said.status.success(), "{words:?}: {said:?}");
    };
    run(&["backup", "save", &file]);
    nodes.kill(0);
    let data_dir = nodes.data_dir(0).to_owned();
    std::fs::remove_dir_all(&data_dir).expect("the folder goes");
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
    let before = receiver.seen().len();
    nodes.run_all();

    assert_eq!(
        tell("GET", "/v1/outgoing", &Value::Null)["state"],
        "restored"
    );
    wait_for("ready message", || {
        let queue = tell("GET", "/v1/queues/schedule%2Fwishes", &Value::Null);
        (queue["ready"] == 1).then_some(()).ok_or(queue)
    });
    assert_eq!(receiver.seen().len(), before);
    assert_eq!(
        tell("POST", "/v1/outgoing/resume", &json!({}))["state"],
        "on"
    );
    wait_for("delivery", || {
        let seen = receiver.seen().len();
        (seen > before).then_some(()).ok_or(seen)
    });
}
