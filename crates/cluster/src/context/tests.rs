//! Tests of a [`ClusterContext`] without Raft or tasks.

use futures::FutureExt as _;
use trellis_rpc::TcpNetwork;

use super::*;
use crate::{
    MemberSettings, create_context,
    testing::{MemoryDisk, MemoryIdentity},
};

async fn new_context() -> Arc<ClusterContext> {
    let settings = MemberSettings {
        name: "trellis-0".into(),
        listen: ([127, 0, 0, 1], 11301).into(),
        address: "127.0.0.1:11301".into(),
        initial_members: Vec::new(),
        join: Vec::new(),
        disk_threshold: DiskThreshold::default(),
        jobs_max: 1,
    };
    let identity = Arc::new(MemoryIdentity::new(NodeId(1)));
    let disk = Arc::new(MemoryDisk::new(1 << 30));
    let network = Arc::new(TcpNetwork::default());
    create_context(identity, disk, &settings, String::new(), network)
        .await
        .expect("the settings are valid")
}

#[tokio::test]
async fn binding_to_the_same_cluster_again_does_not_end_the_backoff() {
    let context = new_context().await;
    let was_woken = || context.bound_or_invited.notified().now_or_never().is_some();
    context.bind(ClusterId(7)).await.expect("it is not bound");
    assert!(was_woken());
    context.bind(ClusterId(7)).await.expect("the same cluster");
    assert!(!was_woken());
}
