//! Queues that are declared for SQS clients, and the preview of settings that discard data.

use serde_json::{Value, json};
use trellis_api::{
    Code, Operation,
    routes::{PatchQueue, PreviewQueue, PullMessages, PutQueue, SendMessages, SettleMessages},
};

use crate::fixture::{Group, body, name};

#[test]
fn a_new_queue_gets_the_defaults_of_sqs_and_an_existing_one_only_its_retries_and_order() {
    let group = Group::start();
    let change = json!({"sqs": {"delay_s": 7}});
    let created = group.call(PutQueue::request(name("new.fifo"), body(change.clone())));
    let existing = group.create_queue("old.fifo");
    let converted = group.call(PatchQueue::request(existing, body(change)));
    for (queue, retention) in [(created, json!(345_600)), (converted, Value::Null)] {
        let queue = json!(queue.expect("a queue"));
        let settings = &queue["settings"];
        assert_eq!(queue["sqs"]["delay_s"], 7);
        assert_eq!(settings["retention_s"], retention);
        assert_eq!(settings["max_retries"], Value::Null);
        assert_eq!(settings["retry_delay_s"], 0);
        assert_eq!(settings["per_key"]["ordered"], true);
    }
}

#[test]
fn an_sqs_queue_cannot_be_declared_to_drop_or_reorder() {
    let group = Group::start();
    for (queue, settings) in [
        (
            "q",
            json!({"sqs": {}, "max_retries": 3, "exhausted": "drop"}),
        ),
        ("q.fifo", json!({"sqs": {}, "per_key": {"ordered": false}})),
        ("q", json!({"sqs": {"content_dedup": true}})),
    ] {
        let refused = group.call(PutQueue::request(name(queue), body(settings)));
        assert_eq!(refused.expect_err(queue).code(), Code::Contradiction);
    }
}

#[test]
fn a_preview_reports_every_kind_of_loss() {
    let (group, queue) = (Group::start(), name("q"));
    let settings = json!({"history_s": 86_400, "exhausted": "bury"});
    group
        .call(PutQueue::request(queue.clone(), body(settings)))
        .expect("a queue");
    let large = json!({"body": "x".repeat(70_000)});
    group
        .call(SendMessages::request(queue.clone(), body(large)))
        .expect("sent");
    let pulled = group.call(PullMessages::request(queue.clone(), body(json!({}))));
    let ack = json!({"ack": [pulled.expect("pulled").messages[0].lease_id]});
    group
        .call(SettleMessages::request(queue.clone(), body(ack)))
        .expect("settled");
    for (settings, expected) in [
        (json!({"history_s": 3_600, "max_retries": 1}), (0, false)),
        (json!({"history_s": 1}), (1, false)),
        (json!({"history_s": null}), (1, false)),
        (json!({"history_bytes": 65_536}), (1, false)),
        (json!({"exhausted": "drop"}), (0, true)),
    ] {
        let request = PreviewQueue::request(queue.clone(), body(json!({"settings": settings})));
        let preview = group.call(request).expect("a preview");
        assert_eq!(
            (preview.discards_history, preview.starts_dropping),
            expected,
            "{settings}"
        );
    }
}
