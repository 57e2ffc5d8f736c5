//! Changes of the settings of a queue that has a backlog.

use serde_json::json;
use trellis_api::Operation;
use trellis_api::routes::{PatchQueue, PreviewQueue, PullMessages, SendMessages};
use trellis_types::TubeName;

use crate::fixture::{Group, body};

/// Creates a queue with `count` hundred messages, half of them with one of ten keys and a tenth
/// delayed for an hour.
fn backlog(group: &Group, count: usize) -> TubeName {
    let queue = group.create_queue("q");
    let message = |index: u32| match index % 10 {
        0 => json!({"body": 0, "delay_s": 3_600}),
        1..5 => json!({"body": 0}),
        _ => json!({"body": 0, "key": (index / 10).to_string()}),
    };
    let batch = json!({"messages": (0..100).map(message).collect::<Vec<_>>()});
    for _ in 0..count {
        let sent = group.call(SendMessages::request(queue.clone(), body(batch.clone())));
        sent.expect("sent");
    }
    queue
}

#[test]
fn a_preview_counts_each_message_once_over_several_reads() {
    let group = Group::start();
    let change = json!({"settings": {"retention_s": 60}});
    let preview = group.call(PreviewQueue::request(backlog(&group, 50), body(change)));
    let preview = preview.expect("a preview");
    assert_eq!(preview.discards + preview.discards_soon, 4_500);
}

#[test]
fn a_change_returns_when_it_has_reached_every_key() {
    let group = Group::start();
    let queue = backlog(&group, 1);
    let change = json!({"retention_s": 86_400, "per_key": {"ordered": true}});
    let changed = group.call(PatchQueue::request(queue.clone(), body(change)));
    assert_eq!(changed.expect("a queue").settings_pending, None);
    let pulled = group.call(PullMessages::request(queue, body(json!({"max": 100}))));
    assert_eq!(pulled.expect("pulled").messages.len(), 40 + 10);
}
