//! The error for a request that another shard has no memory for.

use serde_json::json;
use trellis_api::{Code, Operation as _, routes::SendMessages};
use trellis_node::MemoryProbe;

use crate::fixture::{Group, body};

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
