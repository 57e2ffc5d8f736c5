//! Tests that all nodes agree on the workers of a tube, and on its refused failure reports.

use std::time::Duration;

use trellis_harness::{
    client::{Client, POLL, delete, put, tube},
    data_planes::{Cluster, eventually},
};
use trellis_wire::beanstalk::Request;

/// Polls one tube in place of another, as Laravel does.
async fn poll(worker: &Client, previous: &str, next: &str) -> String {
    worker.call(Request::Watch(tube(next))).await;
    worker.call(Request::Ignore(tube(previous))).await;
    worker.call(POLL).await
}

#[tokio::test(start_paused = true)]
async fn a_worker_of_a_starved_tube_counts_until_it_disconnects() {
    let mut cluster = Cluster::new(3).await;
    let producer = cluster.client(1);
    let worker = cluster.client(2);
    assert_eq!(poll(&worker, "default", "low").await, "TimedOut");
    for job in 1..=3 {
        producer.call(put("x")).await;
        assert_eq!(
            poll(&worker, "low", "default").await,
            format!("reserved {job} x")
        );
        tokio::time::sleep(Duration::from_secs(21)).await;
        for node in 1..=3 {
            let census = cluster.node(node).data_plane.count_workers().await;
            let low = &census.tubes[&tube("low")];
            assert!(census.is_complete && !low.is_asked, "{census:?}");
            assert!(low.busy_with.contains(&tube("default")), "{census:?}");
            assert_eq!((low.count, census.tubes[&tube("default")].count), (1, 1));
        }
        worker.call(delete(job)).await;
    }
    drop(worker);
    let census = cluster.node(3).data_plane.count_workers().await;
    assert!(census.is_complete && census.tubes.is_empty(), "{census:?}");
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_node_makes_the_count_unknown_and_loses_no_report() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    cluster.wait_for_convergence().await;
    let exports = tube("exports");
    cluster
        .node(follower)
        .data_plane
        .record_refused_report(&exports)
        .await;
    let dead = cluster.kill(follower).await;
    let survivor = &cluster.node(leader).data_plane;
    assert!(!survivor.count_workers().await.is_complete);
    assert!(survivor.tubes_with_refused_reports().contains(&exports));

    cluster.restart(follower, dead).await;
    eventually("the report on the restarted node", || {
        let tubes = cluster
            .node(follower)
            .data_plane
            .tubes_with_refused_reports();
        tubes
            .contains(&exports)
            .then_some(())
            .ok_or_else(|| format!("{tubes:?}"))
    })
    .await;
    cluster.shutdown().await;
}
