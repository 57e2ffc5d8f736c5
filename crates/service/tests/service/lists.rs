//! Lists that must omit nothing: the bodies of a download, and pages of queues and schedules.

use std::cell::Cell;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use trellis_api::queues::QueueTotals;
use trellis_node::UnusedTubes;
use trellis_service::{QueueFilter, QueueOrder, TubeScope, list_page};

use crate::{fixture::Group, json::call};

/// Follows `next` from a path that has a query. Returns the items of `field` on each page.
fn read_pages(group: &Group, path: &str, field: &str) -> Vec<Vec<Value>> {
    let mut pages = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = call(group, &format!("GET {path}{cursor}"), &Value::Null);
        pages.push(page[field].as_array().expect("a list").clone());
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return pages,
        }
    }
}

#[test]
fn a_list_in_base64_has_whole_bodies_on_short_pages() {
    let group = Group::start();
    call(&group, "PUT queues/q", &json!({"history_s": 3_600}));
    let mut bodies: Vec<_> = (0..12)
        .map(|number| STANDARD.encode(format!("\"{number}{}\"\n", "x".repeat(100_000))))
        .collect();
    bodies.sort();
    for body in &bodies {
        call(
            &group,
            "POST queues/q/messages",
            &json!({"body_base64": body}),
        );
    }
    let check = |path: &str| {
        let pages = read_pages(
            &group,
            &format!("queues/q/{path}&encoding=base64"),
            "messages",
        );
        assert!(pages.iter().all(|page| page.len() <= 6), "{path}");
        let mut found: Vec<_> = pages
            .iter()
            .flatten()
            .map(|message| message["body_base64"].as_str().expect("a body"))
            .collect();
        found.sort_unstable();
        assert!(found == bodies, "{path} has {} bodies", found.len());
    };
    check("messages?state=ready");
    check("messages?text=xxx");
    check("search?text=xxx");
    for _ in &bodies {
        let pulled = call(&group, "POST queues/q/pull", &json!({"max": 1}));
        let ack = json!({"ack": [pulled["messages"][0]["lease_id"]]});
        call(&group, "POST queues/q/settle", &ack);
    }
    check("search?state=finished");
}

#[test]
fn the_filter_for_failures_finds_every_kind_in_every_group() {
    let groups = Group::pair();
    let group = &groups[0];
    for queue in ["buried", "healthy", "holder"] {
        group.create_queue(queue);
    }
    call(
        group,
        "PUT queues/source",
        &json!({"dead_letter_queue": "holder"}),
    );
    call(group, "PUT queues/far-failed", &json!({"history_s": 3_600}));
    for queue in ["buried", "far-failed", "healthy", "source"] {
        let path = format!("POST queues/{queue}");
        call(group, &format!("{path}/messages"), &json!({"body": 1}));
        let message = call(group, &format!("{path}/pull"), &json!({}))["messages"][0].clone();
        let id = message["id"].as_str().expect("an ID");
        if queue == "far-failed" {
            call(
                group,
                &format!("{path}/messages/{id}/report"),
                &json!({"error": "no"}),
            );
        }
        let settlement = match queue {
            "buried" | "source" => json!({"dead": [{"lease_id": message["lease_id"]}]}),
            _ => json!({"ack": [message["lease_id"]]}),
        };
        call(group, &format!("{path}/settle"), &settlement);
    }
    // The status of this tube says only that it is paused.
    let job = call(group, "POST queues/tube/put", &json!({"body_base64": ""}));
    let id = job["id"].as_str().expect("an ID");
    call(
        group,
        &format!("POST queues/tube/messages/{id}/report"),
        &json!({"error": "no"}),
    );
    call(group, "POST queues/tube/pause", &json!({}));

    let queues = read_pages(group, "queues?has_failures=true&limit=2", "queues").concat();
    let names: Vec<_> = queues
        .iter()
        .map(|queue| queue["name"].as_str().expect("a name"))
        .collect();
    assert_eq!(names, ["buried", "far-failed", "holder", "source", "tube"]);
    for queue in &queues {
        assert_eq!(
            queue["unrecorded_failures"] == true,
            queue["name"] == "tube"
        );
    }
}

fn put_into(group: &Group, tube: &str) -> Value {
    let line = format!("POST queues/{tube}/put");
    call(group, &line, &json!({"body_base64": ""}))
}

