//! Tests that a response reveals nothing about queues that the caller cannot access, and that a
//! failure report cannot change such queues.

use serde_json::{Value, json};
use trellis_service::earliest_token_expiry;

use crate::{
    fixture::Group,
    json::{call, call_as},
};

/// Pulls one message, and returns its lease.
fn pull(group: &Group, queue: &str) -> Value {
    let pulled = call(
        group,
        &format!("POST queues/{queue}/pull"),
        &json!({"timeout_s": 3_600}),
    );
    pulled
        .pointer("/messages/0/lease_id")
        .expect("a lease")
        .clone()
}

#[test]
fn a_running_job_of_another_queue_changes_no_response() {
    let group = Group::start();
    group.create_queue("own");
    group.create_queue("other");
    call(&group, "POST queues/other/messages", &json!({"body": 1}));
    let (lease, team) = (pull(&group, "other"), group.caller(&["admin:own"]));
    let responses = || {
        [
            "GET queues/own/messages?state=in_flight",
            "POST queues/own/messages/msg_1/resend",
        ]
        .map(|line| call_as(&group, &team, line, &Value::Null))
    };
    let while_running = responses();
    assert_eq!(while_running[0]["examined"], 0);
    assert_eq!(while_running[1]["code"], "not_kept");
    call(&group, "POST queues/other/settle", &json!({"ack": [lease]}));
    assert_eq!(responses(), while_running);
}

#[test]
fn a_report_does_not_cover_an_attempt_in_the_dead_letter_queue() {
    let group = Group::start();
    call(&group, "PUT queues/dead", &json!({"retry_delay_s": 600}));
    call(
        &group,
        "PUT queues/own",
        &json!({"dead_letter_queue": "dead"}),
    );
    call(&group, "POST queues/own/messages", &json!({"body": 1}));
    for (queue, outcome, expected) in [("own", "dead", "reported"), ("dead", "fail", "settled")] {
        let settlement =
            json!({ outcome: [{"lease_id": pull(&group, queue), "error": "settled"}] });
        call(&group, &format!("POST queues/{queue}/settle"), &settlement);
        call(
            &group,
            "POST queues/own/messages/msg_1/report",
            &json!({"error": "reported"}),
        );
        let message = call(&group, "GET queues/dead/messages/msg_1", &Value::Null);
        assert_eq!(message["error"], expected, "{message}");
    }
}

#[test]
fn the_list_and_the_metric_have_the_expiry_of_tokens() {
    let group = Group::start();
    for days in [90, 2] {
        call(
            &group,
            "POST tokens",
            &json!({"name": "shop", "rights": ["read"], "days": days}),
        );
    }
    let list = call(&group, "GET tokens", &Value::Null);
    let tokens = list["tokens"].as_array().expect("tokens");
    let first = tokens
        .iter()
        .find(|token| token["days"] == 2)
        .expect("the token");
    let until: jiff::Timestamp = first["until"]
        .as_str()
        .expect("an expiry")
        .parse()
        .expect("a time");
    let data_plane = group.service.local().node().expect("a node").data_plane();
    assert_eq!(
        earliest_token_expiry(data_plane, None),
        Some(until.as_second())
    );
}

#[test]
fn no_response_describes_an_attempt_in_an_unreadable_dead_letter_queue() {
    let group = Group::start();
    call(
        &group,
        "PUT queues/dead",
        &json!({"retry_delay_s": 600, "max_retries": 77}),
    );
    call(
        &group,
        "PUT queues/own",
        &json!({"dead_letter_queue": "dead"}),
    );
    call(&group, "POST queues/own/messages", &json!({"body": 1}));
    let rejection = json!({"dead": [{"lease_id": pull(&group, "own"), "error": "first"}]});
    call(&group, "POST queues/own/settle", &rejection);
    let team = group.caller(&["admin:own"]);
    let get = |path: &str| call_as(&group, &team, &format!("GET {path}"), &Value::Null);
    assert_eq!(get("messages/msg_1")["message"]["error"], "first");

    let assert_hidden = || {
        for path in [
            "messages/msg_1",
            "queues/own/messages/msg_1",
            "queues/own/messages?state=dead",
            "queues/own/dead-letters",
            "queues/own/search",
            "queues/own/search?id=msg_1",
            "queues/own/causes",
        ] {
            let response = get(path).to_string();
            assert!(!response.contains(r#""code""#), "{path}: {response}");
            for hidden in [
                "secret",
                "worker",
                "held_",
                "_in_ms",
                "flight",
                "delayed",
                r#""attempt":2"#,
                r#""failures_left":7"#,
            ] {
                assert!(!response.contains(hidden), "{path}: {response}");
            }
        }
        assert_eq!(
            get("queues/own/dead-letters?error=secret")["messages"],
            json!([])
        );
    };
    let lease = pull(&group, "dead");
    assert_hidden();
    let failure = json!({"fail": [{"lease_id": lease, "error": "secret"}]});
    call(&group, "POST queues/dead/settle", &failure);
    assert_hidden();
    let unrestricted = call(&group, "GET queues/own/messages/msg_1", &Value::Null);
    assert_eq!(unrestricted["error"], "secret");
}
