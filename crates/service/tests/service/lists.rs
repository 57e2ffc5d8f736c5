//! Lists that must omit nothing: the bodies of a download, and the queues that have failures.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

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
