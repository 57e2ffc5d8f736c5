//! The questions of an on-call engineer: why a queue is not moving, what its dead letters have in
//! common, where a message came from, and who changed the queue.

use serde_json::{Value, json};
use trellis_testkit::{
    admin::get,
    receiver::{Reaction, Receiver},
    user::text,
    wait_until,
};

use super::{Shell, binary, numbers, proxy::drop_requests};

impl Shell {
    /// Waits until a queue has this status, and returns its explanation.
    #[track_caller]
    fn wait_for_status(&self, queue: &str, code: &str) -> String {
        wait_until(&format!("the status {code} of {queue}"), || {
            let status = self.get(queue)["status"].take();
            (status["code"] == code)
                .then(|| text(&status["detail"]))
                .ok_or(status)
        })
    }

    /// Pulls and fails all ready messages of a queue. `error` maps a message's body to its error
    /// text.
    fn fail_all(&self, queue: &str, error: impl Fn(u64) -> String) {
        loop {
            let pulled = self.api().expect_ok(
                "POST",
                &format!("/queues/{queue}/pull"),
                json!({"max": 100}),
            );
            let messages = pulled["messages"].as_array().expect("messages");
            if messages.is_empty() {
                return;
            }
            let fail = |message: &Value| json!({"lease_id": message["lease_id"], "error": error(message["body"].as_u64().expect("a number"))});
            let fail: Vec<_> = messages.iter().map(fail).collect();
            self.api().expect_ok(
                "POST",
                &format!("/queues/{queue}/settle"),
                json!({ "fail": fail }),
            );
        }
    }

    pub(super) fn wait_for_metrics(&self, expected: &[&str]) {
        wait_until(&format!("the metrics {expected:?}"), || {
            let metrics = get(self.cluster.admin_address(0), "/metrics")
                .map_err(|error| error.to_string())?;
            let is_shown = |line: &&str| {
                metrics
                    .lines()
                    .any(|metric| metric.strip_prefix("trellis_") == Some(line))
            };
            expected.iter().all(is_shown).then_some(()).ok_or(metrics)
        });
    }
}

#[test]
fn each_reason_for_a_stopped_queue_has_a_status() {
    let shell = Shell::new();
    for settings in [
        "empty",
        "unstaffed",
        "paused",
        "busy",
        "narrow --concurrency 1",
        "slow --rate 1/h",
        "fifo --per-key-ordered --retry-delay 1h --retry-delay-max 1h",
        "full --max-messages 2",
        "closed",
    ] {
        // With this timeout, the queues whose messages are held do not stall during the test.
        shell.ok(&format!("queues create {settings} --processing-timeout 1h"));
    }
    for queue in [
        "unstaffed",
        "paused",
        "busy",
        "narrow",
        "slow",
        "fifo",
        "full",
    ] {
        shell
            .run(
                &format!("queues send {queue} --lines --key ann"),
                numbers(2),
            )
            .expect_exit(0, "sent: 2");
    }
    shell.ok("queues pause paused");
    shell.ok("queues set closed --closed");
    for queue in ["busy", "narrow", "slow"] {
        shell.ok(&format!("queues pull {queue} --timeout 1h"));
    }
    let first = shell.ok("queues pull fifo --timeout 1h --json").json()["messages"][0].take();
    let id = text(&first["id"]);
    for (queue, code, detail) in [
        ("empty", "idle", "No job is ready"),
        ("unstaffed", "no_workers", "no worker"),
        ("paused", "paused", "until the queue is resumed"),
        ("busy", "active", "being delivered"),
        ("narrow", "concurrency_limited", "limit of 1."),
        ("slow", "rate_limited", "1 per 3600 s"),
        (
            "fifo",
            "blocked_by_key",
            &format!("\"ann\" is blocked behind {id}, which is in flight"),
        ),
        ("full", "no_workers", "max_messages"),
        ("closed", "closed", "closed to new jobs"),
    ] {
        let found = shell.wait_for_status(queue, code);
        assert!(found.contains(detail), "{queue}: {found}");
    }

    shell.ok("queues pull full --timeout 1h");
    shell.wait_for_status("full", "full");
    shell.ok(&format!(
        "queues fail fifo {} --error timeout",
        text(&first["lease_id"])
    ));
    shell.ok("queues stats fifo").expect_exit(
        0,
        &format!("behind {id}, which failed (timeout) and is retried in"),
    );
    let needing_attention = ["fifo", "full", "paused", "unstaffed"];
    wait_until("the queues that need attention", || {
        let page = shell
            .api()
            .expect_ok("GET", "/queues?needs_attention=true", Value::Null);
        let names = page["queues"]
            .as_array()
            .expect("queues")
            .iter()
            .map(|entry| &entry["name"]);
        names
            .eq(&needing_attention)
            .then_some(())
            .ok_or(page.clone())
    });
    let list = shell.ok("queues list").out;
    let names = list
        .lines()
        .skip(1)
        .filter_map(|line| line.split(' ').next());
    assert_eq!(
        names.take(4).collect::<Vec<_>>(),
        needing_attention,
        "{list}"
    );
    shell.wait_for_metrics(&[
        "queue_workers{queue=\"busy\"} 1",
        "queues{status=\"blocked_by_key\"} 1",
        "queues{status=\"receiver_failing\"} 0",
    ]);
}

