//! Sending several finished messages again in one request.

use serde_json::{Value, json};
use trellis_api::{IDEMPOTENCY_KEY, RawRequest};
use trellis_service::Caller;

use crate::{fixture::Group, json::call};

/// Sends and acknowledges one message for each key. Returns their IDs.
fn finish(group: &Group, queue: &str, keys: &[Option<&str>], body: &str) -> Vec<Value> {
    let path = format!("POST queues/{queue}");
    let finish_one = |key: &Option<&str>| {
        let mut message = json!({ "body": body });
        if let Some(key) = key {
            message["key"] = json!(key);
        }
        call(group, &format!("{path}/messages"), &message);
        let mut pulled = call(group, &format!("{path}/pull"), &json!({}))["messages"][0].take();
        let ack = json!({"ack": [pulled["lease_id"]]});
        call(group, &format!("{path}/settle"), &ack);
        pulled["id"].take()
    };
    keys.iter().map(finish_one).collect()
}

/// Returns the result of each message: the copy's ID, or the error's code.
fn resend(group: &Group, caller: &Caller, path: &str, key: &str, body: &Value) -> Vec<Value> {
    let mut raw = RawRequest {
        method: "POST".parse().expect("a method"),
        body: body.to_string().into(),
        ..RawRequest::get(format!("/v1/queues/{path}"))
    };
    raw.headers
        .insert(IDEMPOTENCY_KEY, key.parse().expect("a key"));
    let response: Value =
        serde_json::from_slice(group.call_raw(caller, &raw).body()).expect("JSON");
    let results = response["messages"].as_array();
    results
        .unwrap_or_else(|| panic!("{response}"))
        .iter()
        .map(|result| result.get("id").unwrap_or(&result["error"]["code"]).clone())
        .collect()
}

/// Returns the originals of the queue's ready messages.
fn copied(group: &Group, queue: &str) -> Vec<Value> {
    let ready = call(group, &format!("GET queues/{queue}/messages"), &Value::Null);
    let messages = ready["messages"].as_array().expect("messages").iter();
    messages
        .map(|message| message["labels"]["resent_from"].clone())
        .collect()
}

#[test]
fn batches_and_single_resends_send_one_copy_of_each_message() {
    let groups = Group::pair();
    let group = &groups[0];
    call(group, "PUT queues/far", &json!({"history_s": 3_600}));
    let ids = finish(group, "far", &[None; 30], "x");
    let caller = group.caller(&["admin:far"]);
    let id = ids[0].as_str().expect("an ID");
    let path = format!("far/messages/{id}/resend");
    let single = resend(group, &caller, &path, &format!("k-{id}"), &Value::Null);

    let batch = || resend(group, &caller, "far/resend", "k", &json!({ "ids": ids }));
    let copies = batch();
    assert_eq!(copies[0], single[0]);
    assert_eq!(batch(), copies);
    assert_eq!(copied(group, "far"), ids);
}

#[test]
fn a_batch_of_large_bodies_is_sent_completely() {
    let group = Group::start();
    call(&group, "PUT queues/q", &json!({"history_s": 3_600}));
    let ids = finish(&group, "q", &[None; 20], &"x".repeat(120_000));
    resend(
        &group,
        &Caller::node(),
        "q/resend",
        "k",
        &json!({ "ids": ids }),
    );
    assert_eq!(call(&group, "GET queues/q", &Value::Null)["ready"], 20);
}

#[test]
fn a_full_key_holds_up_only_its_own_messages() {
    let group = Group::start();
    let settings = json!({"history_s": 3_600, "per_key": {"max_messages": 1}});
    call(&group, "PUT queues/q", &settings);
    let mut ids = finish(&group, "q", &["ann", "ann", "ann", "bob"].map(Some), "x");
    ids.insert(0, json!("msg_999"));
    let results = resend(
        &group,
        &Caller::node(),
        "q/resend",
        "k",
        &json!({ "ids": ids }),
    );
    assert_eq!(
        results,
        [
            "message_not_found",
            "msg_5",
            "queue_full",
            "queue_full",
            "msg_6"
        ]
    );
    assert_eq!(copied(&group, "q"), ["msg_1", "msg_4"]);
}

#[test]
fn a_full_queue_ends_the_batch() {
    let group = Group::start();
    let settings = json!({"history_s": 3_600, "max_messages": 1});
    call(&group, "PUT queues/q", &settings);
    let body = json!({"ids": finish(&group, "q", &[Some("ann"); 3], "x")});
    let results = resend(&group, &Caller::node(), "q/resend", "k", &body);
    assert_eq!(results, ["msg_4", "queue_full", "queue_full"]);
    // Without any copy, the whole request fails.
    let refusal = call(&group, "POST queues/q/resend", &body);
    assert_eq!(refusal["code"], "queue_full");
    assert_eq!(copied(&group, "q"), ["msg_1"]);
}

#[test]
fn two_operators_who_resend_the_same_matches_send_one_copy_of_each() {
    let group = Group::start();
    call(&group, "PUT queues/q", &json!({"history_s": 3_600}));
    let ids = finish(&group, "q", &[Some("ann"), None, Some("ann")], "x");
    let raw = RawRequest {
        method: "POST".parse().expect("a method"),
        body: json!({"all": true}).to_string().into(),
        ..RawRequest::get("/v1/queues/q/finished/resend?state=done".to_owned())
    };
    let callers = [group.caller(&["admin:q"]), Caller::node()];
    let calls = callers
        .iter()
        .map(|caller| group.service.call_raw(caller, &raw));
    let responses = group.run(futures::future::join_all(calls));
    assert!(
        responses
            .iter()
            .all(|response| response.status().is_success())
    );
    assert_eq!(
        call(&group, "GET queues/q", &Value::Null)["ready"],
        ids.len()
    );

    // A deleted copy stands for its original, and can be sent again itself.
    let selected = call(&group, "POST queues/q/selections", &json!({"all": true}));
    let purge = json!({"action": "delete", "selection": selected["selection"]});
    assert_eq!(call(&group, "POST queues/q/actions", &purge)["done"], 3);
    let resend = |state: &str| {
        let line = format!("POST queues/q/finished/resend?state={state}");
        let progress = call(&group, &line, &json!({"all": true}));
        json!([
            progress["done"],
            progress["already_resent"],
            progress["code"]
        ])
    };
    assert_eq!(resend("done"), json!([0, 3, null]));
    assert_eq!(resend("deleted"), json!([3, 0, null]));
    assert_eq!(resend("deleted"), json!([0, 3, null]));
    assert_eq!(resend("moved"), json!([null, null, "malformed"]));
}

#[test]
fn a_route_that_cannot_honor_an_idempotency_key_refuses_it() {
    let group = Group::start();
    let job = json!({"body_base64": "eA=="});
    call(&group, "POST queues/plain/put", &job);
    for (path, body) in [("put", job), ("messages/1/copy", json!({}))] {
        let mut raw = RawRequest {
            method: "POST".parse().expect("a method"),
            body: body.to_string().into(),
            ..RawRequest::get(format!("/v1/queues/plain/{path}"))
        };
        raw.headers
            .insert(IDEMPOTENCY_KEY, "k".parse().expect("a key"));
        assert_eq!(
            group.call_raw(&Caller::node(), &raw).status(),
            400,
            "{path}"
        );
    }
    assert_eq!(call(&group, "GET queues/plain", &Value::Null)["ready"], 1);
}
