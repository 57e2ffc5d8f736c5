//! Keys from bodies, the list of keys, and replacements, as the API shows them.

use serde_json::{Value, json};
use trellis_api::{
    Operation as _, QueryParams as _,
    routes::{
        ListKeys, PatchQueue, PreviewQueue, PutQueue, PutSchedule, SendMessages, ShowStats,
        ShowTimeline,
    },
    schedules::ScheduleName,
    stats::KeyQuery,
};

use crate::fixture::{Group, body, name};

fn create(group: &Group, settings: Value) {
    group
        .call(PutQueue::request(name("mail"), body(settings)))
        .expect("a queue");
}

fn send(group: &Group, messages: Value) -> Value {
    let request = SendMessages::request(name("mail"), body(json!({"messages": messages})));
    json!(group.call(request).expect("sent").messages)
}

fn stats(group: &Group) -> Value {
    json!(
        group
            .call(ShowStats::request(name("mail"), ()))
            .expect("statistics")
    )
}

#[test]
fn a_mistyped_pointer_is_visible_and_a_preview_shows_the_right_one() {
    let group = Group::start();
    create(
        &group,
        json!({"per_key": {"ordered": true}, "from_body": {"key": ["/tennant"]}}),
    );
    send(
        &group,
        (0..100)
            .map(|number| json!({"body": {"tenant": number}}))
            .collect(),
    );
    let status = &stats(&group)["queue"]["status"];
    assert!(
        status["needs_attention"] == true && status["detail"].to_string().contains("from_body.key")
    );
    assert_eq!(stats(&group)["unmatched"], 100);

    let corrected = json!({"from_body": {"key": ["/tenant"]}});
    let preview = PreviewQueue::request(name("mail"), body(json!({"settings": corrected})));
    let samples = group.call(preview).expect("a preview").samples;
    assert_eq!((samples.len(), samples[0].key.as_deref()), (10, Some("99")));
    group
        .call(PatchQueue::request(name("mail"), body(corrected)))
        .expect("changed");
    assert!(
        !stats(&group)["queue"]["status"]
            .to_string()
            .contains("from_body.key")
    );
}

#[test]
fn keys_are_listed_by_name_or_by_backlog() {
    let group = Group::start();
    create(&group, json!({"per_key": {"ordered": true}}));
    send(
        &group,
        ["a", "b", "c", "c", "c", "b"]
            .map(|key| json!({"body": 1, "key": key}))
            .into(),
    );
    for (query, keys, next) in [
        ("limit=2", ["a", "b"].as_slice(), Some("b")),
        ("limit=2&cursor=b", &["c"], None),
        ("limit=2&sort=backlog", &["c", "b"], None),
    ] {
        let request =
            ListKeys::request(name("mail"), ()).with_query(KeyQuery::decode(query).expect(query));
        let page = group.call(request).expect(query);
        let found: Vec<_> = page.keys.iter().map(|key| key.key.as_str()).collect();
        assert_eq!((found.as_slice(), page.next.as_deref()), (keys, next));
    }
    assert_eq!(stats(&group)["queue"]["workers_wanted"], 3);
}

#[test]
fn the_response_and_the_history_name_both_messages_of_a_replacement() {
    let group = Group::start();
    create(
        &group,
        json!({"history_s": 60, "from_body": {"dedup": {"id": ["/user"]}}}),
    );
    let sent = send(
        &group,
        json!([{"body": {"user": 7}, "delay_s": u32::MAX}, {"body": {"user": "7"}}]),
    );
    assert_eq!(
        sent[1],
        json!({"id": "msg_2", "status": "replaced", "replaced": "msg_1"})
    );
    let timeline = group.call(ShowTimeline::request("msg_1".to_owned(), ()));
    let summary = timeline.expect("a timeline").summary;
    assert!(
        summary.starts_with("msg_1 was replaced by msg_2 in mail"),
        "{summary}"
    );
}

#[test]
fn a_full_key_shows_in_the_status_the_list_and_its_schedules() {
    let group = Group::start();
    create(
        &group,
        json!({"per_key": {"max_messages": 2}, "from_body": {"key": ["/0"]}}),
    );
    send(
        &group,
        ["a", "b", "b"]
            .map(|key| json!({"body": [key], "delay_s": 86_400}))
            .into(),
    );
    let status = &stats(&group)["queue"]["status"];
    assert!(
        status["code"] == "full" && status["needs_attention"] == true,
        "{status}"
    );
    let keys = group
        .call(ListKeys::request(name("mail"), ()))
        .expect("keys")
        .keys;
    let counts: Vec<_> = keys.iter().map(|key| (key.messages, key.full)).collect();
    assert_eq!(counts, [(1, false), (2, true)]);
    for key in keys {
        let schedule = json!({"cron": "@yearly", "queue": "mail", "body": [key.key]});
        let request = PutSchedule::request(ScheduleName(key.key), body(schedule));
        let shown = json!(group.call(request).expect("a schedule"));
        assert_eq!(shown["error"].is_string(), key.full, "{shown}");
    }
}

#[test]
fn a_full_key_without_ready_messages_is_listed_with_the_largest() {
    let group = Group::start();
    create(&group, json!({"per_key": {"max_messages": 3}}));
    send(
        &group,
        ["a", "b", "b", "c"]
            .map(|key| json!({"body": 1, "key": key}))
            .into(),
    );
    send(
        &group,
        vec![json!({"body": 1, "key": "full", "delay_s": 86_400}); 3].into(),
    );
    for expected in [["b"].as_slice(), &["b", "full"], &["b", "a", "full"]] {
        let query = format!("sort=backlog&limit={}", expected.len());
        let query = KeyQuery::decode(&query).expect("a query");
        let request = ListKeys::request(name("mail"), ()).with_query(query);
        let page = group.call(request).expect("keys");
        let found: Vec<_> = page.keys.iter().map(|key| key.key.as_str()).collect();
        assert_eq!(found, expected);
    }
}
