//! Webhook consumers and schedules. The queues stay empty or have no webhook, so nothing is
//! delivered.

use std::net::TcpListener;

use serde_json::{Value, json};
use trellis_api::{
    Code, IDEMPOTENCY_KEY, Operation, parse_response,
    routes::{DeleteConsumer, PutConsumer, PutSchedule, RunSchedule, ShowQueue},
    schedules::ScheduleName,
};
use trellis_push::Schedule;
use trellis_queue::managed::DocumentKind;
use trellis_service::Caller;
use trellis_types::TubeName;

use crate::fixture::{Group, body, name, raw};

/// Reserves a port and returns its URL.
fn receiver() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/in", listener.local_addr().expect("an address"));
    (listener, url)
}

fn show(group: &Group, caller: &Caller, queue: &TubeName) -> Value {
    let shown = group.call_as(caller, ShowQueue::request(queue.clone(), ()));
    serde_json::to_value(shown.expect("the queue")).expect("JSON")
}

fn put_schedule(group: &Group, schedule: Value) {
    let request = PutSchedule::request(ScheduleName("s".to_owned()), body(schedule));
    group.call(request).expect("a schedule");
}

fn stored_schedule(group: &Group) -> (Schedule, u64) {
    let found = group.service.local().read_linearizable(|replica| {
        let document = replica.machine.document(DocumentKind::Schedule, "s")?;
        Some((Schedule::read(&document.value)?, document.version))
    });
    group.run(found).expect("a node").expect("the schedule")
}

fn store_schedule(group: &Group, schedule: &Schedule, version: u64) {
    let (local, value) = (group.service.local(), Some(schedule.to_bytes()));
    group
        .run(local.replace_document(DocumentKind::Schedule, "s", version, value))
        .expect("a new version");
}

#[test]
fn headers_and_the_id_prefix_are_kept_until_they_are_replaced() {
    let (group, (_listener, url)) = (Group::start(), receiver());
    let queue = group.create_queue("q");
    let put = |mut consumer: Value| {
        consumer["kind"] = "url".into();
        consumer["url"] = url.as_str().into();
        let consumer = group.call(PutConsumer::request(queue.clone(), body(consumer)));
        consumer
            .map(|saved| (saved.headers, saved.id_prefix))
            .map_err(|problem| problem.code())
    };
    let set = Ok((vec!["x-key".to_owned()], Some("eu-".to_owned())));
    assert_eq!(
        put(json!({"headers": {"X-Key": "private"}, "id_prefix": "eu-"})),
        set
    );
    assert!(
        !show(&group, &Caller::node(), &queue)
            .to_string()
            .contains("private")
    );
    for invalid in [
        json!({"headers": {"Host": "a"}}),
        json!({"id_prefix": "a.b"}),
    ] {
        assert_eq!(put(invalid), Err(Code::Malformed));
    }
    assert_eq!(put(json!({})), set);
    assert_eq!(
        put(json!({"headers": {}, "id_prefix": ""})),
        Ok((Vec::new(), None))
    );
}

#[test]
fn a_new_webhook_gets_a_random_id_prefix_and_an_existing_one_keeps_its_own() {
    let group = Group::start();
    let (_listener, url) = receiver();
    let queues = ["a", "b"].map(|name| group.create_queue(name));
    let put = |queue: &TubeName, consumer: &Value| {
        let saved = group.call(PutConsumer::request(queue.clone(), body(consumer.clone())));
        saved.expect("a consumer").id_prefix
    };
    let webhook = json!({"kind": "url", "url": url});
    put(&queues[1], &json!({"kind": "function"}));
    let [first, second] = queues
        .each_ref()
        .map(|queue| put(queue, &webhook).expect("a prefix"));
    assert_ne!(first, second);
    let moved = json!({"kind": "url", "url": receiver().1});
    assert_eq!(put(&queues[0], &moved), Some(first));

    // The webhooks of earlier releases have no prefix either.
    let without_prefix = json!({"kind": "url", "url": url, "id_prefix": ""});
    put(&queues[0], &without_prefix);
    assert_eq!(put(&queues[0], &webhook), None);
}

