//! Leases that reach no worker.

use std::time::Duration;

use serde_json::json;
use trellis_api::{
    Operation,
    routes::{PullMessages, PutQueue, SendMessages},
};
use trellis_service::Caller;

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
    let wait_for_in_flight = async |count| {
        let read = async || local.queue(&queue).await.expect("a read").0;
        while read().await.is_none_or(|view| view.in_flight != count) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    group.run(async {
        let _whole_share = local.reserve_memory("q", usize::MAX).await.expect("a permit");
        let expired = async {
            wait_for_in_flight(1).await;
            wait_for_in_flight(0).await;
        };
        tokio::select! {
            biased;
            _ = group.service.call(&caller, pull.clone()) => panic!("there is no memory for a response"),
            () = expired => {}
        }
    });
    let messages = group.call(pull).expect("pulled").messages;
    assert_eq!(
        messages.first().map(|it| (it.attempt, it.failures)),
        Some((2, 0))
    );
}
