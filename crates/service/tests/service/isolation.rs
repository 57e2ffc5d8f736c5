//! One client's scans, bulk actions and tubes leave room for the others.

use std::time::{Duration, Instant};

use serde_json::json;
use trellis_api::{
    Code, Operation as _,
    routes::{
        ActOnMessages, ListNames, PullMessages, PutJob, PutQueue, SendMessages, SettleMessages,
    },
};

use crate::fixture::{Group, body, name};

fn queue_with_jobs(count: usize) -> Group {
    let group = Group::start();
    group
        .call(PutQueue::request(
            name("q"),
            body(json!({"history_s": 3_600})),
        ))
        .expect("a queue");
    let messages = vec![json!({"body": {"displayName": "Mail"}}); count];
    group
        .call(SendMessages::request(
            name("q"),
            body(json!({"messages": messages})),
        ))
        .expect("sent");
    group
}

#[test]
fn counts_by_name_follow_each_change_and_do_not_read_history_again() {
    let group = queue_with_jobs(5);
    let counts = || {
        let names = group
            .call(ListNames::request(name("q"), ()))
            .expect("names")
            .names;
        (names[0].done, names[0].in_flight)
    };
    let pulled = group
        .call(PullMessages::request(
            name("q"),
            body(json!({"max": 5, "timeout_s": 3_600})),
        ))
        .expect("messages");
    // Acknowledge out of order, so that new history records sort before, after and between the
    // existing ones.
    for (done, index) in (1..).zip([2, 4, 0, 3]) {
        let acks = json!({"ack": [pulled.messages[index].lease_id]});
        group
            .call(SettleMessages::request(name("q"), body(acks)))
            .expect("settled");
        assert_eq!(counts(), (done, 5 - done));
    }
    group.storage().state.hide_history();
    assert_eq!(counts(), (4, 1));
}

#[test]
fn a_bulk_action_waits_for_storage_but_not_for_ever() {
    let group = queue_with_jobs(2);
    group.storage().state.hold_windows(true);
    let data_plane = group.service.local().node().expect("a node").data_plane();
    group.wait("storage has a backlog", || {
        group
            .call(PutJob::request(
                name("other"),
                body(json!({"body_base64": ""})),
            ))
            .expect("a job");
        data_plane.has_storage_backlog()
    });
    let (start, action) = (
        Instant::now(),
        json!({"action": "delete", "ids": ["msg_1", "msg_2"]}),
    );
    let progress = group.call(ActOnMessages::request(name("q"), body(action)));
    assert_eq!(progress.expect("deleted").done, 2);
    assert!(start.elapsed() >= Duration::from_secs(5));
}

#[test]
fn a_prefix_gets_a_quarter_of_the_tubes() {
    let group = Group::with_jobs_max(84);
    let local = group.service.local();
    group.wait("the shard has room for 12 tubes", || {
        local.read_local(|replica| replica.machine.tubes_max()).ok() == Some(12)
    });
    let (shop, mail) = (
        group.caller(&["admin:shop-*"]),
        group.caller(&["produce:mail-*"]),
    );
    let refusal = |caller, tube| {
        let put = PutJob::request(name(tube), body(json!({"body_base64": ""})));
        group
            .call_as(caller, put)
            .err()
            .map(|problem| problem.code())
    };
    assert_eq!(
        ["shop-1", "shop-2", "shop-3", "shop-4", "shop-1"].map(|tube| refusal(&shop, tube)),
        [None, None, None, Some(Code::QueueFull), None]
    );
    let queue = group.call_as(&shop, PutQueue::request(name("shop-5"), body(json!({}))));
    assert_eq!(queue.expect_err("a refusal").code(), Code::MemoryFull);
    assert_eq!(refusal(&mail, "mail-1"), None);
}