#[test]
fn losses_failures_and_stuck_tubes_show_in_lists_and_metrics() {
    let shell = Shell::with_server(&binary(), 2);
    shell.ok("tubes place far --group 1");
    shell.ok("queues create near --max-retries 0 --exhausted drop");
    shell.ok("queues create far --retry-delay 1h --retry-delay-max 1h");
    for queue in ["near", "far"] {
        shell
            .run(&format!("queues send {queue} --lines"), numbers(3))
            .expect_exit(0, "sent: 3");
        shell.fail_all(queue, |_| format!("{queue} is down"));
    }
    assert!(
        shell
            .wait_for_status("near", "dropping")
            .contains("near is down")
    );
    assert!(
        shell
            .wait_for_status("far", "failing")
            .contains("far is down")
    );

    let list = shell
        .api()
        .expect_ok("GET", "/queues?sort=last_failure&range=1h", Value::Null);
    let steps = list["series"]["steps"].as_array().expect("steps");
    let sum = |event: &str| {
        steps
            .iter()
            .filter_map(|step| step[event].as_u64())
            .sum::<u64>()
    };
    assert_eq!((steps.len(), sum("failed"), sum("dropped")), (60, 6, 3));
    let mut errors = [0, 1].map(|index| text(&list["queues"][index]["last_failure"]["error"]));
    errors.sort();
    assert_eq!(errors, ["far is down", "near is down"]);

    // A paused tube with a ready job needs attention at once.
    shell.ok("queues create source");
    shell.ok("queues send source 1");
    shell.ok("queues move source --to default --state ready --yes");
    shell.ok("queues pause default");
    shell.ok("queues list").expect_exit(0, "default");
    let tubes = shell.ok(&format!(
        "tubes list --addr {}",
        shell.cluster.admin_address(0)
    ));
    tubes.expect_exit(0, "paused: needs attention");
    shell.wait_for_metrics(&[
        r#"queue_status{queue="near",status="dropping"} 1"#,
        r#"queue_status{queue="default",status="paused"} 1"#,
    ]);
}

