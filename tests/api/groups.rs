//! The HTTP API of several groups, as their users see it: one set of queues at any node.

use std::{fs, io::Write, net::TcpStream, process::Command, thread, time::Instant};

use serde_json::{Value, json};
use trellis_testkit::{
    admin::ask,
    process::{Cluster, temporary_folder, trellis_binary},
};
use trellis_tests::{
    user::{User, text, user},
    wait_for,
};
use tungstenite::Message;

/// Nodes 0 to 2 are group 0, nodes 3 to 5 group 1, which owns what begins with `b.`.
fn cluster() -> Cluster {
    let binary = trellis_binary().expect("the binary was built");
    let settings = [("TRELLIS_API_AUTH", "remote")];
    let cluster = Cluster::start_groups_in(&binary, (2, 3), &settings).expect("two groups");
    let order = r#"{"pattern":"b.*","groups":[1]}"#;
    let patience = std::time::Duration::from_secs(30);
    let placed = ask(
        cluster.admin_address(4),
        "POST",
        "/v1/routing",
        order,
        patience,
    );
    let placed = placed.expect("an answer");
    assert_eq!(placed.status, 200, "{}", placed.body);
    cluster
}

/// Group 1 gives ids from here on.
const SECOND: u64 = 1 << 44;

fn number(id: &Value) -> u64 {
    let number = text(id).strip_prefix("msg_").map(str::parse);
    number.expect("an id").expect("a number")
}

/// What is told of one cluster.
type Part = fn(&Cluster);

#[test]
fn any_node_has_all_queues() {
    let cluster = cluster();
    let at = |node| user(&cluster, node);

    // A queue is made where its name belongs.
    for (asked, queue) in [(0, "b.mail"), (1, "b.dead"), (3, "mail"), (4, "dead")] {
        let path = format!("/queues/{queue}");
        at(asked).does("PUT", &path, json!({"retry_delay_s": 0}));
        let sent = at(5 - asked).does("POST", &format!("{path}/messages"), json!({"body": 1}));
        assert_eq!(
            number(&sent["messages"][0]["id"]) > SECOND,
            queue.starts_with("b.")
        );
        for node in 0..6 {
            assert_eq!(at(node).does("GET", &path, Value::Null)["ready"], 1);
        }
        let taken = at(asked).does("POST", &format!("{path}/pull"), json!({}));
        let lease = text(&taken["messages"][0]["lease_id"]);
        let settled =
            at(5 - asked).does("POST", &format!("{path}/settle"), json!({ "ack": [lease] }));
        assert_eq!(settled["results"][&lease]["status"], "done");
    }
    versions_and_keys_count_on_the_way(at(1));
    let parts: [(&str, Part); 9] = [
        ("waiting", somebody_waits_for_another_group),
        ("long answers", what_is_long_comes_whole),
        ("mistakes", mistakes_are_told_as_on_one_node),
        ("rights", a_token_opens_no_more_elsewhere),
        ("lists", lists_have_what_all_groups_have),
        ("batches", a_worker_gets_batches_of_both),
        ("tokens", tokens_and_schedules_are_everywhere),
        ("commands", commands_know_all_groups),
        ("a lost group", one_group_goes_on_without_the_other),
    ];
    for (what, part) in parts {
        let begin = Instant::now();
        part(&cluster);
        println!("{what}: {:?}", begin.elapsed());
    }
}

