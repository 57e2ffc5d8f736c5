//! One token's backlog leaves memory for the others.

use futures::future::join_all;
use serde_json::json;
use trellis_api::{
    Code, Operation as _,
    routes::{PullMessages, PutJob, SendMessages},
};
use trellis_service::{Permissions, maintain_shares};
use trellis_types::limits::JOB_MEMORY_BYTES;

use crate::fixture::{Group, body, name};

const JOBS_MAX: u64 = 2_000;

fn small_group() -> Group {
    let group = Group::with_jobs_max(JOBS_MAX);
    group.wait("the memory limit", || {
        let limit = group
            .service
            .local()
            .read_local(|replica| replica.machine.memory_bytes_max());
        limit.ok() == Some(JOBS_MAX * JOB_MEMORY_BYTES)
    });
    group
}

#[test]
fn concurrent_sends_leave_memory_for_another_team() {
    let group = small_group();
    let queue = group.create_queue("shop-a");
    let shop = group.caller(&["admin:shop-*"]);
    let pay = group.caller(&["produce:pay-*"]);
    let data_plane = group.service.local().node().expect("a node").data_plane();
    data_plane.set_producers(&[Permissions::parse(&["produce:pay-*"]).expect("valid")]);

    let batch = json!({"messages": vec![json!({"body": 1}); 10]});
    let sends = (0..100).map(|_| {
        let request = SendMessages::request(queue.clone(), body(batch.clone()));
        group.service.call(&shop, request)
    });
    let results = group.run(join_all(sends));
    let problem = results
        .into_iter()
        .find_map(Result::err)
        .expect("a refusal");
    assert_eq!(problem.code(), Code::QueueFull);
    assert!(problem.detail().starts_with(r#"the client "test" "#));
    let labels = [
        ("client", "test".to_owned()),
        ("resource", "memory".to_owned()),
    ];
    assert!(
        data_plane
            .metrics()
            .share_refusals
            .get_or_create(&labels)
            .get()
            > 0
    );

    for _ in 0..50 {
        let put = PutJob::request(name("pay-a"), body(json!({"body_base64": ""})));
        group.call_as(&pay, put).expect("a job");
    }
    let pulled = group.call_as(&shop, PullMessages::request(queue, body(json!({"max": 1}))));
    assert_eq!(pulled.expect("a message").messages.len(), 1);
}

#[test]
fn another_shard_learns_of_the_tokens_and_counts_an_earlier_backlog() {
    let groups = [Group::start(), small_group()];
    Group::join(&groups);
    let [near, far] = &groups;
    let shop = near.caller(&["produce:far-shop-*"]);
    near.caller(&["produce:far-pay-*"]);
    let queue = near.create_queue("far-shop-a");
    let batch = json!({"messages": vec![json!({"body": 1}); 100]});
    while near
        .call(SendMessages::request(queue.clone(), body(batch.clone())))
        .is_ok()
    {}

    let data_plane = far.service.local().node().expect("a node").data_plane();
    let task = maintain_shares(far.service.clone(), data_plane.clone(), None);
    far.run(async { drop(tokio::spawn(task)) });
    near.wait("the refusal names the share", || {
        let put = PutJob::request(name("far-shop-b"), body(json!({"body_base64": ""})));
        near.call_as(&shop, put)
            .is_err_and(|problem| problem.detail().contains("has used its share"))
    });
}