#[test]
fn a_failing_stopped_or_paused_webhook_has_a_status() {
    let shell = Shell::new();
    for (queue, status) in [("down", 503), ("gone", 410)] {
        let receiver = Receiver::start(move |_| Reaction::Respond(status, ""));
        shell.ok(&format!("queues create {queue}"));
        shell.ok(&format!("webhooks set {queue} --url {}", receiver.url()));
        shell.ok(&format!("queues send {queue} 1"));
    }
    assert!(
        shell
            .wait_for_status("down", "receiver_failing")
            .contains("HTTP 503")
    );
    assert!(
        shell
            .wait_for_status("gone", "receiver_stopped")
            .contains("410")
    );
    shell.wait_for_metrics(&[
        "queues{status=\"receiver_failing\"} 1",
        "queues{status=\"receiver_stopped\"} 1",
        "outgoing_paused 0",
    ]);
    shell.ok("outgoing pause");
    assert!(
        shell
            .wait_for_status("down", "outgoing_paused")
            .contains("outgoing resume")
    );
    shell.wait_for_metrics(&["outgoing_paused 1"]);
    shell.ok("outgoing resume");

    let receiver = Receiver::start(|_| Reaction::Respond(500, ""));
    shell.ok("queues create lossy --max-retries 0 --exhausted drop");
    shell.ok(&format!("webhooks set lossy --url {}", receiver.url()));
    shell.ok("queues send lossy 1");
    wait_until("the message to be dropped", || {
        let stats = shell.ok("queues stats lossy").out;
        stats.contains("dropped 1").then_some(()).ok_or(stats)
    });
    shell.wait_for_status("lossy", "receiver_failing");
}

#[test]
fn dead_letters_are_counted_and_handled_by_source_and_cause() {
    // Place all queues in group 1, so that node 0 has to forward the requests.
    let shell = Shell::with_server(&binary(), 2);
    shell.ok("tubes place * --group 1");
    shell.ok("queues create orders --max-retries 0 --dead-letter-queue failed --create-dead-letter-queue");
    shell.ok("queues create held");
    shell
        .run("queues send orders --lines", numbers(1_500))
        .expect_exit(0, "sent: 1500");
    shell.fail_all("orders", |number| match number % 5 {
        0 | 1 => format!("order {number} not found"),
        2 => format!("HTTP 503: request req_{number}"),
        3 => format!("HTTP 404: request req_{number}"),
        _ => String::new(),
    });
    let causes = |line: &str| -> Value {
        let found = shell.ok(line).json();
        let causes = found["causes"].as_array().expect("causes").iter();
        causes
            .map(|cause| json!([cause["cause"], cause["count"]]))
            .collect()
    };
    let all = json!([
        ["order # not found", 600],
        ["(no error)", 300],
        ["HTTP 404: request #", 300],
        ["HTTP 503: request #", 300]
    ]);
    assert_eq!(causes("queues causes orders --json"), all);
    assert_eq!(causes("queues causes failed --state ready --json"), all);
    assert_eq!(causes("queues causes failed --json"), all);
    assert_eq!(shell.get("orders")["dead"], 1_500);
    assert_eq!(shell.get("failed")["ready_dead_letters"], 1_500);
    shell.wait_for_status("failed", "holds_dead_letters");
    let list = shell.api().expect_ok("GET", "/queues", Value::Null);
    let admin_list = get(shell.cluster.admin_address(0), "/v1/queues").expect("a list");
    assert!(
        admin_list.contains("orders")
            && !admin_list.contains("HTTP 404")
            && !admin_list.contains("last_failure"),
        "{admin_list}"
    );
    assert_eq!(list["totals"]["ready_dead_letters"], 1_500);
    for queue in ["orders", "failed"] {
        let page = shell
            .ok(&format!("queues dead-letters {queue} --error 404 --json"))
            .json();
        assert_eq!(page["messages"][0]["body"], 3, "{queue}");
        let next = format!(
            "queues dead-letters {queue} --limit 1 --cursor {}",
            text(&page["next"])
        );
        shell.ok(&next).expect_exit(0, "msg_");
        shell
            .ok(&format!("queues list --prefix {queue}"))
            .expect_exit(0, " 1500 ");
        shell
            .ok(&format!("queues stats {queue}"))
            .expect_exit(0, "dead letters: 1500");
    }

    shell
        .run("queues purge orders --error '' --yes", "")
        .expect_exit(1, "error");
    shell
        .run("queues purge orders --cause 'order 1 not found' --yes", "")
        .expect_exit(64, "order # not found");
    shell
        .ok("queues dead-letters orders --error 404")
        .expect_exit(0, "HTTP 404: request req_3 ");
    shell
        .ok("queues retry orders --cause 'order # not found' --limit 50")
        .expect_exit(0, "retried: 50 ");
    shell
        .ok("queues retry orders --cause 'order # not found' --yes")
        .expect_exit(0, "retried: 550 ");
    shell
        .ok("queues move orders --to held --error 'HTTP 503' --yes")
        .expect_exit(0, "moved: 300 ");
    shell
        .ok("queues purge orders --cause '(no error)' --yes")
        .expect_exit(0, "deleted: 300 ");
    assert_eq!(
        causes("queues causes orders --json"),
        json!([["HTTP 404: request #", 300]])
    );
    assert_eq!(shell.get("orders")["ready"], 600);
    shell
        .ok("queues redrive failed --error nothing --yes")
        .expect_exit(0, "returned: 0 ");
    shell
        .ok("queues redrive failed --error 404 --yes")
        .expect_exit(0, "returned: 300 ");
    assert_eq!(shell.get("orders")["dead"], 0);
    assert_eq!(shell.get("failed")["ready_dead_letters"], 0);
}

