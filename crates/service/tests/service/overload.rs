//! The memory budgets of requests and responses.

use futures::FutureExt as _;
use serde_json::{Value, json};
use trellis_api::{
    Code, Operation as _, RawRequest,
    routes::{PullMessages, SendMessages},
};
use trellis_node::MemoryProbe;
use trellis_service::Caller;

use crate::{
    fixture::{Group, body},
    json::call,
};

struct NoMemory;

impl MemoryProbe for NoMemory {
    fn is_short(&self, _: usize) -> bool {
        true
    }

    fn spare_bytes(&self) -> usize {
        0
    }
}

#[test]
fn a_large_list_counts_against_the_response_budget_until_it_is_sent() {
    let group = Group::start();
    group.create_queue("q");
    assert_eq!(
        call(&group, "GET tokens", &Value::Null),
        json!({"tokens": []})
    );
    let rights: Vec<_> = (0..100).map(|n| format!("read:{n:0200}")).collect();
    let token = json!({"name": "large", "rights": rights});
    let schedule = json!({"cron": "@yearly", "queue": "q", "body": "x".repeat(36_000)});
    for n in 0..10 {
        call(&group, "POST tokens", &token);
        call(&group, &format!("PUT schedules/s{n}"), &schedule);
    }
    for list in ["tokens", "schedules"] {
        let owner = format!("the list of {list}");
        let is_share_free = || {
            let whole_share = group.service.local().reserve_memory(&owner, usize::MAX);
            group.run(async { whole_share.now_or_never().is_some() })
        };
        let response = group.call_raw(&Caller::node(), &RawRequest::get(format!("/v1/{list}")));
        let listed: Value = serde_json::from_slice(response.body()).expect("JSON");
        assert_eq!(listed[list].as_array().map(Vec::len), Some(10), "{list}");
        assert!(!is_share_free(), "{list}");
        drop(response);
        assert!(is_share_free(), "{list}");
    }
}

#[test]
fn a_shard_without_memory_is_not_reported_as_unreachable() {
    let groups = [Group::start(), Group::start()];
    Group::join(&groups);
    let [near, far] = &groups;
    let queue = near.create_queue("far-a");
    let pool = far
        .service
        .local()
        .node()
        .expect("a node")
        .data_plane()
        .body_pool();
    pool.set_probe(Box::new(NoMemory));
    let _whole_pool = pool
        .ordinary()
        .try_reserve("test", 1 << 30)
        .expect("the pool is unused");

    let batch = json!({"messages": [{"body": "x".repeat(10_000)}]});
    let problem = near
        .call(SendMessages::request(queue, body(batch)))
        .expect_err("a refusal");
    assert_eq!(problem.code(), Code::NotServing);
    assert!(problem.detail().contains("short of memory"));
}

#[test]
fn a_pull_that_waits_for_memory_omits_a_message_whose_lease_has_ended() {
    let group = Group::start();
    let queue = group.create_queue("q");
    call(
        &group,
        "POST queues/q/messages",
        &json!({"body": "x".repeat(100_000)}),
    );
    let local = group.service.local();
    let whole_share = local
        .reserve_memory("q", usize::MAX)
        .now_or_never()
        .expect("the share is unused");
    // The lease is too short to need a confirmation.
    let request = PullMessages::request(queue.clone(), body(json!({"timeout_s": 1})));
    let caller = Caller::node();
    let mut pull = Box::pin(group.service.call(&caller, request));
    let in_flight = || {
        let view = local.read_local(|replica| replica.machine.tube(&queue, replica.now));
        view.expect("a read").expect("the queue").reserved
    };
    let timeouts = || {
        local
            .read_local(|replica| replica.machine.server().job_timeouts)
            .expect("a read")
    };
    group.run(async {
        while in_flight() == 0 && timeouts() == 0 {
            assert!(futures::poll!(&mut pull).is_pending());
            tokio::task::yield_now().await;
        }
    });
    group.wait("the end of the lease", || in_flight() == 0);
    drop(whole_share);
    assert!(group.run(pull).expect("a pull").messages.is_empty());
}