fn versions_and_keys_count_on_the_way(ann: User<'_>) {
    let shown = ann.answer("GET", "/queues/b.mail", &[], "");
    let tag = shown.head.lines().find_map(|line| {
        let (name, value) = line.split_once(": ")?;
        name.eq_ignore_ascii_case("etag").then(|| value.to_owned())
    });
    let tag = tag.expect("an ETag");
    let change = |tag: &str| {
        let headers = [("If-Match", tag)];
        ann.ask_with(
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
        ann.ask_with(
            "POST",
            "/queues/b.mail/messages",
            &key,
            &json!({ "body": body }),
        )
    };
    let (first, again) = (send(17), send(17));
    assert_eq!((first.0, &first), (200, &again), "it is sent once");
    assert_eq!(send(18).1["code"], "key_reused");
    ann.does("POST", "/queues/b.mail/pull", json!({"timeout_s": 3600}));
}

fn somebody_waits_for_another_group(cluster: &Cluster) {
    let waiting = |expected: i64| {
        wait_for("a number of waiting workers", || {
            let queue = user(cluster, 4).does("GET", "/queues/b.mail", Value::Null);
            (queue["waiting"] == expected).then_some(()).ok_or(queue)
        });
    };
    let mut gone = TcpStream::connect(cluster.api_address(0)).expect("it listens");
    let body = r#"{"wait_s": 60}"#;
    let request = format!(
        "POST /v1/queues/b.mail/pull HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    gone.write_all(request.as_bytes()).expect("it reads");
    waiting(1);
    drop(gone);
    waiting(0);
    let pulled = thread::scope(|scope| {
        let wanted = json!({"wait_s": 60});
        let pull = || user(cluster, 1).does("POST", "/queues/b.mail/pull", wanted);
        let pulled = scope.spawn(pull);
        waiting(1);
        user(cluster, 2).does("POST", "/queues/b.mail/messages", json!({"body": "late"}));
        pulled.join().expect("an answer")
    });
    let message = &pulled["messages"][0];
    assert_eq!(
        (&message["body"], &message["attempt"]),
        (&json!("late"), &json!(1)),
        "who has gone got nothing: {pulled}"
    );
}

/// More than gRPC takes in one message unless it is told otherwise.
fn what_is_long_comes_whole(cluster: &Cluster) {
    let ann = user(cluster, 2);
    ann.does("PUT", "/queues/b.long", json!({}));
    let long = "x".repeat(125_000);
    let two = json!({"messages": [{"body": long}, {"body": long}]});
    for _ in 0..18 {
        ann.does("POST", "/queues/b.long/messages", two.clone());
    }
    let pulled = ann.does("POST", "/queues/b.long/pull", json!({"max": 100}));
    let messages = pulled["messages"].as_array().expect("messages");
    let bodies = messages.iter().map(|it| text(&it["body"]).len());
    assert_eq!(bodies.collect::<Vec<_>>(), [125_000; 36]);
    let all = ann.does("POST", "/queues/b.long/selections", json!({"all": true}));
    let selection = text(&all["selection"]);
    ann.does(
        "DELETE",
        &format!("/queues/b.long?selection={selection}"),
        Value::Null,
    );
}

fn mistakes_are_told_as_on_one_node(cluster: &Cluster) {
    for (method, path, body, expect) in [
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
            let (status, code) = user(cluster, node).fails(method, path, body.clone());
            assert_eq!((status, &*code), expect, "{method} {path} at {node}");
        }
    }
    // Messages don't go from one group to another.
    let take = json!({"action": "move", "to": "mail", "all": true});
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
        ("POST", "/queues/b.mail/actions", take, "to"),
    ] {
        for node in [1, 4] {
            let (status, said) = user(cluster, node).ask(method, path, &body);
            assert_eq!(
                (status, &said["code"]),
                (422, &json!("contradiction")),
                "{said}"
            );
            assert_eq!(said["field"], field);
            assert!(
                text(&said["detail"]).contains("trellis tubes place"),
                "{said}"
            );
        }
    }
    let settings = json!({"dead_letter_queue": "b.dead"});
    user(cluster, 0).does("PATCH", "/queues/b.mail", settings);
}

/// Its id, and the header that brings it.
fn token(ann: User<'_>, rights: &[&str]) -> (String, String) {
    let made = ann.does("POST", "/tokens", json!({"name": "bob", "rights": rights}));
    (
        text(&made["id"]),
        format!("Bearer {}", text(&made["token"])),
    )
}

/// Whoever comes through a proxy is asked for a token.
fn remote(bearer: &str) -> [(&str, &str); 2] {
    [("X-Forwarded-For", "10.0.0.7"), ("Authorization", bearer)]
}

/// The asked node knows who it is; what he may do counts at the other one, too.
fn a_token_opens_no_more_elsewhere(cluster: &Cluster) {
    let ann = user(cluster, 0);
    let (_, bearer) = token(ann, &["produce:b.mail", "admin:b.own"]);
    let headers = remote(&bearer);
    for (method, path, body, expect) in [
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
        let (status, said) = ann.ask_with(method, path, &headers, &body);
        assert_eq!(status, expect, "{method} {path} {body}: {said}");
    }
    let nobody = [("X-Forwarded-For", "10.0.0.7")];
    let refused = ann.ask_with("GET", "/queues/b.mail", &nobody, &Value::Null);
    assert_eq!((refused.0, &refused.1["code"]), (401, &json!("no_token")));
}