#[test]
fn a_selection_by_error_does_not_grow_when_more_messages_fail() {
    let shell = Shell::new();
    shell.ok("queues create q --retry-delay 1h --retry-delay-max 1h");
    shell
        .run("queues send q --lines", numbers(10))
        .expect_exit(0, "sent: 10");
    let pulled = shell.ok("queues pull q --max 2 --json").json();
    let leases = [0, 1].map(|index| text(&pulled["messages"][index]["lease_id"]));
    shell.ok(&format!(
        "queues fail q {} --error timeout",
        leases.join(" ")
    ));
    let selected = shell.api().expect_ok(
        "POST",
        "/queues/q/selections",
        json!({"filter": {"error": "timeout"}}),
    );
    assert_eq!(selected["count"], 2);
    shell.fail_all("q", |_| "timeout".to_owned());
    let action = json!({"action": "delete", "selection": selected["selection"]});
    let progress = shell.api().expect_ok("POST", "/queues/q/actions", action);
    assert_eq!(
        (&progress["done"], &progress["left"]),
        (&json!(2), &json!(0))
    );
    assert_eq!(shell.get("q")["delayed"], 8);
}

#[test]
fn alert_metrics_cover_all_queues_and_the_backup_time_survives_a_restart() {
    let mut shell = Shell::new();
    for (queue, exhausted) in [("dropping", "drop"), ("burying", "bury")] {
        shell.ok(&format!(
            "queues create {queue} --max-retries 0 --exhausted {exhausted}"
        ));
        shell
            .run(&format!("queues send {queue} --lines"), numbers(3))
            .expect_exit(0, "sent: 3");
        shell.fail_all(queue, |_| String::new());
    }
    shell.ok("queues create expiring --retention 1s");
    shell.ok("queues send expiring 1");
    shell.wait_for_metrics(&[
        r#"messages_total{event="dropped"} 3"#,
        r#"messages_total{event="expired"} 1"#,
        "dead_letters 3",
        "backlog_age_seconds 0",
        "schedules_missed 0",
        "backup_timestamp_seconds 0",
    ]);

    shell.ok("backup save jobs.trellis");
    let file = shell.cluster.data_dir().join("node-0/.last-backup");
    let time = wait_until("the time of the backup", || std::fs::read_to_string(&file));
    shell.cluster.kill_all_and_restart().expect("a restart");
    shell.wait_for_metrics(&[
        &format!("backup_timestamp_seconds {}", time.trim()),
        "dead_letters 3",
    ]);
}

