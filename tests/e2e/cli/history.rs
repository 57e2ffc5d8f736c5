//! Message history in the CLI and the API: searches, timelines, resending, and the list of workers.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use serde_json::{Value, json};
use trellis_testkit::{
    Client,
    admin::http_request,
    receiver::{Reaction, Receiver},
    user::{text, user},
    wait_until,
};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

use super::{Shell, binary, numbers};

impl Shell {
    fn send(&self, arguments: &str) -> String {
        let sent = self.ok(&format!("queues send {arguments} --json")).json();
        text(&sent["messages"][0]["id"])
    }

    fn lease(&self, queue: &str) -> String {
        let pulled = self
            .ok(&format!("queues pull {queue} --wait 30 --json"))
            .json();
        text(&pulled["messages"][0]["lease_id"])
    }

    fn ack_all(&self, queue: &str) {
        loop {
            let path = format!("/queues/{queue}");
            let pulled = self
                .api()
                .expect_ok("POST", &format!("{path}/pull"), json!({"max": 100}));
            let leases = pluck(&pulled["messages"], "/lease_id");
            if leases == json!([]) {
                return;
            }
            self.api()
                .expect_ok("POST", &format!("{path}/settle"), json!({"ack": leases}));
        }
    }

    fn timeline(&self, id: &str) -> Value {
        self.ok(&format!("queues show {id} --json")).json()
    }

    fn wait_until_finished(&self, id: &str) -> Value {
        wait_until("the message to finish", || {
            let timeline = self.timeline(id);
            (timeline["status"] == "finished")
                .then(|| timeline.clone())
                .ok_or(timeline)
        })
    }

    fn search_ids(&self, arguments: &str) -> Value {
        let found = self.ok(&format!("queues search {arguments} --json")).json();
        pluck(&found["messages"], "/id")
    }

    fn worker(&self, node: u16, queue: &str) -> Client {
        let tube = TubeName::parse(queue.as_bytes()).expect("a name");
        Client::for_tube(self.cluster.address(node), &tube).expect("a connection")
    }
}

/// Returns an array with the value at the JSON `pointer` of each item, or null where it is missing.
fn pluck(list: &Value, pointer: &str) -> Value {
    let items = list.as_array().expect("a list").iter();
    items
        .map(|item| item.pointer(pointer).cloned().unwrap_or_default())
        .collect()
}

