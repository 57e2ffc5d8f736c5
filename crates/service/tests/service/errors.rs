//! Error responses.

use serde_json::json;
use trellis_api::{
    Operation, RawRequest, parse_response,
    routes::{
        CreateToken, DeleteQueue, ListQueues, PutQueue, PutSchedule, ROUTES, SendMessages,
        SettleMessages,
    },
    schedules::ScheduleName,
};
use trellis_service::Caller;

use crate::fixture::{Group, body, raw};

#[test]
fn validation_errors_name_their_field() {
    let group = Group::start();
    group.create_queue("q");
    let field = |request: &RawRequest| {
        let problem =
            parse_response::<()>(&group.call_raw(&Caller::node(), request)).expect_err("invalid");
        problem.field().unwrap_or_default().to_owned()
    };
    for (route, body, expected) in [
        (PutQueue::ROUTE, r#"{"max_retries": -1}"#, "max_retries"),
        (PutQueue::ROUTE, r#"{"max_retries": 1001}"#, "max_retries"),
        (PutQueue::ROUTE, r#"{"exhausted": 1}"#, "exhausted"),
        (
            PutQueue::ROUTE,
            r#"{"rate": {"starts": "5"}}"#,
            "rate.starts",
        ),
        (PutQueue::ROUTE, r#"{"retries": 1}"#, "retries"),
        (PutQueue::ROUTE, "{} trailing", ""),
        (
            SendMessages::ROUTE,
            r#"{"messages": [{"body": 1, "delay_s": 1.5}]}"#,
            "delay_s",
        ),
        (
            SettleMessages::ROUTE,
            r#"{"fail": [{"delay_s": true}]}"#,
            "fail.delay_s",
        ),
        (PutSchedule::ROUTE, r#"{"queue": "q", "cron": "x"}"#, "cron"),
        (
            PutSchedule::ROUTE,
            r#"{"queue": "q", "cron": "@daily", "zone": "x"}"#,
            "zone",
        ),
        (
            CreateToken::ROUTE,
            r#"{"name": "a", "rights": ["x"]}"#,
            "rights",
        ),
        (
            CreateToken::ROUTE,
            r#"{"name": "", "rights": ["read"]}"#,
            "name",
        ),
    ] {
        assert_eq!(field(&raw(&route, "q", body)), expected, "{body}");
    }
    assert_eq!(
        field(&RawRequest::get(format!(
            "{}?limit=x",
            ListQueues::ROUTE.path
        ))),
        "limit"
    );
}

#[test]
fn errors_are_the_same_in_every_group() {
    let groups = Group::pair();
    let mut compared = 0;
    // Create a schedule of each name, and then delete its queue.
    for name in ["near", "far"] {
        let queue = groups[0].create_queue(name);
        groups[0]
            .call(PutSchedule::request(
                ScheduleName(name.into()),
                body(json!({"cron": "@yearly", "queue": name})),
            ))
            .expect("a schedule");
        groups[0]
            .call(DeleteQueue::request(queue, ()))
            .expect("deleted");
    }
    for (id, route) in ROUTES {
        for name in ["near", "far", "far-missing", "in%20valid", "%FF"] {
            for body in ["{}", r#"{"unknown": 1}"#] {
                // These would succeed and change what the other routes find.
                let exists = matches!(name, "near" | "far");
                let creates =
                    (route.method == "PUT" && body == "{}") || route.path.ends_with("/convert");
                if creates || (route.method == "DELETE" && exists) {
                    continue;
                }
                let [first, second] = groups
                    .each_ref()
                    .map(|group| group.call_raw(&Caller::node(), &raw(route, name, body)));
                assert_eq!(first.status(), second.status(), "{id:?} {name} {body}");
                if !first.status().is_success() {
                    assert_eq!(
                        (first.headers(), first.body()),
                        (second.headers(), second.body()),
                        "{id:?} {name} {body}"
                    );
                    compared += 1;
                }
            }
        }
    }
    assert!(compared > ROUTES.len(), "only {compared} errors");
    let invalid_name = raw(
        &PutSchedule::ROUTE,
        "in%20valid",
        r#"{"cron": "@yearly", "queue": "far"}"#,
    );
    for group in &groups {
        assert_eq!(group.call_raw(&Caller::node(), &invalid_name).status(), 400);
    }
}

/// `trellis apply` skips a schedule whose time has passed, and recognizes that error by its field
/// `at`.
#[test]
fn an_invalid_time_is_not_reported_as_a_past_one() {
    let group = Group::start();
    group.create_queue("q");
    for (at, field) in [("2020-01-04T09:00:00Z", Some("at")), ("tomorrow", None)] {
        let schedule = body(json!({"queue": "q", "at": at}));
        let request = PutSchedule::request(ScheduleName("s".to_owned()), schedule);
        let problem = group.call(request).expect_err("refused");
        assert_eq!(
            (problem.code_name(), problem.field()),
            ("bad_schedule", field)
        );
    }
}

#[test]
fn an_empty_name_at_the_end_of_the_path_is_explained() {
    let group = Group::start();
    let response = group.call_raw(&Caller::node(), &RawRequest::get("/v1/schedules/"));
    let problem = parse_response::<()>(&response).expect_err("no route");
    assert_eq!(problem.code_name(), "route_not_found");
    assert!(problem.detail().contains("missing name"), "{problem}");
}

#[test]
fn an_error_in_a_batch_names_the_message() {
    let group = Group::start();
    group.create_queue("q");
    let batch = r#"{"messages": [{"body": 1}, {"body": 2, "key": ""}]}"#;
    let response = group.call_raw(&Caller::node(), &raw(&SendMessages::ROUTE, "q", batch));
    let problem = parse_response::<()>(&response).expect_err("invalid");
    assert_eq!(problem.field(), Some("key"));
    assert!(problem.detail().starts_with("messages[1]: "), "{problem}");
}