#[test]
fn a_traceparent_reaches_every_kind_of_consumer() {
    const TRACE: &str = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
    let shell = Shell::with_server(&binary(), 2);
    shell.ok("tubes place * --group 1");
    let receiver = Receiver::start(|_| Reaction::Respond(200, ""));
    let send = |queue: &str, trace: &str, body: Value| {
        let path = format!("/queues/{queue}/messages");
        let (status, sent) =
            shell
                .api()
                .request_with_headers("POST", &path, &[("traceparent", trace)], &body);
        assert_eq!((status, &sent["refused"]), (200, &json!(0)), "{sent}");
    };
    for queue in ["pulled", "hook", "script"] {
        shell.ok(&format!("queues create {queue}"));
        send(
            queue,
            TRACE,
            json!({"body": 1, "labels": {"a": "1", "z": "2"}}),
        );
    }

    let own_trace = json!({"traceparent": "not\r\nvalid"});
    let full_labels: Value = (0..8).map(|number| (number.to_string(), "x")).collect();
    send(
        "pulled",
        TRACE,
        json!({"messages": [{"body": 2, "labels": own_trace}, {"body": 3, "labels": full_labels}]}),
    );
    send(
        "pulled",
        "invalid",
        json!({"body": 4, "labels": {"a": "1"}}),
    );
    let pulled = shell.ok("queues pull pulled --max 4 --json").json();
    let labels = pulled["messages"]
        .as_array()
        .expect("messages")
        .iter()
        .map(|message| message["labels"].clone());
    assert_eq!(
        labels.collect::<Value>(),
        json!([{"a": "1", "traceparent": TRACE, "z": "2"}, own_trace, full_labels, {"a": "1"}])
    );

    send("hook", TRACE, json!({"body": 2, "labels": own_trace}));
    shell.ok(&format!(
        "webhooks set hook --url {} --concurrency 1",
        receiver.url()
    ));
    let deliveries = wait_until("two webhooks", || {
        Some(receiver.deliveries())
            .filter(|deliveries| deliveries.len() == 2)
            .ok_or("fewer than two")
    });
    assert_eq!(
        [
            deliveries[0].header("traceparent"),
            deliveries[1].header("traceparent")
        ],
        [TRACE, ""]
    );

    let _worker =
        shell.spawn("worker --queue script --exec 'echo $TRACEPARENT > new && mv new trace'");
    let found = wait_until("the command's output file", || {
        std::fs::read_to_string(shell.path("trace"))
    });
    assert_eq!(found.trim(), TRACE);
}