fn names_of(queues: &[Value]) -> Vec<&str> {
    let names = queues.iter().map(|queue| queue["name"].as_str());
    names.map(|name| name.expect("a name")).collect()
}

#[test]
fn a_page_by_name_examines_only_its_own_tubes() {
    let group = Group::start();
    for number in (100..200).rev() {
        put_into(&group, &format!("t{number}"));
    }
    let node = group.service.local().node().expect("a node");
    for (prefix, after, first) in [("t", "", 100), ("", "t149", 150), ("t17", "a", 170)] {
        let examined = Cell::new(0);
        let visible = |_: &str| {
            examined.set(examined.get() + 1);
            true
        };
        let filter = QueueFilter {
            prefix,
            after,
            scope: TubeScope {
                visible: Some(&visible),
                unused: &UnusedTubes::default(),
            },
            retain: None,
        };
        let totals = QueueTotals::default();
        let page = group.run(async { list_page(node, filter, QueueOrder::Name, 3, totals) });
        let names: Vec<_> = page.queues.into_iter().map(|queue| queue.name).collect();
        assert_eq!(names, [0, 1, 2].map(|index| format!("t{}", first + index)));
        assert_eq!(page.next.as_ref(), names.last());
        assert_eq!(examined.get(), 4, "{prefix:?} after {after:?}");
    }
}

#[test]
fn pages_of_any_size_have_each_tube_once() {
    let groups = Group::pair();
    let group = &groups[0];
    for tube in ["m", "far-b", "mail-b", "n", "far-a", "mail", "mail-a"] {
        put_into(group, tube);
    }
    // This tube disappears, but stays in the list because of its report.
    let id = put_into(group, "mail-gone")["id"].take();
    let report = format!(
        "POST queues/mail-gone/messages/{}/report",
        id.as_str().expect("an ID")
    );
    call(group, &report, &json!({"error": "no"}));
    let delete = json!({"action": "delete", "ids": [id]});
    call(group, "POST queues/mail-gone/actions", &delete);

    let mail = ["mail", "mail-a", "mail-b", "mail-gone"];
    let all = [&["default", "far-a", "far-b", "m"][..], &mail, &["n"]].concat();
    for limit in 1..=all.len() {
        for (prefix, expected) in [("", &all[..]), ("mail", &mail[..])] {
            let path = format!("queues?prefix={prefix}&limit={limit}");
            let queues = read_pages(group, &path, "queues").concat();
            assert_eq!(names_of(&queues), expected, "{path}");
        }
    }
    let page = call(group, "GET queues?cursor=m&limit=1", &Value::Null);
    assert_eq!(page["totals"]["queues"], all.len());
    assert_eq!(page["totals"]["ready"], 7);
}

#[test]
fn schedules_are_listed_by_name_and_without_other_documents() {
    let group = Group::start();
    group.create_queue("q");
    call(
        &group,
        "POST tokens",
        &json!({"name": "a", "rights": ["read"]}),
    );
    for name in ["c", "a", "d", "b"] {
        let schedule = json!({"cron": "@yearly", "queue": "q"});
        call(&group, &format!("PUT schedules/{name}"), &schedule);
    }
    let pages = read_pages(&group, "schedules?limit=2", "schedules");
    let names: Vec<_> = pages.iter().map(|page| names_of(page)).collect();
    assert_eq!(names, [["a", "b"], ["c", "d"]]);
}

#[test]
fn a_summary_has_the_kind_of_consumer_and_the_dead_letter_queue() {
    let group = Group::start();
    group.create_queue("q-dead");
    let settings = json!({"dead_letter_queue": "q-dead"});
    call(&group, "PUT queues/q-hook", &settings);
    let consumer = json!({"kind": "function"});
    call(&group, "PUT queues/q-hook/consumer", &consumer);
    put_into(&group, "q-tube");
    let queues = read_pages(&group, "queues?prefix=q-", "queues").concat();
    let found: Vec<_> = queues
        .iter()
        .map(|queue| json!([queue["consumer_kind"], queue["dead_letter_queue"]]))
        .collect();
    assert_eq!(
        json!(found),
        json!([["pull", null], ["function", "q-dead"], [null, null]])
    );
}