#[test]
fn custom_headers_do_not_follow_a_url_to_another_origin() {
    let group = Group::start();
    let receivers = [receiver(), receiver()];
    let [old, new] = receivers.each_ref().map(|(_, url)| url);
    let queue = group.create_queue("q");
    let put = |url: &str, mut consumer: Value| {
        consumer["kind"] = "url".into();
        consumer["url"] = url.into();
        let saved = group.call(PutConsumer::request(queue.clone(), body(consumer)));
        saved.map(|saved| saved.headers)
    };
    put(old, json!({"headers": {"X-Key": "private"}})).expect("a webhook");
    let kept = put(&format!("{old}/v2"), json!({})).expect("the same origin");
    assert_eq!(kept, ["x-key"]);

    let before = show(&group, &Caller::node(), &queue);
    let problem = put(new, json!({"concurrency": 3})).expect_err("another origin");
    assert_eq!(problem.code(), Code::Contradiction);
    assert!(problem.detail().contains("x-key"), "{problem:?}");
    let after = show(&group, &Caller::node(), &queue);
    assert_eq!(after["version"], before["version"]);

    put(new, json!({"headers": {"X-Key": "other"}})).expect("new headers");
    put(old, json!({"headers": {}})).expect("no headers");
    put(new, json!({})).expect("nothing to protect");
}

#[test]
fn only_administrators_see_the_path_and_query_of_a_url() {
    let (group, (_listener, url)) = (Group::start(), receiver());
    let (queue, full_url) = (
        group.create_queue("q"),
        format!("{url}/private?key=private"),
    );
    let consumer = body(json!({"kind": "url", "url": full_url}));
    group
        .call(PutConsumer::request(queue.clone(), consumer))
        .expect("a webhook");
    let origin = url.split('/').take(3).collect::<Vec<_>>().join("/");
    for (permission, expected) in [("read:q", origin), ("admin:q", full_url)] {
        let shown = show(&group, &group.caller(&[permission]), &queue);
        assert_eq!(shown["consumer"]["url"], expected);
    }
}

#[test]
fn removing_a_webhook_removes_only_the_default_concurrency() {
    let (group, (_listener, url)) = (Group::start(), receiver());
    let queue = group.create_queue("q");
    let default = json!({"kind": "url", "url": url});
    let explicit = json!({"kind": "url", "url": url, "concurrency": 10});
    for (second, expected) in [(&default, Value::Null), (&explicit, json!(10))] {
        for consumer in [&default, second] {
            group
                .call(PutConsumer::request(queue.clone(), body(consumer.clone())))
                .expect("a webhook");
        }
        let concurrency =
            || show(&group, &Caller::node(), &queue)["settings"]["concurrency"].take();
        assert_eq!(concurrency(), 10);
        group
            .call(DeleteConsumer::request(queue.clone(), ()))
            .expect("no webhook");
        assert_eq!(concurrency(), expected);
    }
}

#[test]
fn the_scheduler_finishes_an_interrupted_url_change() {
    let (group, (_listener, url)) = (Group::start(), receiver());
    let current = || show(&group, &Caller::node(), &name("schedule/s"))["consumer"]["url"].take();
    for url in [format!("{url}/1"), format!("{url}/2")] {
        put_schedule(&group, json!({"at": "2999-01-01T00:00:00Z", "url": url}));
        assert_eq!(current(), url);
    }
    let (mut schedule, version) = stored_schedule(&group);
    assert_eq!(schedule.pending_url, None);

    schedule.pending_url = Some(url.clone());
    store_schedule(&group, &schedule, version);
    group.wait("the end of the change", || {
        stored_schedule(&group).0.pending_url.is_none()
    });
    assert_eq!(current(), url);
}

#[test]
fn a_retried_manual_run_keeps_the_record_of_a_later_run() {
    let group = Group::start();
    group.create_queue("q");
    put_schedule(&group, json!({"at": "2999-01-01T00:00:00Z", "queue": "q"}));
    let run = |key: &str| -> Value {
        let mut request = raw(&RunSchedule::ROUTE, "s", "");
        request
            .headers
            .insert(IDEMPOTENCY_KEY, key.parse().expect("a key"));
        parse_response(&group.call_raw(&Caller::node(), &request)).expect("a run")
    };
    let first = run("first");
    assert_ne!(run("second"), first);
    // Runs within one second have equal records, so mark the later one.
    let (mut schedule, version) = stored_schedule(&group);
    schedule.last.as_mut().expect("a run").missed = 7;
    store_schedule(&group, &schedule, version);

    assert_eq!(run("first"), first);
    assert_eq!(stored_schedule(&group).0.last, schedule.last);
}

#[test]
fn an_invalid_schedule_name_is_called_a_schedule_name() {
    for name in [String::new(), "a b".to_owned(), "a".repeat(200)] {
        let problem =
            trellis_api::schedules::schedule_queue_name(&name).expect_err("an invalid name");
        assert!(problem.detail().contains("schedule name"), "{problem:?}");
    }
}
