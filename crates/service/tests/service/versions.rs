//! Conditional changes of schedules and consumers.

use std::net::TcpListener;

use futures::future::join_all;
use http::header;
use serde_json::{Value, json};
use trellis_api::{IDEMPOTENCY_KEY, Operation as _, RawRequest, routes::PauseOutgoing};
use trellis_push::{Annotations, Schedule};
use trellis_queue::managed::DocumentKind;
use trellis_service::Caller;

use crate::{
    fixture::{Group, name},
    json::call,
};

const FUTURE: &str = "2999-01-01T00:00:00Z";

/// Builds a request that requires `version`, where null means that the resource must not exist.
fn request_if(version: &Value, key: &str, line: &str, body: &Value) -> RawRequest {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let mut raw = RawRequest {
        method: method.parse().expect("a method"),
        body: body.to_string().into(),
        ..RawRequest::get(format!("/v1/{path}"))
    };
    let (name, value) = match version {
        Value::Null => (header::IF_NONE_MATCH, "*".to_owned()),
        version => (header::IF_MATCH, format!("\"{version}\"")),
    };
    raw.headers.insert(name, value.parse().expect("a header"));
    raw.headers
        .insert(IDEMPOTENCY_KEY, key.parse().expect("a key"));
    raw
}

fn call_if(group: &Group, version: &Value, key: &str, line: &str, body: &Value) -> Value {
    let response = group.call_raw(&Caller::node(), &request_if(version, key, line, body));
    let result: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    if let Some(version) = result.get("version") {
        assert_eq!(response.headers()[header::ETAG], format!("\"{version}\""));
    }
    result
}

fn get(group: &Group, path: &str) -> Value {
    call(group, &format!("GET {path}"), &Value::Null)
}

/// Reserves a port and returns its URL. These tests deliver nothing to it.
fn receiver() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/in", listener.local_addr().expect("an address"));
    (listener, url)
}

#[test]
fn a_run_keeps_the_version_of_a_schedule() {
    let groups = Group::pair();
    let group = &groups[0];
    group.create_queue("far");
    let mut schedule = json!({"cron": "@yearly", "queue": "far"});
    let version = call(group, "PUT schedules/s", &schedule)["version"].clone();
    assert!(version.as_u64().is_some_and(|number| number < 1 << 53));
    let run = call_if(group, &version, "run", "POST schedules/s/run", &Value::Null);
    assert!(run["id"].is_string(), "{run}");
    assert_eq!(get(group, "schedules")["schedules"][0]["version"], version);

    schedule["body"] = "edited".into();
    let saved = call_if(group, &version, "edit", "PUT schedules/s", &schedule);
    assert_eq!(saved["body"], "edited", "{saved}");
    assert_ne!(saved["version"], version);
    assert_eq!(get(group, "schedules/s")["version"], saved["version"]);
    let repeated = call_if(group, &version, "edit", "PUT schedules/s", &schedule);
    assert_eq!(repeated["version"], saved["version"], "{repeated}");
}

#[test]
fn no_request_with_an_old_version_undoes_a_change_of_a_schedule() {
    let group = Group::start();
    let (_listener, url) = receiver();
    let other_url = format!("{url}/other");
    let original = json!({"at": FUTURE, "url": url, "paused": false});
    for (line, change) in [
        ("POST schedules/s/pause", Value::Null),
        ("PUT schedules/s", json!({"at": FUTURE, "url": other_url})),
        (
            "PUT schedules/s",
            json!({"at": FUTURE, "url": url, "priority": 1}),
        ),
        ("PUT schedules/s", json!({"cron": "@yearly", "url": url})),
        (
            "PUT queues/schedule%2Fs/consumer",
            json!({"kind": "url", "url": other_url}),
        ),
    ] {
        let old = call(&group, "PUT schedules/s", &original)["version"].clone();
        assert_eq!(get(&group, "schedules/s")["version"], old);
        call(&group, line, &change);
        let changed = get(&group, "schedules/s");
        for request in [
            "PUT schedules/s",
            "DELETE schedules/s",
            "POST schedules/s/pause",
            "POST schedules/s/resume",
            "POST schedules/s/run",
        ] {
            let refusal = call_if(&group, &old, "k", request, &original);
            assert_eq!(refusal["code"], "conflict", "{request} after {change}");
        }
        assert_eq!(get(&group, "schedules/s"), changed);
    }
    let last = get(&group, "schedules/s")["version"].clone();
    call_if(&group, &last, "k", "DELETE schedules/s", &Value::Null);
    let refusal = call_if(&group, &last, "k", "PUT schedules/s", &original);
    assert_eq!(refusal["code"], "conflict");
    assert_eq!(get(&group, "schedules/s")["code"], "schedule_not_found");
}