fn names(list: &Value, of: &str) -> Vec<String> {
    let list = list.as_array().expect("a list").iter();
    list.map(|item| text(&item[of])).collect()
}

fn lists_have_what_all_groups_have(cluster: &Cluster) {
    for queue in ["b.dead", "dead"] {
        let path = format!("/queues/{queue}/messages");
        user(cluster, 0).does("POST", &path, json!({"body": 1}));
    }
    let all = ["b.dead", "b.mail", "b.own", "dead", "default", "mail"];
    let mut seen = Vec::new();
    for node in [0, 4] {
        let ann = user(cluster, node);
        let list = ann.does("GET", "/queues", Value::Null);
        assert_eq!(names(&list["queues"], "name"), all, "at node {node}");
        assert_eq!(list["totals"]["queues"], all.len());
        assert_eq!(list["silent_groups"], Value::Null, "nobody is missing");
        let (mut paged, mut cursor) = (Vec::new(), String::new());
        while paged.len() < 10 {
            let page = ann.does(
                "GET",
                &format!("/queues?limit=2&cursor={cursor}"),
                Value::Null,
            );
            paged.extend(names(&page["queues"], "name"));
            match page["next"].as_str() {
                Some(next) => next.clone_into(&mut cursor),
                None => break,
            }
        }
        assert_eq!(paged, all);
        seen.push(list["totals"].clone());
    }
    assert_eq!(seen[0], seen[1]);
    // Time passes, though nothing happens.
    wait_for("what waits to grow older", || {
        let list = user(cluster, 1).does("GET", "/queues?sort=oldest&limit=2", Value::Null);
        let age = |at: usize| list["queues"][at]["oldest_age_s"].as_u64();
        (age(0) >= Some(2) && age(1) >= Some(2))
            .then_some(())
            .ok_or(list)
    });

    let (_, bearer) = token(user(cluster, 0), &["read:b.*", "read:mail"]);
    let his = user(cluster, 1).ask_with("GET", "/queues", &remote(&bearer), &Value::Null);
    assert_eq!(
        names(&his.1["queues"], "name"),
        ["b.dead", "b.mail", "b.own", "mail"]
    );
    assert_eq!(his.1["totals"]["queues"], 4);

    let ann = user(cluster, 2);
    ann.does("POST", "/queues/mail/messages", json!({"body": 1}));
    ann.does("POST", "/queues/mail/pull", json!({"timeout_s": 60}));
    let busy = ann.does("GET", "/in-flight", Value::Null);
    let queues = names(&busy["messages"], "queue");
    assert_eq!(queues.first().map(String::as_str), Some("b.mail"), "{busy}");
    assert_eq!(
        queues.last().map(String::as_str),
        Some("mail"),
        "the longest first"
    );
    let used = ann.does("GET", "/usage", Value::Null);
    let queues = names(&used["queues"], "name");
    assert!(
        queues.contains(&"b.mail".into()) && queues.contains(&"mail".into()),
        "{used}"
    );
    let shown = ann.does("GET", "/cluster", Value::Null);
    let groups = shown["groups"].as_array().expect("two groups").iter();
    let groups = groups.map(|it| (it["members"].as_array().map(Vec::len), &it["queues"]));
    assert_eq!(
        groups.collect::<Vec<_>>(),
        [(Some(3), &json!([])), (Some(3), &json!(["b.*"]))]
    );
}

