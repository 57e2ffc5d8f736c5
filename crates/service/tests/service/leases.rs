//! Tests that a lease that reaches no worker costs its message no attempt, and that ordinary
//! timeouts still count.

use std::time::Duration;

use serde_json::json;
use trellis_api::{
    Code, Operation,
    routes::{PullMessages, PutQueue, SendMessages, SettleMessages},
};
use trellis_queue::managed::Phase;
use trellis_service::Caller;
use trellis_types::JobId;

use crate::fixture::{Group, body, name};

#[test]
fn a_pull_that_waits_for_memory_costs_no_attempt() {
    let (group, queue, caller) = (Group::start(), name("q"), Caller::node());
    let settings = body(json!({"max_retries": 0}));
    group
        .call(PutQueue::request(queue.clone(), settings))
        .expect("a queue");
    let message = body(json!({"body": "x".repeat(20_000)}));
    group
        .call(SendMessages::request(queue.clone(), message))
        .expect("sent");
    let pull = PullMessages::request(queue.clone(), body(json!({"timeout_s": 1, "wait_s": 20})));
    let local = group.service.local();
    // Wait until the message is ready again after its first delivery. It is in flight for only a
    // second, so polling could miss that state.
    let has_expired = || {
        let view = local.read_local(|replica| replica.machine.message(JobId(1)));
        let view = view.expect("a read").expect("the message exists");
        view.attempt == 1 && view.phase == Phase::Ready
    };
    group.run(async {
        let _whole_share = local.reserve_memory("q", usize::MAX).await.expect("a permit");
        let expired = async {
            while !has_expired() { tokio::time::sleep(Duration::from_millis(10)).await; }
        };
        tokio::select! {
            biased;
            _ = group.service.call(&caller, pull.clone()) => panic!("there is no memory for a response"),
            () = expired => {}
        }
    });
    let messages = group.call(pull).expect("pulled").messages;
    assert_eq!(
        messages
            .first()
            .map(|received| (received.attempt, received.failures)),
        Some((2, 0))
    );
}

/// Lets the leases of a message in `q` expire until one counts as a failure, for at most 20
/// deliveries. Returns the message's failure count. `meanwhile` is called before each pull.
fn failures_after_a_timeout(group: &Group, mut meanwhile: impl FnMut()) -> u32 {
    let queue = name("q");
    let settings = body(json!({"retry_delay_s": 0}));
    group
        .call(PutQueue::request(queue.clone(), settings))
        .expect("a queue");
    let message = body(json!({"body": 1}));
    group
        .call(SendMessages::request(queue.clone(), message))
        .expect("sent");
    let pull = PullMessages::request(queue, body(json!({"timeout_s": 1})));
    // A busy machine causes real cluster faults, and a timeout during one is not counted.
    let mut deliveries = 0;
    loop {
        meanwhile();
        if let Some(message) = group.call(pull.clone()).expect("pulled").messages.first() {
            deliveries += 1;
            if message.failures > 0 || deliveries == 20 {
                return message.failures;
            }
        }
    }
}

#[test]
fn slow_readers_of_another_queue_excuse_no_timeout() {
    let group = Group::start();
    let (busy, local) = (group.create_queue("busy"), group.service.local());
    let _whole_share = group.run(local.reserve_memory("busy", usize::MAX));
    let wait_for_memory = || {
        let waiting = local.reserve_delivery_memory(&busy, 20_000);
        let waited =
            group.run(async { tokio::time::timeout(Duration::from_millis(50), waiting).await });
        assert!(waited.is_err());
    };
    assert_eq!(failures_after_a_timeout(&group, wait_for_memory), 1);
}

#[test]
fn a_lasting_outage_of_another_group_excuses_no_timeout() {
    let [near, far] = Group::pair();
    drop(far);
    let settle_unreachable = || {
        let settle = SettleMessages::request(name("far"), body(json!({"ack": ["1.1"]})));
        near.call(settle).expect_err("the group is down");
        std::thread::sleep(Duration::from_millis(50));
    };
    assert_eq!(failures_after_a_timeout(&near, settle_unreachable), 1);
}

#[test]
fn a_forwarded_pull_that_gets_no_memory_leaves_no_lease() {
    let [near, far] = Group::pair();
    let queue = far.create_queue("far");
    let message = body(json!({"body": "x".repeat(20_000)}));
    far.call(SendMessages::request(queue.clone(), message))
        .expect("sent");
    let pull = PullMessages::request(queue, body(json!({"timeout_s": 600})));
    let _whole_share = near.run(near.service.local().reserve_memory("far", usize::MAX));
    let refused = near.call(pull.clone()).expect_err("there is no memory");
    assert_eq!(refused.code(), Code::NotServing);
    let messages = far.call(pull).expect("pulled").messages;
    assert_eq!(messages.first().map(|received| received.failures), Some(0));
}