#[test]
fn no_request_with_an_old_version_undoes_a_change_of_a_consumer() {
    let group = Group::start();
    group.create_queue("q");
    let (_listener, url) = receiver();
    let first = json!({"kind": "url", "url": url});
    let second = json!({"kind": "url", "url": format!("{url}/other")});
    let put = "PUT queues/q/consumer";
    let old = call_if(&group, &Value::Null, "first", put, &first)["version"].clone();
    assert_eq!(get(&group, "queues/q")["consumer"]["version"], old);
    let new = call_if(&group, &old, "second", put, &second)["version"].clone();
    assert!(new.is_u64() && new != old, "{new}");
    for (version, line, body) in [
        (&Value::Null, put, &first),
        (&old, put, &first),
        (&old, "DELETE queues/q/consumer", &Value::Null),
        (&old, "POST queues/q/consumer/rotate-secret", &Value::Null),
    ] {
        let refusal = call_if(&group, version, "late", line, body);
        assert_eq!(refusal["code"], "conflict", "{line}");
    }
    assert_eq!(get(&group, "queues/q")["consumer"]["version"], new);
    call_if(&group, &new, "k", "DELETE queues/q/consumer", &Value::Null);
    assert_eq!(
        call_if(&group, &new, "late", put, &second)["code"],
        "conflict"
    );
    assert!(get(&group, "queues/q")["consumer"].is_null());
}

#[test]
fn a_conditional_retry_returns_the_secret_of_its_first_attempt() {
    let group = Group::start();
    group.create_queue("q");
    let (_listener, url) = receiver();
    let send_twice = |version: &Value, line: &str, body: Value| {
        let first = call_if(&group, version, "k", line, &body);
        assert!(first["secret"].is_string(), "{first}");
        let retry = call_if(&group, version, "k", line, &body);
        assert_eq!(retry["secret"], first["secret"], "{retry}");
        assert_eq!(retry["version"], first["version"]);
        assert_eq!(
            call_if(&group, version, "other", line, &body)["code"],
            "conflict"
        );
        first["version"].clone()
    };
    let webhook = json!({"kind": "url", "url": url});
    let version = send_twice(&Value::Null, "PUT queues/q/consumer", webhook);
    send_twice(&version, "POST queues/q/consumer/rotate-secret", json!({}));
    send_twice(
        &Value::Null,
        "PUT schedules/s",
        json!({"at": FUTURE, "url": url}),
    );
}

/// Sends the requests at the same time, and returns the bodies of their responses.
fn call_together(group: &Group, requests: &[RawRequest]) -> Vec<Value> {
    let caller = Caller::node();
    let calls = requests
        .iter()
        .map(|raw| group.service.call_raw(&caller, raw));
    let responses = group.run(join_all(calls));
    let bodies = responses
        .iter()
        .map(|response| serde_json::from_slice(response.body()));
    bodies.collect::<Result<_, _>>().expect("JSON")
}

