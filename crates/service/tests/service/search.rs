//! Searches beside jobs that change their state.

use serde_json::{Value, json};

use crate::{fixture::Group, json::call};

/// Sends `count` jobs, and returns their IDs.
fn send(group: &Group, queue: &str, count: usize, key: Option<&str>) -> Vec<Value> {
    let mut message = json!({"body": 1});
    if let Some(key) = key {
        message["key"] = json!(key);
    }
    let batch = json!({"messages": vec![message; count]});
    let sent = call(group, &format!("POST queues/{queue}/messages"), &batch);
    let messages = sent["messages"].as_array().expect("messages").iter();
    messages.map(|message| message["id"].clone()).collect()
}

#[test]
fn a_search_finds_each_job_once_although_all_change_their_state_between_its_pages() {
    // A read sorts the IDs of a small queue or of one key, and otherwise passes all jobs.
    for (batches, key) in [(1, None), (4, None), (4, Some("ann"))] {
        let group = Group::start();
        let mut ids = Vec::new();
        for queue in ["q", "other"] {
            call(
                &group,
                &format!("PUT queues/{queue}"),
                &json!({"max_retries": null}),
            );
        }
        for _ in 0..batches {
            ids.extend(send(&group, "q", 90, key));
            send(&group, "other", 10, key);
        }
        let filter = key.map_or(String::new(), |key| format!("&key={key}"));
        let mut found = Vec::new();
        let mut cursor = String::new();
        loop {
            let line = format!("GET queues/q/search?limit=25{filter}{cursor}");
            let page = call(&group, &line, &Value::Null);
            let messages = page["messages"].as_array().expect("messages").iter();
            found.extend(messages.map(|message| message["id"].clone()));
            let Some(next) = page["next"].as_str() else {
                break;
            };
            cursor = format!("&cursor={next}");
            // A third of these stay in flight, a third are delayed, and a third die.
            let pulled = call(&group, "POST queues/q/pull", &json!({"max": 60}));
            let leases = pulled["messages"].as_array().expect("messages").iter();
            let leases: Vec<_> = leases
                .map(|job| json!({"lease_id": job["lease_id"]}))
                .collect();
            let (fail, rest) = leases.split_at(leases.len() / 3);
            let settle = json!({"fail": fail, "dead": rest[..fail.len()]});
            let settled = call(&group, "POST queues/q/settle", &settle);
            assert!(settled["code"].is_null(), "{settled}");
        }
        assert_eq!(found, ids);
    }
}
