//! Managed queues over HTTP, as their users see them.

use std::{
    io::Write,
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use trellis_testkit::process::{Cluster, trellis_binary};
use trellis_tests::{
    Client, Roles,
    user::{text, user},
    wait_for,
};
use trellis_types::{Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

fn cluster(nodes: u16) -> Cluster {
    Cluster::start(&trellis_binary().expect("the binary was built"), nodes).expect("a cluster")
}

#[test]
fn a_message_is_sent_to_one_node_pulled_from_another_and_settled_at_the_third() {
    let cluster = cluster(3);
    let [ann, bob, eve] = [0, 1, 2].map(|node| user(&cluster, node));
    let made = ann.does(
        "PUT",
        "/queues/emails",
        json!({"max_retries": 1, "retry_delay_s": 0}),
    );
    assert_eq!(
        (&made["managed"], &made["settings"]["max_retries"]),
        (&json!(true), &json!(1))
    );

    // Somebody waits before there is anything.
    let waiting = thread::scope(|scope| {
        let pulled = scope.spawn(|| bob.does("POST", "/queues/emails/pull", json!({"wait_s": 60})));
        wait_for("a waiting worker", || {
            let queue = ann.does("GET", "/queues/emails", Value::Null);
            (queue["waiting"] == 1).then_some(()).ok_or(queue)
        });
        // As it was written: no other number, no other spaces.
        let exact = r#"{"n": 123456789012345678901234567890, "a":  [1.10]}"#;
        let message =
            format!(r#"{{"body": {exact}, "key": "k", "labels": {{"kind": "welcome"}}}}"#);
        let sent = ann.answer("POST", "/queues/emails/messages", &[], &message);
        assert_eq!(sent.status, 200, "{}", sent.body);
        pulled.join().expect("an answer")
    });
    let message = &waiting["messages"][0];
    assert_eq!(
        (&message["attempt"], &message["failures_left"]),
        (&json!(1), &json!(1))
    );
    assert_eq!(
        (&message["key"], &message["labels"]["kind"]),
        (&json!("k"), &json!("welcome"))
    );
    let path = format!("/queues/emails/messages/{}", text(&message["id"]));
    let shown = eve.answer("GET", &path, &[], "");
    assert!(
        shown
            .body
            .contains(r#"{"n": 123456789012345678901234567890, "a":  [1.10]}"#),
        "{}",
        shown.body
    );

    let lease = text(&message["lease_id"]);
    let failed = json!({"fail": [{"lease_id": lease, "error": "smtp"}]});
    let said = eve.does("POST", "/queues/emails/settle", failed.clone());
    assert_eq!(said["results"][&lease]["status"], "done");
    // Its answer was lost, perhaps.
    let said = eve.does("POST", "/queues/emails/settle", failed);
    assert_eq!(said["results"][&lease]["status"], "stale");

    let again = bob.does("POST", "/queues/emails/pull", json!({"wait_s": 20}));
    let message = &again["messages"][0];
    assert_eq!(
        (&message["attempt"], &message["failures"]),
        (&json!(2), &json!(1))
    );
    assert_eq!(message["error"], "smtp");
    let newer = text(&message["lease_id"]);
    let said = ann.does(
        "POST",
        "/queues/emails/settle",
        json!({"ack": [lease, newer]}),
    );
    assert_eq!(
        said["results"][&lease],
        json!({"status": "stale", "attempt": 2})
    );
    assert_eq!(said["results"][&newer], json!({"status": "done"}));
    let said = ann.does("POST", "/queues/emails/settle", json!({"ack": [newer]}));
    assert_eq!(said["results"][&newer], json!({"status": "unknown"}));
    let stats = bob.does("GET", "/queues/emails/stats", Value::Null);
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

/// Who hears no answer repeats the request, on any node.
#[test]
fn a_repeated_request_takes_effect_once_though_the_leader_has_died() {
    let cluster = cluster(3);
    let roles = Roles::of(&cluster);
    let ann = user(&cluster, roles.followers[0]);
    ann.does("PUT", "/queues/orders", json!({}));
    let key = [("Idempotency-Key", "order-17")];
    let order = json!({"messages": [{"body": 1}, {"body": 2}]});
    let (_, first) =
        user(&cluster, roles.leader).ask_with("POST", "/queues/orders/messages", &key, &order);
    cluster.kill(roles.leader).expect("it was there");
    let repeat = |method, path: &str, body: &Value| {
        wait_for("an answer", || {
            match ann.ask_with(method, path, &key, body) {
                (200, said) => Ok(said),
                (status, said) => Err((status, said)),
            }
        })
    };
    assert_eq!(
        repeat("POST", "/queues/orders/messages", &order),
        first,
        "the same ids"
    );
    let (status, said) = ann.ask_with("POST", "/queues/orders/messages", &key, &json!({"body": 3}));
    assert_eq!((status, &said["code"]), (422, &json!("key_reused")));

    let wanted = json!({"max": 10, "timeout_s": 60});
    let pulled = repeat("POST", "/queues/orders/pull", &wanted);
    assert_eq!(
        pulled["messages"].as_array().map(Vec::len),
        Some(2),
        "{pulled}"
    );
    let again = repeat("POST", "/queues/orders/pull", &wanted);
    assert_eq!(again["replayed"], true, "{again}");
    for (one, other) in pulled["messages"]
        .as_array()
        .into_iter()
        .flatten()
        .zip(again["messages"].as_array().into_iter().flatten())
    {
        assert_eq!(
            (&one["lease_id"], &one["body"]),
            (&other["lease_id"], &other["body"])
        );
    }
}

/// The policy is the queue's, whoever works on it.
#[test]
fn a_beanstalkd_worker_has_retries_and_dead_letters_that_http_shows_and_returns() {
    let cluster = cluster(1);
    let ann = user(&cluster, 0);
    ann.does("PUT", "/queues/dead", json!({}));
    let settings = json!({"max_retries": 0, "dead_letter_queue": "dead"});
    ann.does("PUT", "/queues/jobs", settings);
    let tube = TubeName::parse(b"jobs").expect("a name");
    let mut worker = Client::at_tube(cluster.address(0), &tube).expect("a client");
    let put = Request::Put {
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: "no json".into(),
    };
    let Ok(Reply::Inserted(job)) = worker.ask(&put) else {
        panic!("it was not taken");
    };
    assert!(matches!(
        worker.ask(&Request::Reserve),
        Ok(Reply::Reserved { .. })
    ));
    let held = ann.does("GET", "/queues/jobs/messages?state=in_flight", Value::Null);
    assert_eq!(held["messages"][0]["body_base64"], "bm8ganNvbg==");
    assert!(
        held["messages"][0]["held_by"]["connection"].is_u64(),
        "{held}"
    );
    let release = Request::Release {
        job,
        priority: Priority(0),
        delay: Seconds(0),
    };
    assert!(matches!(worker.ask(&release), Ok(Reply::Released)));

    for path in [
        "/queues/jobs/dead-letters",
        "/queues/jobs/messages?state=dead&reason=attempts",
    ] {
        let dead = ann.does("GET", path, Value::Null);
        let message = &dead["messages"][0];
        assert_eq!(
            (&message["state"], &message["died"]["queue"]),
            (&json!("dead"), &json!("jobs"))
        );
    }
    // Who deletes all that a queue has leaves its dead letters where they are.
    for (wanted, count) in [
        (json!({"all": true}), 0),
        (json!({"all": true, "state": "dead"}), 1),
    ] {
        let selected = ann.does("POST", "/queues/jobs/selections", wanted);
        assert_eq!(selected["count"], count, "{selected}");
    }
    let back = ann.does(
        "POST",
        "/queues/dead/actions",
        json!({"action": "redrive", "all": true}),
    );
    assert_eq!(
        (&back["done"], &back["left"]),
        (&json!(1), &json!(0)),
        "{back}"
    );
    assert!(matches!(
        worker.ask(&Request::Reserve),
        Ok(Reply::Reserved { .. })
    ));
}

/// What comes after somebody has counted is never touched.
#[test]
fn selected_messages_are_deleted_and_no_later_one_also_in_a_plain_tube() {
    let cluster = cluster(1);
    let ann = user(&cluster, 0);
    let tube = TubeName::parse(b"plain").expect("a name");
    let mut client = Client::at_tube(cluster.address(0), &tube).expect("a client");
    let mut put = |delay| {
        let put = Request::Put {
            priority: Priority(0),
            delay: Seconds(delay),
            ttr: Seconds(60),
            body: "1".into(),
        };
        assert!(matches!(client.ask(&put), Ok(Reply::Inserted(_))));
    };
    (0..300).for_each(|_| put(0));
    (0..30).for_each(|_| put(1_000));
    let selected = ann.does("POST", "/queues/plain/selections", json!({"all": true}));
    assert_eq!(
        (&selected["count"], &selected["sample"][0]["body"]),
        (&json!(330), &json!(1))
    );
    put(0);
    let delete = json!({"action": "delete", "selection": selected["selection"]});
    let said = ann.does("POST", "/queues/plain/actions", delete);
    assert_eq!((&said["done"], &said["left"]), (&json!(330), &json!(0)));
    let left = ann.does("GET", "/queues/plain", Value::Null);
    assert_eq!((&left["ready"], &left["delayed"]), (&json!(1), &json!(0)));

    // With settings it is deleted as a whole, though there are messages.
    ann.does("PUT", "/queues/plain", json!({}));
    assert_eq!(
        ann.fails("DELETE", "/queues/plain", Value::Null),
        (409, "not_empty".into())
    );
    let selected = ann.does("POST", "/queues/plain/selections", json!({"all": true}));
    let path = format!("/queues/plain?selection={}", text(&selected["selection"]));
    ann.does("DELETE", &path, Value::Null);
    assert_eq!(
        ann.does("GET", "/queues/plain", Value::Null)["managed"],
        false,
        "a client uses the tube"
    );
}

#[test]
fn lists_go_page_by_page_and_miss_nothing() {
    let cluster = cluster(1);
    let ann = user(&cluster, 0);
    ann.does("PUT", "/queues/q", json!({"per_key": {"ordered": true}}));
    for batch in 0..3 {
        let message = |n: i32| match n % 3 {
            0 => json!({"body": batch * 100 + n}),
            key => {
                json!({"body": batch * 100 + n, "key": format!("k{key}"), "labels": {"odd": (n % 2).to_string()}})
            }
        };
        let messages: Vec<_> = (0..100).map(message).collect();
        ann.does(
            "POST",
            "/queues/q/messages",
            json!({ "messages": messages }),
        );
    }
    let all = |filter: &str| {
        let mut found = Vec::new();
        let mut cursor = String::new();
        loop {
            let path = format!("/queues/q/messages?limit=70{filter}{cursor}");
            let page = ann.does("GET", &path, Value::Null);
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
    assert_eq!(all(""), (0..300).collect::<Vec<_>>());
    assert_eq!(all("&key=k1").len(), 99);
    assert_eq!(all("&key=k1&label.odd=1").len(), 51);
    let keys = ann.does("GET", "/queues/q/keys?limit=1", Value::Null);
    assert_eq!(
        (&keys["keys"][0]["waiting"], &keys["next"]),
        (&json!(99), &json!("k1"))
    );
    let hour = ann.does("GET", "/queues/q/observability?range=1h", Value::Null);
    let steps = hour["steps"].as_array().expect("steps");
    let sent: i64 = steps.iter().filter_map(|step| step["sent"].as_i64()).sum();
    assert_eq!((steps.len(), sent), (60, 300));
    let usage = ann.does("GET", "/usage?days=2", Value::Null);
    assert_eq!(usage["queues"], json!([{"name": "q", "operations": 300}]));
}

/// Programs rely on codes. Those of a cluster in trouble have stories of their own.
#[test]
fn each_mistake_has_its_code() {
    let cluster = cluster(1);
    let ann = user(&cluster, 0);
    let none = Value::Null;
    // Nothing of this makes a queue, so an older version can still come back.
    assert_eq!(
        ann.fails("POST", "/queues/q/pull", json!({})),
        (404, "queue_not_found".into())
    );
    ann.does("PUT", "/queues/q", json!({"max_messages": 2}));
    ann.does("PUT", "/queues/dead", json!({"dead_letter_queue": "q"}));
    let large = "x".repeat(128 * 1024);
    let many: Vec<_> = (0..101).map(|_| json!({"body": 1})).collect();
    for (method, path, body, expect) in [
        ("GET", "/nowhere", none.clone(), (404, "route_not_found")),
        ("POST", "/queues", none.clone(), (405, "method_not_allowed")),
        (
            "GET",
            "/queues/none",
            none.clone(),
            (404, "queue_not_found"),
        ),
        ("PATCH", "/queues/none", json!({}), (404, "queue_not_found")),
        ("GET", "/queues/-", none.clone(), (400, "malformed")),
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
        ("GET", "/queues?limit=0", none.clone(), (400, "malformed")),
        (
            "POST",
            "/queues/q/messages",
            json!({}),
            (422, "contradiction"),
        ),
        (
            "DELETE",
            "/tokens/0123456789ab",
            none.clone(),
            (404, "token_not_found"),
        ),
        (
            "GET",
            "/queues/q/messages?colour=red",
            none.clone(),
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
        ("DELETE", "/queues/q", none.clone(), (409, "in_use")),
        (
            "GET",
            "/queues/q/messages/msg_99",
            none.clone(),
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
        let (status, code) = ann.fails(method, path, body.clone());
        assert_eq!((status, &*code), expect, "{method} {path}");
    }

    let three = json!({"messages": [{"body": 1}, {"body": 2}, {"body": 3}]});
    let sent = ann.does("POST", "/queues/q/messages", three);
    assert_eq!(
        (&sent["refused"], &sent["messages"][2]["code"]),
        (&json!(1), &json!("queue_full"))
    );
    let full = ann.answer("POST", "/queues/q/messages", &[], r#"{"body": 4}"#);
    assert!(
        full.status == 429 && full.head.to_lowercase().contains("retry-after:"),
        "{full:?}"
    );
    ann.does(
        "PATCH",
        "/queues/q",
        json!({"max_messages": null, "closed": true}),
    );
    let closed = ann.fails("POST", "/queues/q/messages", json!({"body": 1}));
    assert_eq!(closed, (409, "queue_closed".into()));
    ann.does(
        "PATCH",
        "/queues/q",
        json!({"closed": false, "ops_per_day": 1}),
    );
    let over = ann.fails("POST", "/queues/q/messages", json!({"body": 1}));
    assert_eq!(over, (429, "ops_limit".into()));

    let changed =
        |headers: &[(&str, &str)]| ann.ask_with("PATCH", "/queues/q", headers, &json!({}));
    let version = ann.does("GET", "/queues/q", Value::Null)["version"].to_string();
    assert_eq!(changed(&[("If-Match", &format!("\"{version}\""))]).0, 200);
    assert_eq!(changed(&[("If-Match", "\"1\"")]).1["code"], "conflict");
    let foreign = changed(&[("Origin", "http://evil.example")]);
    assert_eq!(
        (foreign.0, &foreign.1["code"]),
        (403, &json!("not_allowed"))
    );
    let renamed = ann.ask_with("GET", "/queues", &[("Host", "evil.example")], &Value::Null);
    assert_eq!(
        (renamed.0, &renamed.1["code"]),
        (403, &json!("not_allowed"))
    );
}

/// A token opens what its rights say, on every node, until it is deleted.
#[test]
fn tokens_open_what_they_name_and_nothing_else() {
    let binary = trellis_binary().expect("the binary was built");
    let settings = [
        ("TRELLIS_API_AUTH", "remote"),
        ("TRELLIS_PRICE_PER_MILLION", "2.5"),
    ];
    let cluster = Cluster::start_in(&binary, 1, &settings).expect("a cluster");
    let ann = user(&cluster, 0);
    for queue in ["mail", "orders"] {
        ann.does("PUT", &format!("/queues/{queue}"), json!({}));
    }
    // Whoever comes through a proxy is somebody else.
    let bob = |token: &str, method, path, body: Value| {
        let bearer = format!("Bearer {token}");
        let headers = [("X-Forwarded-For", "10.0.0.7"), ("Authorization", &bearer)];
        let (status, said) = ann.ask_with(method, path, &headers, &body);
        (status, text(&said["code"]))
    };
    let send = json!({"body": 1});
    let sent = bob("trl_1_2", "POST", "/queues/mail/messages", send.clone());
    assert_eq!(sent, (401, "no_token".into()));

    let made = ann.does(
        "POST",
        "/tokens",
        json!({"name": "bob", "rights": ["produce:mail", "admin:dead", "read:orders"]}),
    );
    let token = text(&made["token"]);
    assert_eq!(
        bob(&token, "POST", "/queues/mail/messages", send.clone()).0,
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
        // What dies there would come to a queue that is not his.
        (
            "PUT",
            "/queues/dead",
            json!({"dead_letter_queue": "orders"}),
        ),
    ] {
        assert_eq!(
            bob(&token, method, path, body),
            (403, "not_allowed".into()),
            "{method} {path}"
        );
    }
    // Of lists and totals he sees what he may read.
    ann.does("POST", "/queues/orders/messages", send.clone());
    let bearer = format!("Bearer {token}");
    let headers = [("X-Forwarded-For", "10.0.0.7"), ("Authorization", &*bearer)];
    let seen = |path| ann.ask_with("GET", path, &headers, &Value::Null).1;
    let (his, all) = (seen("/queues"), ann.does("GET", "/queues", Value::Null));
    assert_eq!(his["queues"].as_array().map(Vec::len), Some(1), "{his}");
    assert_eq!(
        (&his["queues"][0]["name"], &his["totals"]["ready"]),
        (&json!("orders"), &json!(1))
    );
    assert_eq!(
        (&all["totals"]["queues"], &all["totals"]["ready"]),
        (&json!(3), &json!(2))
    );
    for queue in ["mail", "orders"] {
        ann.does("POST", &format!("/queues/{queue}/pull"), json!({"max": 1}));
    }
    let queues = |answer: &Value| {
        let messages = answer["messages"].as_array().expect("a list");
        let queues = messages.iter().map(|message| text(&message["queue"]));
        queues.collect::<Vec<_>>()
    };
    assert_eq!(queues(&seen("/in-flight")), ["orders"]);
    let all = ann.does("GET", "/in-flight", Value::Null);
    assert_eq!(queues(&all), ["mail", "orders"], "the longest first: {all}");
    let used = json!([{"name": "orders", "operations": 2, "price": 5e-6}]);
    assert_eq!(seen("/usage")["queues"], used);
    assert_eq!(
        ann.does("GET", "/usage", Value::Null)["days"][29]["operations"],
        4
    );

    let listed = ann.does("GET", "/tokens", Value::Null);
    assert_eq!(listed["tokens"][0]["name"], "bob");
    assert!(
        !listed.to_string().contains(&token),
        "its secret is nowhere"
    );
    ann.does(
        "DELETE",
        &format!("/tokens/{}", text(&made["id"])),
        Value::Null,
    );
    assert_eq!(bob(&token, "POST", "/queues/mail/messages", send).0, 401);
}

/// A worker that has gone must not swallow what comes next.
#[test]
fn a_client_that_hangs_up_waits_no_more() {
    let cluster = cluster(1);
    let ann = user(&cluster, 0);
    ann.does("PUT", "/queues/q", json!({}));
    let waiting = |expected: i64| {
        wait_for("a number of waiting workers", || {
            let queue = ann.does("GET", "/queues/q", Value::Null);
            (queue["waiting"] == expected).then_some(()).ok_or(queue)
        });
    };
    let mut gone = TcpStream::connect(cluster.api_address(0)).expect("it listens");
    let body = r#"{"wait_s": 60}"#;
    let length = body.len();
    let request = format!(
        "POST /v1/queues/q/pull HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    gone.write_all(request.as_bytes()).expect("it reads");
    waiting(1);
    drop(gone);
    waiting(0);
    ann.does("POST", "/queues/q/messages", json!({"body": 1}));
    ann.does("POST", "/queues/q/pause", json!({"for_s": 3600}));
    let paused = ann.does("POST", "/queues/q/pull", json!({"wait_s": 1}));
    assert_eq!(paused, json!({"messages": [], "paused": true}));
    ann.does("POST", "/queues/q/resume", Value::Null);
    let pulled = ann.does("POST", "/queues/q/pull", json!({}));
    assert_eq!(pulled["messages"][0]["attempt"], 1, "{pulled}");
}

#[test]
fn a_deletion_finishes_although_its_client_disconnects() {
    let cluster = cluster(1);
    let ann = user(&cluster, 0);
    ann.does("PUT", "/queues/q", json!({}));
    // More than one entry deletes.
    let batch: Vec<_> = (0..100).map(|_| json!({"body": 1})).collect();
    for _ in 0..207 {
        ann.does("POST", "/queues/q/messages", json!({ "messages": batch }));
    }
    let selected = ann.does("POST", "/queues/q/selections", json!({"all": true}));
    let path = format!("/queues/q?selection={}", text(&selected["selection"]));
    let mut gone = TcpStream::connect(cluster.api_address(0)).expect("it listens");
    let request = format!("DELETE /v1{path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    gone.write_all(request.as_bytes()).expect("it reads");
    let queue = || ann.ask("GET", "/queues/q", &Value::Null).1;
    wait_for("the first deleted messages", || {
        let queue = queue();
        let has_begun = queue["ready"].as_u64() < Some(20_700);
        has_begun.then_some(()).ok_or(queue)
    });
    drop(gone);

    wait_for("the end of the queue", || {
        let queue = queue();
        (queue["code"] == "queue_not_found")
            .then_some(())
            .ok_or(queue)
    });
}

/// "Certainly not done" and "perhaps done" are different things to a client that has no key.
#[test]
fn without_a_majority_a_request_says_whether_it_may_have_been_done() {
    let cluster = cluster(3);
    let roles = Roles::of(&cluster);
    let ann = user(&cluster, roles.leader);
    ann.does("PUT", "/queues/q", json!({}));
    ann.does("POST", "/queues/q/messages", json!({"body": 1}));
    let pulled = ann.does("POST", "/queues/q/pull", json!({"timeout_s": 3600}));
    let lease = text(&pulled["messages"][0]["lease_id"]);
    for follower in &roles.followers {
        cluster.freeze(*follower).expect("it was there");
    }
    let begin = Instant::now();
    // The leader has it in its log already.
    let code = ann.fails("POST", "/queues/q/messages", json!({"body": 2}));
    assert_eq!(code, (503, "outcome_unknown".into()));
    assert!(
        begin.elapsed() < Duration::from_secs(20),
        "{:?}",
        begin.elapsed()
    );
    for follower in &roles.followers {
        cluster.thaw(*follower).expect("it was there");
    }
    // The lease has survived, whatever became of the leader.
    let settle = json!({ "ack": [lease] });
    wait_for("a majority", || {
        match ann.ask("POST", "/queues/q/settle", &settle) {
            (200, said) => {
                assert_ne!(said["results"][&lease]["status"], "stale");
                Ok(())
            }
            other => Err(other),
        }
    });
}
