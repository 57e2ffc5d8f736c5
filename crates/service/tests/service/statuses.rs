//! Tests the statuses that depend on more than a queue's counters.

use serde_json::{Value, json};
use trellis_api::{
    Operation as _, RawRequest,
    fields::parse_json,
    routes::{PullMessages, ReportFailure, SendMessages},
};
use trellis_harness::client::{Client, POLL, Request, put};
use trellis_service::Caller;

use crate::fixture::{Group, body, name};

fn get(group: &Group, caller: &Caller, path: &str) -> Value {
    let response = group.call_raw(caller, &RawRequest::get(format!("/v1/queues{path}")));
    parse_json(response.body()).expect("JSON")
}

/// Opens a beanstalkd session, and executes `requests` on it.
fn connect(group: &Group, requests: Vec<Request>) -> Client {
    let node = group.service.local().node().expect("a node");
    let mut connected = None;
    group.run(async {
        let client = Client::connect(node.data_plane());
        for request in requests {
            client.call(request).await;
        }
        connected = Some(client);
    });
    connected.expect("a client")
}

#[test]
fn a_refused_report_outlasts_its_tube_until_that_is_converted() {
    let [near, far] = Group::pair();
    let admin = Caller::node();
    let report = |caller: &Caller, tube: &str| {
        let path = (name(tube), "1".to_owned());
        let request = ReportFailure::request(path, body(json!({"error": "declined"})));
        assert!(near.call_as(caller, request).is_err());
    };
    let troubled = |caller: &Caller| get(&near, caller, "?needs_attention=true")["queues"].take();
    let client = connect(&far, vec![Request::Use(name("far"))]);
    let stranger = near.caller(&["read:other"]);
    report(&stranger, "far");
    report(&admin, "far-unused");
    assert_eq!(troubled(&admin), json!([]));

    report(&admin, "far");
    drop(client);
    far.wait("the tube to disappear", || {
        let found = far.run(far.service.local().queue(&name("far")));
        found.expect("a read").0.is_none()
    });
    for queue in [
        troubled(&admin)[0].take(),
        get(&near, &admin, "/far"),
        get(&far, &admin, "/far/stats")["queue"].take(),
    ] {
        assert_eq!(queue["status"]["code"], "unrecorded_failures", "{queue}");
    }
    assert_eq!(troubled(&stranger), json!([]));
    near.create_queue("far");
    assert_eq!(troubled(&admin), json!([]));
}

#[test]
fn a_status_names_only_queues_that_the_caller_may_read() {
    let group = Group::start();
    let reader = group.caller(&["read:low"]);
    let _worker = connect(
        &group,
        vec![
            put("first"),
            Request::Watch(name("low")),
            POLL,
            Request::Use(name("low")),
            put("second"),
        ],
    );
    for (caller, is_named) in [(Caller::node(), true), (reader, false)] {
        let queue = get(&group, &caller, "/low");
        assert_eq!(queue["workers"], 1);
        assert_eq!(queue["status"]["code"], "workers_busy");
        assert_eq!(queue.to_string().contains("default"), is_named, "{queue}");
    }
}

#[test]
fn a_flood_is_named_and_workers_are_counted_through_another_shard() {
    let [near, far] = Group::pair();
    let queue = near.create_queue("far");
    for (key, count) in [("umbrella", 100), ("umbrella", 10), ("acme", 50)] {
        let messages = vec![json!({"body": 1, "key": key}); count];
        let request = SendMessages::request(queue.clone(), body(json!({"messages": messages})));
        near.call(request).expect("sent");
    }
    let _worker = connect(&near, vec![Request::Watch(queue.clone()), POLL]);
    near.call(PullMessages::request(
        queue,
        body(json!({"timeout_s": 3_600})),
    ))
    .expect("a message");
    for group in [&near, &far] {
        let queue = get(group, &Caller::node(), "?prefix=far")["queues"][0].take();
        assert_eq!(queue["status"]["flooding_key"], "umbrella", "{queue}");
        assert_eq!(queue["workers"], 2, "{queue}");
    }
}