#[test]
fn of_concurrent_changes_to_a_schedule_only_the_accepted_one_sets_its_url() {
    let group = Group::start();
    group.create_queue("q");
    let (_listener, url) = receiver();
    let urls = [1, 2, 3].map(|number| format!("{url}/{number}"));
    for (schedule, earlier) in [
        ("queue", Some(json!({"at": FUTURE, "queue": "q"}))),
        ("url", Some(json!({"at": FUTURE, "url": url}))),
        ("new", None),
    ] {
        let line = format!("PUT schedules/{schedule}");
        let version = earlier.map_or(Value::Null, |body| {
            call(&group, &line, &body)["version"].clone()
        });
        let requests = urls
            .each_ref()
            .map(|url| request_if(&version, url, &line, &json!({"at": FUTURE, "url": url})));
        let results = call_together(&group, &requests);
        let refused = results.iter().filter(|result| result["code"] == "conflict");
        assert_eq!(refused.count(), 2, "{results:?}");
        let accepted = results.iter().position(|result| result["name"] == schedule);
        let accepted = accepted.expect("a success");

        let queue = name(&format!("schedule/{schedule}"));
        let local = group.service.local();
        let stored = local.read_local(|replica| replica.machine.annotations(&queue).cloned());
        let annotations = Annotations::read(&stored.expect("a node").expect("the queue"));
        let consumer = annotations.consumer.expect("a webhook");
        assert_eq!(consumer.url, urls[accepted], "{schedule}");
        if version.is_null() {
            assert_eq!(results[accepted]["secret"], consumer.secrets[0].text());
        }
    }
}

#[test]
fn a_retry_succeeds_only_if_the_schedule_is_as_requested() {
    let group = Group::start();
    let (_listener, url) = receiver();
    // The first schedule of a cluster also stores whether webhooks are paused.
    call(
        &group,
        "PUT schedules/first",
        &json!({"at": FUTURE, "url": url}),
    );
    let schedule = json!({"at": FUTURE, "url": url});
    let request = request_if(&Value::Null, "k", "PUT schedules/s", &schedule);
    let results = call_together(&group, &[request.clone(), request]);
    assert!(results[0]["secret"].is_string(), "{results:?}");
    assert_eq!(results[0]["secret"], results[1]["secret"], "{results:?}");

    let other = json!({"at": FUTURE, "url": format!("{url}/other")});
    call(&group, "PUT schedules/s", &other);
    let retry = call_if(&group, &Value::Null, "k", "PUT schedules/s", &schedule);
    assert_eq!(retry["code"], "conflict", "{retry}");
}

#[test]
fn a_form_that_was_opened_during_a_change_of_the_url_does_not_undo_it() {
    let group = Group::start();
    let (_listener, url) = receiver();
    let new_url = format!("{url}/new");
    call(
        &group,
        "PUT schedules/s",
        &json!({"at": FUTURE, "url": url}),
    );
    group.call(PauseOutgoing::request((), ())).expect("a pause");
    // A request has saved the new URL with the schedule, and its node has crashed.
    let local = group.service.local();
    let document = local.read_local(|replica| {
        let document = replica.machine.document(DocumentKind::Schedule, "s");
        document.cloned()
    });
    let document = document.expect("a node").expect("the schedule");
    let mut stored = Schedule::read(&document.value).expect("a schedule");
    stored.pending_url = Some(new_url.clone());
    let value = Some(stored.to_bytes());
    let saved = local.replace_document(DocumentKind::Schedule, "s", document.version, value);
    group.run(saved).expect("a new version");

    let shown_url = || get(&group, "queues/schedule%2Fs")["consumer"]["url"].clone();
    let version = get(&group, "schedules/s")["version"].clone();
    let form = json!({"at": FUTURE, "url": shown_url(), "priority": 1});
    // A run completes the change.
    call(&group, "POST schedules/s/run", &Value::Null);
    call_if(&group, &version, "k", "PUT schedules/s", &form);
    assert_eq!(shown_url(), new_url);
}
