//! Retries with an idempotency key.

use serde_json::Value;
use trellis_api::{
    IDEMPOTENCY_KEY, Operation, Route, parse_response,
    routes::{PullMessages, PutConsumer, PutSchedule, RotateSecret, RunSchedule, SendMessages},
};
use trellis_service::Caller;

use crate::fixture::{Group, raw};

#[test]
fn a_retry_in_another_group_returns_the_first_result() {
    let groups = Group::pair();
    groups[0].create_queue("far");
    let check = |route: Route, body: &str, pointer: &str| {
        let result = |group: usize, key: &str| {
            let mut request = raw(&route, "far", body);
            request
                .headers
                .insert(IDEMPOTENCY_KEY, key.parse().expect("a key"));
            let response: Value =
                parse_response(&groups[group].call_raw(&Caller::node(), &request))
                    .expect(route.path);
            response.pointer(pointer).cloned()
        };
        let first = result(0, "first");
        assert!(first.is_some(), "{}", route.path);
        assert_eq!(result(1, "first"), first, "{}", route.path);
        assert_ne!(result(1, "second"), first, "{}", route.path);
        assert_eq!(result(0, "first"), first, "{}", route.path);
    };
    check(SendMessages::ROUTE, r#"{ "body" : 1 }"#, "/messages/0/id");
    check(
        PullMessages::ROUTE,
        r#"{"timeout_s": 600}"#,
        "/messages/0/lease_id",
    );

    let receiver = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/", receiver.local_addr().expect("an address"));
    check(
        PutConsumer::ROUTE,
        &format!(r#"{{"kind": "url", "url": "{url}"}}"#),
        "/secret",
    );
    check(RotateSecret::ROUTE, "", "/secret");
    check(
        PutSchedule::ROUTE,
        &format!(r#"{{"cron": "@yearly", "url": "{url}"}}"#),
        "/secret",
    );
    check(RunSchedule::ROUTE, "", "/id");
}

#[test]
fn a_key_is_scoped_to_its_token() {
    let group = Group::start();
    group.create_queue("q");
    let schedule = r#"{"at": "2999-01-01T00:00:00Z", "queue": "q"}"#;
    let saved = group.call_raw(&Caller::node(), &raw(&PutSchedule::ROUTE, "q", schedule));
    assert!(saved.status().is_success(), "{saved:?}");
    let callers = [(); 2].map(|()| group.caller(&["admin:*"]));
    for (route, body) in [
        (SendMessages::ROUTE, r#"{"body": 1}"#),
        (RunSchedule::ROUTE, ""),
    ] {
        let mut request = raw(&route, "q", body);
        request
            .headers
            .insert(IDEMPOTENCY_KEY, "k".parse().expect("a key"));
        let [first, other, retry] = [0, 1, 0].map(|caller| {
            let response: Value =
                parse_response(&group.call_raw(&callers[caller], &request)).expect(route.path);
            response.pointer("/messages/0").unwrap_or(&response)["id"].clone()
        });
        assert_ne!(first, other, "{}", route.path);
        assert_eq!(first, retry, "{}", route.path);
    }
}

/// The new node's empty state has the lowest feature level, at which keys are stored differently.
#[test]
fn a_node_that_is_joining_recognizes_a_retry() {
    let mut group = Group::start();
    group.create_queue("q");
    let schedule = r#"{"at": "2999-01-01T00:00:00Z", "queue": "q"}"#;
    let saved = group.call_raw(&Caller::node(), &raw(&PutSchedule::ROUTE, "q", schedule));
    assert!(saved.status().is_success(), "{saved:?}");
    let caller = group.caller(&["admin:*"]);
    let mut request = raw(&RunSchedule::ROUTE, "q", "");
    request
        .headers
        .insert(IDEMPOTENCY_KEY, "k".parse().expect("a key"));
    let first: Value = parse_response(&group.call_raw(&caller, &request)).expect("a run");

    let joining = group.start_empty_node("joining");
    let retry = async {
        loop {
            match parse_response::<Value>(&joining.call_raw(&caller, &request).await) {
                Ok(repeated) => break repeated,
                Err(_) => tokio::task::yield_now().await,
            }
        }
    };
    let (repeated, ()) = group.run(futures::future::join(retry, group.add_member("joining")));
    assert_eq!(repeated, first);
}