#[test]
fn a_job_of_an_unmodified_worker_can_be_found_shown_and_sent_again() {
    let mut shell = Shell::new();
    shell.ok("queues create orders --history 24h --retry-delay 0");
    let id = shell.send(r#"orders '{"order": 4711}' --key ann --label order=4711"#);
    shell.ok(&format!(
        "queues fail orders {} --error 'no stock'",
        shell.lease("orders")
    ));
    let mut worker = shell.worker(0, "orders");
    let (job, _) = worker.reserve(10).expect("a reply").expect("a job");
    shell
        .ok(&format!("queues show {job}"))
        .expect_exit(0, "attempt 2: running");
    worker
        .expect_reply(&Request::Delete(job), &Reply::Deleted)
        .expect("a reply");
    let other = shell.send(r#"orders '{"order": 4712}' --key bob"#);

    shell.cluster.kill_all_and_restart().expect("a restart");
    for filter in [
        "--label order=4711",
        "--key ann",
        "--text 4711",
        "--error stock",
        "--state finished",
    ] {
        assert_eq!(
            shell.search_ids(&format!("orders {filter}")),
            json!([id]),
            "{filter}"
        );
    }
    assert_eq!(shell.search_ids(&format!("orders --id {id}")), json!([id]));
    assert_eq!(shell.search_ids("orders --text 471"), json!([other, id]));
    assert_eq!(
        shell.search_ids("orders --key ann --label order=1"),
        json!([])
    );
    let timeline = shell.timeline(&id);
    assert_eq!(
        pluck(&timeline["attempts"], "/outcome"),
        json!(["failed", "done"])
    );
    assert_eq!(
        pluck(&timeline["attempts"], "/worker/protocol"),
        json!(["http", "beanstalk"])
    );
    assert_eq!(timeline["attempts"][1]["worker"]["address"], "127.0.0.1");
    shell
        .ok(&format!("queues show {id}"))
        .expect_exit(0, "was acknowledged in orders")
        .expect_exit(0, "no stock");

    let resend = format!("queues resend orders {id} --idempotency-key once --json");
    let copy = shell.ok(&resend).json()["messages"][0]["id"].take();
    assert_eq!(shell.ok(&resend).json()["messages"][0]["id"], copy);
    let message = shell.timeline(&text(&copy))["message"].take();
    assert_eq!(
        (&message["body"]["order"], &message["key"]),
        (&json!(4711), &json!("ann"))
    );
    shell
        .run(&format!("queues resend orders {other}"), "")
        .expect_exit(1, "has not finished");
    shell.ok("queues show orders").expect_exit(0, "history_s");
    shell
        .ok("queues set orders --history off --dry-run")
        .expect_exit(0, "deletes the history");
}

#[test]
fn each_response_of_a_webhook_receiver_is_kept() {
    let shell = Shell::new();
    let requests = AtomicUsize::new(0);
    let receiver = Receiver::start(move |_| {
        let status = [500, 401, 422]
            .get(requests.fetch_add(1, Ordering::Relaxed))
            .copied();
        Reaction::Respond(status.unwrap_or(202), "")
    });
    shell.ok("queues create hooks --history 1h --retry-delay 0");
    shell.ok(&format!("webhooks set hooks --url {}", receiver.url()));
    let timeline = shell.wait_until_finished(&shell.send("hooks 1"));
    let attempts = &timeline["attempts"];
    assert_eq!(pluck(attempts, "/http_status"), json!([500, 401, 422, 202]));
    assert_eq!(attempts[0]["error"], "HTTP 500: response from the receiver");
    assert_eq!(
        attempts[3]["worker"],
        json!({"protocol": "webhook", "address": "127.0.0.1"})
    );
}

#[test]
fn a_message_without_history_is_a_gap_and_only_an_unused_id_is_not_found() {
    let shell = Shell::new();
    shell.ok("queues create q");
    let before = shell.send("q 1");
    shell.ack_all("q");
    shell
        .ok("queues search q --text 1")
        .expect_exit(0, "keeps no history");
    shell.ok("queues set q --history 1h --retention 1s --yes");
    let expired = shell.send("q 2");
    assert_eq!(
        shell.wait_until_finished(&expired)["exits"][0]["outcome"],
        "expired"
    );
    assert_eq!(shell.timeline(&before)["status"], "gap");
    shell
        .ok("queues search q --text 1")
        .expect_exit(0, "complete since");
    shell
        .run(&format!("queues resend q {before}"), "")
        .expect_exit(1, "not_kept");
    shell
        .run("queues show msg_999", "")
        .expect_exit(1, "message_not_found");
    shell.ok("queues set q --history 1s --yes");
    wait_until("the expiry of the history", || {
        let timeline = shell.timeline(&expired);
        (timeline["status"] == "gap").then_some(()).ok_or(timeline)
    });
    shell
        .ok("queues set q --history off")
        .expect_exit(0, "history_s 1 -> none");
}

#[test]
fn a_dead_letter_is_found_once_in_each_stage_of_its_life() {
    let shell = Shell::new();
    shell.ok("queues create q --history 1h --max-retries 0 --exhausted drop --dead-letter-queue dead --create-dead-letter-queue");
    let id = shell.send("q 1 --label order=1");
    let outcomes = || {
        let found = shell.ok("queues search q --label order=1 --json").json();
        (
            pluck(&found["messages"], "/state"),
            pluck(&found["messages"], "/finished/outcome"),
        )
    };
    shell.ok(&format!("queues fail q {}", shell.lease("q")));
    assert_eq!(outcomes(), (json!(["dead"]), json!([null])));
    shell.ok(&format!("queues retry q {id}"));
    shell.ok(&format!("queues fail q {}", shell.lease("q")));
    shell.ok(&format!("queues purge dead {id}"));
    assert_eq!(outcomes(), (json!([null]), json!(["moved"])));
    let timeline = shell.timeline(&id);
    assert_eq!(
        timeline["status"], "gap",
        "the dead-letter queue keeps no history"
    );
    assert_eq!(pluck(&timeline["exits"], "/attempts"), json!([1, 2]));
    shell
        .ok(&format!("queues resend q {id}"))
        .expect_exit(0, "sent again");
}

#[test]
fn a_search_counts_the_messages_whose_body_it_could_not_read() {
    let shell = Shell::new();
    shell.ok("queues create q --history 1h --history-bytes 64KiB --max-retries 0 --exhausted drop");
    shell
        .run("queues send q --raw", "x".repeat(40_000))
        .expect_exit(0, "msg_1");
    shell.ok(&format!("queues fail q {}", shell.lease("q")));
    shell
        .ok("queues search q --text x")
        .expect_exit(0, "1 message could not be searched");
    assert_eq!(
        shell.get("q/search?reason=attempts")["messages"][0]["id"],
        "msg_1"
    );
    shell
        .run("queues resend q msg_1", "")
        .expect_exit(1, "was not kept");
}

#[test]
fn pages_list_each_message_once() {
    let shell = Shell::new();
    // The low limit makes the history's segments small, so that the pages span several.
    shell.ok("queues create q --history 1h --history-bytes 100KiB");
    shell
        .run("queues send q --lines --label all=1", numbers(250))
        .expect_exit(0, "sent: 250");
    shell.ack_all("q");
    shell
        .run("queues send q --lines --label all=1", numbers(50))
        .expect_exit(0, "sent: 50");
    for filter in ["", "&label.all=1"] {
        let (mut ids, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = shell.get(&format!("q/search?limit=23{filter}{cursor}"));
            ids.extend(
                page["messages"]
                    .as_array()
                    .expect("a page")
                    .iter()
                    .map(|message| text(&message["id"])),
            );
            let Some(next) = page["next"].as_str() else {
                break;
            };
            cursor = format!("&cursor={next}");
        }
        let count = ids.len();
        ids.sort();
        ids.dedup();
        assert_eq!((count, ids.len()), (300, 300), "{filter}");
    }
    for query in [
        "cursor=h-1",
        "cursor=9-0-0-0-0-0-0",
        "text=",
        "state=gone",
        "id=x",
        "other=1",
    ] {
        assert_eq!(
            shell.get(&format!("q/search?{query}"))["code"],
            "malformed",
            "{query}"
        );
    }
}

#[test]
fn history_and_workers_span_groups_and_respect_tokens() {
    let shell = Shell::with_server(&binary(), 2);
    let rule = r#"{"pattern":"far*","groups":[1]}"#;
    let admin = shell.cluster.admin_address(0);
    let placed = http_request(admin, "POST", "/v1/routing", rule, Duration::from_secs(30));
    assert_eq!(placed.expect("a response").status, 200);
    let token = json!({"name": "mailer", "rights": ["consume:far", "read:far"]});
    let token = format!(
        "Bearer {}",
        text(&shell.api().expect_ok("POST", "/tokens", token)["token"])
    );
    let headers = [
        ("authorization", token.as_str()),
        ("x-forwarded-for", "192.0.2.1"),
        ("trellis-worker", "mailer-1"),
    ];
    let as_mailer = |method, path: &str| {
        user(&shell.cluster, 0).request_with_headers(method, path, &headers, &Value::Null)
    };
    shell.ok("queues create far --history 1h --processing-timeout 10m");
    shell.ok("queues create near --history 1h");
    let (far, near) = (shell.send("far 1"), shell.send("near 1"));
    shell.ack_all("near");
    assert_eq!(as_mailer("POST", "/queues/far/pull").0, 200);
    let mut plain = shell.worker(0, "far-plain");
    let job = plain.put("x", 0).expect("a put");
    plain.reserve(10).expect("a reply").expect("a job");
    let _waiting = shell.spawn("worker --queue near --exec true --name sleeper");

    let all = wait_until("three workers", || {
        let all = shell.ok("queues workers --json").json()["workers"].take();
        (all[2].is_object()).then(|| all.clone()).ok_or(all)
    });
    let expected = json!([
        {"protocol": "http", "address": "127.0.0.1", "name": "mailer-1", "token": "mailer"},
        {"protocol": "beanstalk", "address": "127.0.0.1"},
        {"protocol": "http", "address": "127.0.0.1", "name": "sleeper"},
    ]);
    assert_eq!(pluck(&all, "/worker"), expected);
    assert_eq!(
        pluck(&all, "/messages/0/id"),
        json!([far, format!("msg_{job}"), null])
    );
    shell
        .ok("queues workers far")
        .expect_exit(0, "mailer-1")
        .expect_exit(0, &far);
    shell
        .ok(&format!("queues show {far}"))
        .expect_exit(0, "mailer-1 at 127.0.0.1, token mailer");

    assert_eq!(
        pluck(&as_mailer("GET", "/workers").1["workers"], "/queues"),
        json!([["far"]])
    );
    assert_eq!(as_mailer("GET", "/workers?queue=near").0, 403);
    assert_eq!(as_mailer("GET", "/queues/near/search").0, 403);
    assert_eq!(
        as_mailer("POST", &format!("/queues/far/messages/{far}/resend")).0,
        403
    );
    assert_eq!(
        as_mailer("GET", &format!("/messages/{far}")).1["status"],
        "live"
    );
    for hidden in [near, job.to_string()] {
        let timeline = as_mailer("GET", &format!("/messages/{hidden}")).1;
        assert_eq!(
            (&timeline["status"], &timeline["attempts"]),
            (&json!("gap"), &json!([]))
        );
        assert!(timeline["message"].is_null(), "{timeline}");
    }
}

#[test]
fn wait_and_run_times_are_measured_per_queue_and_in_total() {
    let shell = Shell::new();
    for queue in ["kept", "deleted"] {
        shell.ok(&format!("queues create {queue}"));
        shell
            .run(&format!("queues send {queue} --lines"), numbers(3))
            .expect_exit(0, "sent: 3");
        shell.ack_all(queue);
    }
    shell.ok("queues delete deleted --yes");
    shell
        .ok("queues stats kept")
        .expect_exit(0, "wait time: p50 ")
        .expect_exit(0, "run time: p50 ");
    assert_eq!(shell.get("kept/stats")["run"]["count"], 3);
    shell.wait_for_metrics(&[
        r#"messages_total{event="done"} 6"#,
        "message_wait_seconds_count 6",
        r#"queue_run_seconds_count{queue="kept"} 3"#,
    ]);
}

#[test]
fn dropped_messages_of_a_period_are_listed_and_resent_once() {
    let shell = Shell::new();
    shell.ok("queues create mail --history 1h --max-retries 0 --exhausted drop");
    let drop_one = |body: &str| {
        let id = shell.send(&format!("mail {body}"));
        shell.ok(&format!("queues fail mail {}", shell.lease("mail")));
        id
    };
    let early = drop_one("1");
    let ids = [drop_one("2"), drop_one("3")];
    shell.send("mail 4");
    shell.ack_all("mail");
    let since = text(&shell.timeline(&ids[0])["exits"][0]["at"]);
    let dropped = format!("mail --state dropped --since {since}");
    assert_eq!(shell.search_ids(&dropped), json!([ids[1], ids[0]]));
    assert_eq!(
        shell.search_ids(&format!("mail --until {since}")),
        json!([early])
    );

    let resend = format!("queues resend {dropped}");
    shell.run(&resend, "").expect_exit(1, "send 2 messages");
    assert_eq!(
        shell.ok(&format!("{resend} --yes --json")).json()["done"],
        2
    );
    assert_eq!(
        shell.ok(&format!("{resend} --yes --json")).json()["already_resent"],
        2
    );
    let ready = shell.ok("queues messages mail --json").json();
    assert_eq!(pluck(&ready["messages"], "/labels/resent_from"), json!(ids));
    let copy = text(&ready["messages"][0]["id"]);
    shell
        .ok(&format!("queues show {}", ids[0]))
        .expect_exit(0, &format!("resent as {copy}"));

    shell.ack_all("mail");
    for expected in [1, 0] {
        let resent = shell.ok("queues resend mail --state done --yes --json");
        assert_eq!(resent.json()["done"], expected);
        if expected > 0 {
            shell.ack_all("mail");
        }
    }
}

#[test]
fn a_full_key_does_not_keep_other_keys_from_being_resent() {
    let shell = Shell::new();
    shell.ok(
        "queues create mail --history 1h --max-retries 0 --exhausted drop --per-key-max-messages 2",
    );
    let ids = ["ann", "ann", "ann", "ann", "bob"].map(|key| {
        let id = shell.send(&format!("mail 1 --key {key}"));
        shell.ok(&format!("queues fail mail {}", shell.lease("mail")));
        id
    });
    let originals = || {
        let ready = shell.ok("queues messages mail --json").json();
        pluck(&ready["messages"], "/labels/resent_from")
    };
    let resend = "queues resend mail --state dropped --yes";
    let error = format!("2 messages of full keys: ann in mail (from {});", ids[2]);
    shell.run(resend, "").expect_exit(1, &error);
    assert_eq!(originals(), json!([ids[0], ids[1], ids[4]]));
    shell.ack_all("mail");
    shell.ok(resend);
    assert_eq!(originals(), json!([ids[2], ids[3]]));
}

#[test]
fn a_search_without_a_queue_pages_through_all_queues() {
    let shell = Shell::new();
    let mut sent = Vec::new();
    for queue in ["a", "a", "b"] {
        shell.ok(&format!("queues set {queue} --max-retries 1"));
        sent.push(shell.send(&format!(r#"{queue} '"M\u00fcller"'"#)));
    }
    let (mut found, mut cursor) = (Vec::new(), Some(":".to_owned()));
    while let Some(position) = cursor {
        let line = format!("queues search --text Müller --limit 1 --cursor {position} --json");
        let page = shell.ok(&line).json();
        found.extend(
            page["messages"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|message| text(&message["id"])),
        );
        cursor = page["next"].as_str().map(str::to_owned);
    }
    assert_eq!(found, sent);
    shell
        .ok("queues search 'b*'")
        .expect_exit(0, "not kept in b");
    shell
        .run("queues workers nosuch", "")
        .expect_exit(1, "does not exist");
}

#[test]
fn pending_retries_run_now_and_scheduled_messages_wait() {
    let shell = Shell::new();
    shell.ok("queues create mail --retry-delay 10m");
    let scheduled = shell.send("mail 1 --delay 1h");
    let failed = shell.send("mail 2");
    shell.ok(&format!("queues fail mail {}", shell.lease("mail")));
    shell.ok("queues retry mail --state delayed --yes");
    assert_eq!(shell.search_ids("mail --state ready"), json!([failed]));
    assert_eq!(shell.search_ids("mail --state delayed"), json!([scheduled]));
    shell.ok("queues retry mail --state delayed --include-scheduled --yes");
    assert_eq!(shell.search_ids("mail --state delayed"), json!([]));
}
