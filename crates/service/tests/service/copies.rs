//! Edited copies of messages.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use trellis_api::{IDEMPOTENCY_KEY, RawRequest, fields::parse_id, parse_response};
use trellis_service::Caller;

use crate::{
    fixture::Group,
    json::{call, call_as},
};

fn copy(group: &Group, queue: &str, edit: &Value) -> Value {
    call(
        group,
        &format!("POST queues/{queue}/messages/msg_1/copy"),
        edit,
    )
}

fn show(group: &Group, id: &Value) -> Value {
    let line = format!(
        "GET messages/{}?encoding=base64",
        id.as_str().expect("an ID")
    );
    call(group, &line, &Value::Null)["message"].clone()
}

fn timeout_s(group: &Group, id: &Value) -> u32 {
    let job = parse_id("id", id.as_str().expect("an ID")).expect("an ID");
    let local = group.service.local();
    let found = group.run(local.read_linearizable(move |replica| replica.machine.message(job)));
    found.expect("a node").expect("the job").timeout.0
}

fn pull(group: &Group, queue: &str) -> Value {
    let pulled = call(
        group,
        &format!("POST queues/{queue}/pull"),
        &json!({"max": 1}),
    );
    pulled["messages"][0]["lease_id"].clone()
}

#[test]
fn a_copy_differs_only_by_the_edit() {
    let original = STANDARD.encode(b"{\"to\":\"ann\"}\r\n");
    let edited = STANDARD.encode(b"\xff\0");
    for is_managed in [false, true] {
        let group = Group::start();
        if is_managed {
            group.create_queue("q");
        }
        let job = json!({"body_base64": original, "ttr_s": 900, "priority": 7});
        call(&group, "POST queues/q/put", &job);
        let preview = copy(&group, "q", &json!({"dry_run": true}));
        assert_eq!(preview, json!({"queue": "q", "managed": is_managed}));
        for (edit, body) in [
            (json!({}), &original),
            (json!({"body_base64": edited}), &edited),
        ] {
            let id = copy(&group, "q", &edit)["id"].clone();
            let message = show(&group, &id);
            assert_eq!(message["body_base64"], *body);
            assert_eq!(message["priority"], 7);
            assert!(message["labels"].is_null(), "{message}");
            assert_eq!(timeout_s(&group, &id), 900);
        }
        let keyed = copy(&group, "q", &json!({"key": "k"}));
        assert_eq!(keyed["id"].is_string(), is_managed, "{keyed}");
        let ready = call(&group, "GET queues/q", &Value::Null)["ready"].clone();
        assert_eq!(ready, 3 + u64::from(is_managed));
    }
}

#[test]
fn a_copy_keeps_its_sqs_attributes_and_follows_the_timeout_of_its_queue() {
    let group = Group::start();
    group.create_queue("q");
    let attributes = json!({"lang": {"type": "String", "value": "de"}});
    let message = json!({"body_base64": "MQ==", "sqs": {"attributes": attributes}});
    call(
        &group,
        "POST queues/q/import",
        &json!({"messages": [message]}),
    );
    let id = copy(&group, "q", &json!({"body_base64": "MjIy"}))["id"].clone();
    let shown = show(&group, &id);
    assert_eq!(shown["body_base64"], "MjIy");
    assert_eq!(shown["attributes"], attributes);
    call(
        &group,
        "PATCH queues/q",
        &json!({"processing_timeout_s": 77}),
    );
    assert_eq!(timeout_s(&group, &id), 77);
}

#[test]
fn a_copy_is_not_deduplicated_and_takes_its_key_from_the_edited_body() {
    for mode in ["until_started", "latest"] {
        let group = Group::start();
        let rule = json!({"key": ["/to"], "dedup": {"id": ["/order"], "mode": mode}});
        call(&group, "PUT queues/q", &json!({"from_body": rule}));
        let message = json!({"body": {"order": 1, "to": "ann"}, "labels": {"kind": "mail"}});
        call(&group, "POST queues/q/messages", &message);
        let edit = json!({"body_base64": STANDARD.encode(r#"{"order":1,"to":"bob"}"#)});
        let shown = show(&group, &copy(&group, "q", &edit)["id"]);
        assert_eq!(shown["key"], "bob");
        assert_eq!(shown["labels"], json!({"kind": "mail"}));
        assert_eq!(show(&group, &json!("msg_1"))["state"], "ready", "{mode}");
    }
}

#[test]
fn the_copy_of_a_dead_letter_goes_to_its_source() {
    let group = Group::start();
    group.create_queue("dead");
    call(
        &group,
        "PUT queues/q",
        &json!({"dead_letter_queue": "dead"}),
    );
    call(&group, "POST queues/q/messages", &json!({"body": 1}));
    let rejection = json!({"dead": [{"lease_id": pull(&group, "q")}]});
    call(&group, "POST queues/q/settle", &rejection);
    for queue in ["q", "dead"] {
        let sent = copy(&group, queue, &json!({}));
        assert_eq!(sent["queue"], "q", "{sent}");
        assert_eq!(show(&group, &sent["id"])["queue"], "q");
    }
    let line = "POST queues/dead/messages/msg_1/copy";
    let refusal = call_as(&group, &group.caller(&["admin:dead"]), line, &Value::Null);
    assert_eq!(refusal["code"], "not_allowed");

    let preview = || copy(&group, "dead", &json!({"dry_run": true}))["code"].clone();
    call(&group, "PATCH queues/q", &json!({"closed": true}));
    assert_eq!(preview(), "queue_closed");
    call(
        &group,
        "POST queues/q/actions",
        &json!({"action": "delete", "ids": ["2", "3"]}),
    );
    call(&group, "DELETE queues/q", &Value::Null);
    assert_eq!(preview(), "queue_not_found");
}

#[test]
fn a_copy_of_a_failed_job_resolves_it() {
    let group = Group::start();
    call(&group, "PUT queues/q", &json!({"history_s": 3_600}));
    call(&group, "POST queues/q/messages", &json!({"body": 1}));
    let lease = pull(&group, "q");
    call(
        &group,
        "POST queues/q/messages/msg_1/report",
        &json!({"error": "no"}),
    );
    call(&group, "POST queues/q/settle", &json!({"ack": [lease]}));
    let failed_jobs = || call(&group, "GET queues/q", &Value::Null)["failed_jobs"].clone();
    assert_eq!(failed_jobs(), 1);
    let sent = copy(&group, "q", &json!({"labels": {"fix": "yes"}}));
    let labels = json!({"fix": "yes", "resent_from": "msg_1"});
    assert_eq!(show(&group, &sent["id"])["labels"], labels);
    assert_eq!(failed_jobs(), 0);
}

#[test]
fn a_retry_returns_its_copy_after_the_original_has_gone() {
    let group = Group::start();
    group.create_queue("q");
    call(&group, "POST queues/q/messages", &json!({"body": 1}));
    let mut request = RawRequest {
        method: http::Method::POST,
        ..RawRequest::get("/v1/queues/q/messages/msg_1/copy".to_owned())
    };
    request
        .headers
        .insert(IDEMPOTENCY_KEY, "k".parse().expect("a key"));
    let send =
        || -> Value { parse_response(&group.call_raw(&Caller::node(), &request)).expect("a copy") };
    let first = send();
    assert_eq!(send(), first);
    call(
        &group,
        "POST queues/q/actions",
        &json!({"action": "delete", "ids": ["1"]}),
    );
    assert_eq!(send(), first);
    assert_eq!(copy(&group, "q", &json!({}))["code"], "not_kept");
    assert_eq!(call(&group, "GET queues/q", &Value::Null)["ready"], 1);
}
