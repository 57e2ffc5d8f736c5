//! Tests of a healthy three-node cluster: a write through one node is visible through all of them.

use std::time::Duration;

use trellis_harness::{
    client::{POLL, RESERVE, delete, put, put_with, tube},
    data_planes::{Cluster, eventually},
};
use trellis_node::{NodeSettings, ReadConsistency};
use trellis_types::{JobId, Seconds};
use trellis_wire::beanstalk::Request;

#[tokio::test(start_paused = true)]
async fn a_waiting_worker_on_any_node_gets_the_next_job() {
    let mut cluster = Cluster::new(3).await;
    for (worker_node, producer_node) in [(1, 2), (2, 3), (3, 1)] {
        let (worker, producer) = (cluster.client(worker_node), cluster.client(producer_node));
        worker.send([RESERVE]);
        eventually("wait", || {
            match cluster.with_machine(worker_node, |machine| machine.server().waiting) {
                1 => Ok(()),
                count => Err(format!("{count} wait")),
            }
        })
        .await;
        producer.call(put("letter")).await;
        let reply = worker.receive().await;
        assert!(reply.ends_with("letter"));
        // Delete the job, or it would be released when the session ends. Its ID comes from the
        // reply, because node 1 may not have applied it yet.
        let job = reply.split(' ').nth(1).and_then(|id| id.parse().ok());
        assert_eq!(worker.call(delete(job.expect(&reply))).await, "Deleted");
    }
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_thousand_pipelined_puts_from_every_node_are_answered_in_order() {
    let mut cluster = Cluster::new(3).await;
    let clients: Vec<_> = (1..=3).map(|id| cluster.client(id)).collect();
    for client in &clients {
        client.send((0..1_000).map(|_| put("x")));
    }
    for client in &clients {
        let ids: Vec<u64> = client
            .receive_many(1_000)
            .await
            .iter()
            .map(|reply| {
                let id = reply.strip_prefix("inserted ").expect("inserted");
                id.parse().expect("an id")
            })
            .collect();
        assert!(ids.is_sorted());
    }
    cluster.wait_for_convergence().await;
    assert_eq!(
        cluster.with_machine(1, |machine| machine.server().total_jobs),
        3_000
    );
    cluster.shutdown().await;
}

/// This test runs on several threads, so that a read races with the apply of the put.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledged_put_is_visible_on_every_node() {
    let mut cluster = Cluster::on_threads(3).await;
    let producer = cluster.client(1);
    for round in 1..=20 {
        producer.call(put("x")).await;
        for id in 2..=3 {
            let reader = cluster.client(id);
            assert_eq!(
                reader.call(Request::Peek(JobId(round))).await,
                format!("found {round} x")
            );
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn delays_ttrs_and_reserve_timeouts_expire_in_an_idle_cluster() {
    let mut cluster = Cluster::new(3).await;
    let (first, second) = (cluster.client(1), cluster.client(2));
    first.call(put_with("late", 1, 1)).await;
    assert_eq!(second.call(RESERVE).await, "reserved 1 late");
    // With a TTR of one second, the reservation is within the safety margin from the start. It then
    // expires.
    assert_eq!(second.call(RESERVE).await, "DeadlineSoon");
    assert_eq!(first.call(RESERVE).await, "reserved 1 late");
    assert_eq!(first.call(delete(1)).await, "Deleted");
    let timed_reserve = Request::ReserveWithTimeout(Seconds(1));
    assert_eq!(second.call(timed_reserve).await, "TimedOut");
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn empty_polls_write_nothing_to_the_log() {
    let mut cluster = Cluster::new(3).await;
    cluster.wait_for_convergence().await;
    let follower = cluster.follower().await;
    let applied = *cluster.node(follower).consensus.applied().borrow();
    let poller = cluster.client(follower);
    for _ in 0..20 {
        assert_eq!(poller.call(POLL).await, "TimedOut");
    }
    assert_eq!(
        *cluster.node(follower).consensus.applied().borrow(),
        applied
    );
    let producer = cluster.client(follower);
    producer.call(put("x")).await;
    assert_eq!(poller.call(POLL).await, "reserved 1 x");
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn local_reads_see_the_nodes_own_writes_and_need_no_leader() {
    let settings = NodeSettings {
        reads: ReadConsistency::Local,
        ..NodeSettings::default()
    };
    let mut cluster = Cluster::with_settings(3, settings).await;
    let client = cluster.client(2);
    client.send([put("x"), Request::Peek(JobId(1))]);
    assert_eq!(client.receive_many(2).await, ["inserted 1", "found 1 x"]);
    cluster.isolate_all();
    assert_eq!(client.call(Request::Peek(JobId(1))).await, "found 1 x");
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn local_reads_do_not_wait_behind_polls_that_need_a_leader() {
    let settings = NodeSettings {
        reads: ReadConsistency::Local,
        ..NodeSettings::default()
    };
    let mut cluster = Cluster::with_settings(3, settings).await;
    let reader = cluster.client(2);
    let workers: Vec<_> = (0..8).map(|_| cluster.client(2)).collect();
    // The put is applied after the tube reference of the new sessions, so the polls do not wait for
    // that.
    assert_eq!(reader.call(put("x")).await, "inserted 1");
    assert_eq!(reader.call(delete(1)).await, "Deleted");
    cluster.isolate_all();
    for worker in &workers {
        // The pause gives each poll its own batch, until the limit of concurrent batches is
        // reached.
        worker.send([POLL]);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(reader.call(Request::Peek(JobId(1))).await, "NotFound");
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn stats_sum_all_nodes_and_list_the_unresponsive_ones() {
    let mut cluster = Cluster::new(3).await;
    let (producer, worker) = (cluster.client(1), cluster.client(2));
    producer.send([Request::Use(tube("mail")), put("x")]);
    worker.send([Request::Watch(tube("mail"))]);
    producer.receive_many(2).await;
    assert_eq!(worker.receive().await, "watching 2");
    let stats = worker.call(Request::StatsTube(tube("mail"))).await;
    assert!(stats.contains("using: 1, watching: 1"), "{stats}");
    let stats = worker.call(Request::Stats).await;
    assert!(
        stats.contains("connections: 2, producers: 1, workers: 0"),
        "{stats}"
    );
    assert!(stats.contains("silent: []"), "{stats}");
    let leader = cluster.leader().await;
    let dead_node = (1..=3)
        .find(|id| *id != leader && *id != 2)
        .expect("a third");
    cluster.kill(dead_node).await;
    let stats = worker.call(Request::Stats).await;
    assert!(
        stats.contains(&format!("silent: [\"trellis-{dead_node}\"]")),
        "{stats}"
    );
    cluster.shutdown().await;
}

/// There are more tubes than concurrent queries, and the clients of each tube share one.
#[tokio::test(start_paused = true)]
async fn each_client_of_a_crowd_gets_the_stats_of_its_own_tube() {
    let mut cluster = Cluster::new(3).await;
    let clients: Vec<_> = (0..600)
        .map(|index| (cluster.client(1), format!("tube-{:03}", index / 2)))
        .collect();
    for (client, name) in &clients {
        client.send([Request::Use(tube(name))]);
    }
    for (client, _) in &clients {
        client.receive().await;
    }
    for (client, name) in &clients {
        client.send([Request::StatsTube(tube(name))]);
    }
    for (client, name) in &clients {
        let stats = client.receive().await;
        assert!(stats.contains(name), "{stats}");
        assert!(stats.contains("using: 2,"), "{stats}");
    }
    cluster.shutdown().await;
}