fn a_worker_gets_batches_of_both(cluster: &Cluster) {
    let ann = user(cluster, 1);
    for queue in ["b.work", "work"] {
        let path = format!("/queues/{queue}");
        ann.does("PUT", &path, json!({"max_retries": 5, "retry_delay_s": 0}));
        ann.does("POST", &format!("{path}/messages"), json!({"body": queue}));
    }
    let connect = || {
        let url = format!("ws://{}/v1/work", cluster.api_address(1));
        let (mut worker, _) = tungstenite::connect(url).expect("a WebSocket");
        for queue in ["b.work", "work"] {
            let says = json!({"queue": queue, "max_batch_size": 1}).to_string();
            worker.send(Message::text(says)).expect("it is open");
        }
        worker
    };
    let mut worker = connect();
    let mut hear = || loop {
        if let Message::Text(text) = worker.read().expect("a word") {
            let said: Value = serde_json::from_str(&text).expect("JSON");
            assert_eq!(said["problem"], Value::Null);
            return said;
        }
    };
    let mut batches = [hear(), hear()];
    batches.sort_by_key(|batch| text(&batch["queue"]));
    for (batch, queue) in batches.iter().zip(["b.work", "work"]) {
        assert_eq!(
            (&batch["queue"], &batch["messages"][0]["body"]),
            (&json!(queue), &json!(queue))
        );
    }
    // One is done, and whoever goes without a word has failed at the other.
    let done = json!({"batch": batches[1]["batch"]}).to_string();
    worker.send(Message::text(done)).expect("it is open");
    drop(worker);
    let mut worker = connect();
    let again = loop {
        if let Message::Text(text) = worker.read().expect("a word") {
            break serde_json::from_str::<Value>(&text).expect("JSON");
        }
    };
    let message = &again["messages"][0];
    assert_eq!(
        (&again["queue"], &message["failures"]),
        (&json!("b.work"), &json!(1)),
        "{again}"
    );
    let done = json!({"batch": again["batch"]}).to_string();
    worker.send(Message::text(done)).expect("it is open");
    wait_for("both to be done", || {
        let done = |queue| {
            let stats = ann.does("GET", &format!("/queues/{queue}/stats"), Value::Null);
            (stats["backlog"].clone(), stats["totals"]["done"].clone())
        };
        let found = (done("b.work"), done("work"));
        let all = (json!(0), json!(1));
        let is_done = found == (all.clone(), all);
        is_done.then_some(()).ok_or_else(|| format!("{found:?}"))
    });
}

