//! Requests as untyped JSON, such as those of generated clients.

use serde_json::{Value, json};
use trellis_api::RawRequest;
use trellis_service::Caller;

use crate::fixture::Group;

pub(crate) fn call_as(group: &Group, caller: &Caller, line: &str, body: &Value) -> Value {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let raw = RawRequest {
        method: method.parse().expect("a method"),
        body: if body.is_null() {
            String::new()
        } else {
            body.to_string()
        }
        .into(),
        ..RawRequest::get(format!("/v1/{path}"))
    };
    serde_json::from_slice(group.call_raw(caller, &raw).body()).unwrap_or_default()
}

pub(crate) fn call(group: &Group, line: &str, body: &Value) -> Value {
    call_as(group, &Caller::node(), line, body)
}

#[test]
fn an_empty_list_or_map_contradicts_no_other_field() {
    let group = Group::start();
    group.create_queue("q");
    for body in [
        json!({"body": 1, "labels": {}, "messages": []}),
        json!({"labels": {}, "messages": [{"body": 1, "labels": {}}]}),
    ] {
        let sent = call(&group, "POST queues/q/messages", &body);
        assert_eq!(sent["messages"][0]["status"], "new", "{sent}");
    }
    let mut action = json!({"action": "delete", "ids": []});
    call(&group, "POST queues/q/actions", &action);
    let selected = call(&group, "POST queues/q/selections", &json!({"all": true}));
    action["selection"] = selected["selection"].clone();
    assert_eq!(call(&group, "POST queues/q/actions", &action)["done"], 2);
}