#[test]
fn administrative_changes_are_logged_once_without_secrets() {
    let shell = Shell::with_server(&binary(), 2);
    shell.ok("tubes place * --group 1");
    let token = shell.api().expect_ok(
        "POST",
        "/tokens",
        json!({"name": "ops", "rights": ["admin:*"]}),
    );
    let receiver = Receiver::start(|_| Reaction::Respond(200, ""));
    let webhook = format!(
        "webhooks set q --url {}?key=private --header 'x-key: private'",
        receiver.url()
    );
    for line in [
        "queues create q --max-retries 7",
        "queues send q 1",
        "queues send q 2",
        "queues send q 3",
        "queues send q 0 --key ann",
        "queues purge q --dry-run",
        "queues set q --retention 1d --dry-run",
        "queues pause q --for 1h",
        &webhook,
        "schedules create s --cron @yearly --queue q --body '\"private\"' --dry-run",
        "schedules create s --cron @yearly --queue q --body '\"private\"'",
        "schedules remove s",
        "queues purge q --key ann --yes",
        "queues purge q --yes",
        "queues send q 4",
        "queues delete q --yes",
    ] {
        shell.ok(line);
    }
    shell
        .run("member remove nosuch", "")
        .expect_exit(1, "nosuch");
    let reader = json!({"name": "reader", "rights": ["read:*"]});
    let reader = shell.api().expect_ok("POST", "/tokens", reader);
    let reader = format!("Bearer {}", text(&reader["token"]));
    let headers = [("authorization", reader.as_str()), ("via", "proxy")];
    let refused = shell
        .api()
        .request_with_headers("DELETE", "/queues/q", &headers, &Value::Null);
    assert_eq!(refused.0, 403);
    let misplaced = format!("/tokens/{}", text(&token["token"]));
    assert_eq!(
        shell.api().request("DELETE", &misplaced, &Value::Null).0,
        404
    );
    // A proxy header makes the token necessary.
    let bearer = format!("Bearer {}", text(&token["token"]));
    let remote = [("authorization", bearer.as_str()), ("via", "proxy")];
    assert_eq!(
        shell
            .api()
            .request_with_headers("POST", "/queues/q/resume", &remote, &Value::Null)
            .0,
        404
    );

    let expected: [&[&str]; 15] = [
        &["POST /v1/routing ", "result=ok", r#""pattern":"*""#],
        &[
            "POST /v1/tokens ",
            r#"change={"name":"ops","rights":["admin:*"]}"#,
        ],
        &["PUT /v1/queues/q ", "result=ok", "\"max_retries\":7"],
        &["POST /v1/queues/q/pause ", "\"for_s\":3600"],
        &["PUT /v1/queues/q/consumer ", "\"kind\":\"url\""],
        &["PUT /v1/schedules/s ", "@yearly"],
        &["DELETE /v1/schedules/s "],
        &[
            "POST /v1/queues/q/actions ",
            r#""filter":{"key":"ann"}"#,
            "messages=1",
        ],
        &[
            "POST /v1/queues/q/actions ",
            "\"action\":\"delete\"",
            "messages=3",
        ],
        &["DELETE /v1/queues/q ", "messages=1"],
        &["DELETE /v1/members/nosuch ", "result=refused"],
        &["POST /v1/tokens ", "reader"],
        &[
            "DELETE /v1/queues/q ",
            "by=\"reader\"",
            "result=not_allowed",
        ],
        &["DELETE /v1/tokens/trl_", "result=token_not_found"],
        &[
            "POST /v1/queues/q/resume ",
            "by=\"ops\" from=127.0.0.1 result=queue_not_found",
        ],
    ];
    let log = wait_until("the last log line", || {
        let log = shell.cluster.log();
        log.contains("/resume").then_some(log).ok_or("not yet")
    });
    let lines: Vec<_> = log
        .lines()
        .filter(|line| line.contains("audit=true"))
        // Starting the cluster adds the second group.
        .skip_while(|line| !line.contains("/v1/routing"))
        .collect();
    assert_eq!(lines.len(), expected.len(), "{lines:#?}");
    for (line, parts) in lines.iter().zip(expected) {
        assert!(
            parts.iter().all(|part| line.contains(part)),
            "{line} lacks {parts:?}"
        );
    }
    assert!(
        !log.contains("private") && !log.contains(&text(&token["token"])),
        "{log}"
    );
}

#[test]
fn every_queue_with_work_has_the_scaling_metric() {
    let shell = Shell::with_server(&binary(), 1);
    for number in 0..=100 {
        let (api, path) = (shell.api(), format!("/queues/q{number}"));
        api.expect_ok("PUT", &path, json!({}));
        api.expect_ok("POST", &format!("{path}/messages"), json!({"body": 1}));
    }
    shell.wait_for_metrics(&[
        "queue_workers_wanted{queue=\"q0\"} 1",
        "queue_workers_wanted{queue=\"q100\"} 1",
    ]);
}

#[test]
fn tubes_list_warns_if_its_node_is_not_ready() {
    let shell = Shell::new();
    let list = format!("tubes list --addr {}", shell.cluster.admin_address(0));
    assert_eq!(shell.ok(&list).err, "");
    shell.ok("drain --wait");
    shell.ok(&list).expect_exit(0, "counts may be outdated");
}

#[test]
fn tubes_list_warns_if_the_status_of_its_node_is_unknown() {
    let shell = Shell::new();
    let admin = drop_requests(shell.cluster.admin_address(0), "GET /v1/status");
    shell
        .ok(&format!("tubes list --addr {admin}"))
        .expect_exit(0, "the node's status is unknown");
}
