//! Tests of the clients' shares of memory and disk.

use trellis_api::permissions::Permissions;
use trellis_harness::{
    client::{Client, delete, put, tube},
    data_planes::Cluster,
};
use trellis_node::cluster::DataPlaneControl as _;
use trellis_queue::{FEATURE_LEVEL, LeaderCommand, Setting};
use trellis_wire::beanstalk::Request;

use crate::rights::restricted;

async fn shared_cluster(limit: Setting, teams: &[&str]) -> Cluster {
    let cluster = Cluster::new(3).await;
    let settings = [Setting::FeatureLevel(FEATURE_LEVEL), limit].map(LeaderCommand::Set);
    let leader = &cluster.node(cluster.leader().await).data_plane;
    leader.propose(Vec::from(settings)).await.expect("a leader");
    let producers: Vec<_> = teams
        .iter()
        .map(|team| Permissions::parse(&[format!("produce:{team}*")]).expect("valid"))
        .collect();
    for node in cluster.nodes.values() {
        node.data_plane.catch_up().await.expect("a majority");
        node.data_plane.set_producers(&producers);
    }
    cluster
}

async fn connect(cluster: &Cluster, node: u64, team: &str) -> Client {
    let data_plane = &cluster.node(node).data_plane;
    data_plane.catch_up().await.expect("a majority");
    let client = restricted(data_plane, &[&format!("admin:{team}*")]);
    client
        .call(Request::Use(tube(&format!("{team}{node}"))))
        .await;
    client
}

/// Pipelines 1,000 puts of 1,000 bytes through each node at once. Returns the number accepted.
async fn flood(cluster: &Cluster, team: &str) -> usize {
    let mut clients = Vec::new();
    for node in 1..=3 {
        clients.push(connect(cluster, node, team).await);
    }
    for client in &clients {
        client.send((0..1_000).map(|_| put(vec![0_u8; 1_000])));
    }
    let mut accepted = 0;
    for client in &clients {
        for reply in client.receive_many(1_000).await {
            if reply != "OutOfMemory" {
                assert!(reply.starts_with("inserted"), "{reply}");
                accepted += 1;
            }
        }
    }
    accepted
}

async fn can_put(cluster: &Cluster, team: &str) -> bool {
    let client = connect(cluster, 1, team).await;
    client.call(put("x")).await.starts_with("inserted")
}

#[tokio::test(start_paused = true)]
async fn floods_of_three_teams_through_all_nodes_leave_space_for_a_fourth() {
    for limit in [Setting::JobsMax(2_500), Setting::JobBytesMax(2_500_000)] {
        let cluster = shared_cluster(limit, &["a", "b", "c", "d"]).await;
        for (team, expected) in [("a", 2_200..2_350), ("b", 50..180), ("c", 10..120)] {
            let accepted = flood(&cluster, team).await;
            assert!(expected.contains(&accepted), "{team} put {accepted}");
        }
        assert!(can_put(&cluster, "d").await);
        assert!(!can_put(&cluster, "a").await);

        let worker = connect(&cluster, 2, "a").await;
        for job in 1..=300 {
            assert_eq!(worker.call(delete(job)).await, "Deleted");
        }
        assert!(can_put(&cluster, "a").await);
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_team_may_fill_the_shard() {
    let cluster = shared_cluster(Setting::JobsMax(2_500), &["a"]).await;
    assert_eq!(flood(&cluster, "a").await, 2_500);
}

#[tokio::test(start_paused = true)]
async fn space_is_kept_on_a_volume_that_fills_before_the_bodies_reach_their_limit() {
    let cluster = shared_cluster(Setting::JobBytesMax(9_000_000), &["a", "b"]).await;
    for node in cluster.nodes.values() {
        node.data_plane.set_write_budget(2_000_000);
    }
    // A tenth of the volume has room for 300 of the 2,000 jobs.
    let accepted = flood(&cluster, "a").await;
    assert!((1_650..1_800).contains(&accepted), "{accepted}");
    assert!(can_put(&cluster, "b").await);
}