fn tokens_and_schedules_are_everywhere(cluster: &Cluster) {
    let (id, bearer) = token(user(cluster, 3), &["read:mail", "read:b.mail"]);
    let opens = |node, queue: &str| {
        let path = format!("/queues/{queue}");
        user(cluster, node)
            .ask_with("GET", &path, &remote(&bearer), &Value::Null)
            .0
    };
    for node in 0..6 {
        let found = ["mail", "b.mail", "dead"].map(|queue| opens(node, queue));
        assert_eq!(found, [200, 200, 403], "at node {node}");
        let listed = user(cluster, node).does("GET", "/tokens", Value::Null);
        assert_eq!(listed["tokens"].as_array().map(Vec::len), Some(3));
    }
    user(cluster, 5).does("DELETE", &format!("/tokens/{id}"), Value::Null);
    let begin = Instant::now();
    wait_for("a deleted token to be dead", || {
        let found: Vec<_> = (0..6).map(|node| opens(node, "mail")).collect();
        (found == [401; 6]).then_some(()).ok_or(found)
    });
    assert!(begin.elapsed().as_secs() < 5, "{:?}", begin.elapsed());
    let bad = user(cluster, 4).ask_with(
        "GET",
        "/queues/mail",
        &remote("Bearer trl_../x_y"),
        &Value::Null,
    );
    assert_eq!(bad.0, 401);

    let cron = |queue| json!({"cron": "0 0 1 1 *", "queue": queue, "body": {"n": 1}});
    user(cluster, 0).does("PUT", "/schedules/b", cron("b.own"));
    user(cluster, 4).does("PUT", "/schedules/a", cron("dead"));
    for node in [0, 3] {
        let ann = user(cluster, node);
        // A list omits a group that responds slowly, as it may on a busy machine.
        let list = wait_for("a list from both groups", || {
            let list = ann.does("GET", "/schedules", Value::Null);
            match list["silent_groups"][0].is_null() {
                true => Ok(list),
                false => Err(list),
            }
        });
        assert_eq!(names(&list["schedules"], "name"), ["a", "b"]);
        assert_eq!(
            ann.does("GET", "/schedules/b", Value::Null)["queue"],
            "b.own"
        );
        let sent = ann.does("POST", "/schedules/b/run", Value::Null);
        assert!(number(&sent["id"]) > SECOND);
        let (status, said) = ann.ask("PUT", "/schedules/b", &cron("dead"));
        assert_eq!((status, &said["field"]), (409, &json!("queue")), "{said}");
        assert_eq!(
            ann.fails("GET", "/schedules/c", Value::Null).1,
            "schedule_not_found"
        );
        assert_eq!(
            ann.fails("PUT", "/schedules/c", cron("b.none")).1,
            "queue_not_found"
        );
    }
    user(cluster, 1).does("POST", "/outgoing/pause", Value::Null);
    assert_eq!(
        user(cluster, 5).does("GET", "/outgoing", Value::Null)["state"],
        "paused"
    );
    user(cluster, 5).does("POST", "/outgoing/resume", Value::Null);
    assert_eq!(
        user(cluster, 1).does("GET", "/outgoing", Value::Null)["state"],
        "on"
    );
    user(cluster, 1).does("DELETE", "/schedules/b", Value::Null);
    assert_eq!(
        user(cluster, 4).fails("GET", "/schedules/b", Value::Null).0,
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

fn commands_know_all_groups(cluster: &Cluster) {
    let folder = temporary_folder().expect("a folder");
    let file = folder.path().join("project.toml");
    fs::write(&file, PROJECT).expect("written");
    let file = file.to_str().expect("a path");
    let run = |node: u16, words: &[&str]| {
        let said = Command::new(trellis_binary().expect("the binary was built"))
            .args(words)
            .env("TRELLIS_API", cluster.api_address(node).to_string())
            .env("TRELLIS_ADDR", cluster.admin_address(node).to_string())
            .output()
            .expect("it can be run");
        assert!(said.status.success(), "{words:?}: {said:?}");
        String::from_utf8_lossy(&said.stdout).into_owned()
    };
    assert!(run(0, &["apply", "-f", file]).ends_with("3 changed, 2 unchanged\n"));
    assert!(run(3, &["apply", "-f", file]).ends_with("0 changed, 5 unchanged\n"));
    for node in [1, 5] {
        for words in [["tubes", "list"], ["queues", "list"]] {
            let list = run(node, &words);
            let has = |name: &str| list.lines().any(|line| line.starts_with(name));
            assert!(has("b.new ") && has("new "), "{words:?} at {node}: {list}");
        }
        let top = run(node, &["top"]);
        assert!(top.contains("b.mail") && top.contains("\nmail"), "{top}");
    }
}

fn one_group_goes_on_without_the_other(cluster: &Cluster) {
    let ann = user(cluster, 0);
    let send = |queue: &str| {
        let path = format!("/queues/{queue}/messages");
        ann.ask("POST", &path, &json!({"body": 1}))
    };
    // One node of three is not missed, whichever was asked until then.
    cluster.kill(3).expect("killed");
    wait_for("a leader without it", || match send("b.mail") {
        (200, _) => Ok(()),
        other => Err(other),
    });
    for _ in 0..6 {
        assert_eq!(send("b.mail").0, 200);
    }
    cluster.kill(4).expect("killed");
    let begin = Instant::now();
    let (status, said) = send("b.mail");
    println!("without a majority: {said} after {:?}", begin.elapsed());
    assert_eq!(status, 503, "{said}");
    assert!(begin.elapsed().as_secs() < 30);
    wait_for("a clear word", || {
        match ann.ask("GET", "/queues/b.mail", &Value::Null) {
            (503, said) if said["code"] == "no_majority" => Ok(()),
            other => Err(other),
        }
    });
    assert_eq!(send("mail").0, 200);
    // It has that schedule: a second one would send everything twice.
    let again = json!({"cron": "@yearly", "queue": "mail"});
    for headers in [&[][..], &[("If-None-Match", "*")]] {
        let (status, said) = ann.ask_with("PUT", "/schedules/yearly", headers, &again);
        assert_eq!(
            (status, &said["code"]),
            (503, &json!("no_majority")),
            "{said}"
        );
    }
    ann.does("PUT", "/schedules/yearly?dry_run=true", again);
    // What it has is missing in lists, which say so in time.
    let begin = Instant::now();
    let list = ann.does("GET", "/queues?prefix=b.", Value::Null);
    assert_eq!(
        (&list["silent_groups"], &list["queues"]),
        (&json!([1]), &json!([]))
    );
    let shown = ann.does("GET", "/cluster", Value::Null);
    assert_eq!(shown["groups"][1]["group"], 1, "{shown}");
    assert!(begin.elapsed().as_secs() < 8, "{:?}", begin.elapsed());
}
