//! Tests of node failures, partitions and restarts. Clients of the other nodes must see only a
//! pause.

use std::time::Duration;

use tokio::time::Instant;
use trellis_harness::{
    client::{Client, POLL, RESERVE, delete, put, put_with, tube},
    data_planes::{Cluster, eventually},
};
use trellis_node::NodeSettings;
use trellis_types::{JobId, NodeId};
use trellis_wire::beanstalk::Request;

/// Settings with a short node lease. They are for tests on tokio's paused clock, where a busy
/// machine cannot make the lease expire.
fn short_lease() -> NodeSettings {
    NodeSettings {
        node_lease: Duration::from_secs(4),
        ..NodeSettings::default()
    }
}

/// Waits until node `id` has applied exactly one blocked reserve.
async fn wait_for_blocked_reserve(cluster: &Cluster, id: u64) {
    eventually("wait", || {
        match cluster.with_machine(id, |machine| machine.server().waiting) {
            1 => Ok(()),
            count => Err(format!("{count} wait")),
        }
    })
    .await;
}

fn inserted_ids(replies: &[String]) -> Vec<u64> {
    replies
        .iter()
        .map(|reply| {
            let id = reply
                .strip_prefix("inserted ")
                .unwrap_or_else(|| panic!("unexpected reply {reply:?}"));
            id.parse().expect("an id")
        })
        .collect()
}

/// Puts ten jobs per round, waits for their replies, and returns the job IDs. Panics if a put
/// fails.
async fn put_rounds(client: &Client, rounds: usize) -> Vec<u64> {
    let mut job_ids = Vec::new();
    for _ in 0..rounds {
        client.send((0..10).map(|_| put("x")));
        job_ids.extend(inserted_ids(&client.receive_many(10).await));
    }
    job_ids
}

#[tokio::test(start_paused = true)]
async fn clients_of_followers_see_no_error_or_duplicate_when_the_leader_dies() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (client_a, client_b) = (cluster.client(others[0]), cluster.client(others[1]));
    let producer = tokio::spawn(async move {
        let mut job_ids = put_rounds(&client_a, 30).await;
        // Keep putting, so that the leader dies while puts are in flight.
        job_ids.extend(put_rounds(&client_a, 300).await);
        job_ids.len() as u64
    });
    client_b.send((0..10).map(|_| put("y")));
    inserted_ids(&client_b.receive_many(10).await);
    cluster.kill(leader).await;
    client_b.send((0..10).map(|_| put("y")));
    inserted_ids(&client_b.receive_many(10).await);
    let put = producer.await.expect("no panic");
    cluster.wait_for_convergence().await;
    let total = cluster.with_machine(others[0], |machine| machine.server().total_jobs);
    assert_eq!(total, put + 20);
    cluster.shutdown().await;
}

/// Checks how long clients wait during a failover (promise P4 in design 1). On Tokio's paused
/// clock, the wait is the sum of the failover's timers, whatever the machine's speed. An isolated
/// leader is a separate case, because it closes none of its streams.
#[tokio::test(start_paused = true)]
async fn clients_of_followers_pause_for_one_election_when_the_leader_dies_or_is_isolated() {
    // This allows up to 900 ms for the leader lease to expire, up to 900 ms for the election
    // timeout, and the rest for retry delays in Raft and in forwarding commands to the new leader.
    const PAUSE_MAX: Duration = Duration::from_millis(2_500);
    for is_killed in [true, false] {
        let mut cluster = Cluster::new(3).await;
        let leader = cluster.leader().await;
        let followers = (1..=3).filter(|id| *id != leader);
        let clients: Vec<_> = followers.map(|id| cluster.client(id)).collect();
        for client in &clients {
            put_rounds(client, 1).await;
        }
        let failed_at = Instant::now();
        if is_killed {
            cluster.kill(leader).await;
        } else {
            cluster.isolate(leader);
        }
        tokio::join!(put_rounds(&clients[0], 1), put_rounds(&clients[1], 1));
        let pause = failed_at.elapsed();
        println!("killed: {is_killed}, pause: {pause:?}");
        assert!(pause < PAUSE_MAX, "{pause:?}");
        cluster.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn reservations_and_blocked_reserves_survive_a_failover() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (worker, producer) = (cluster.client(others[0]), cluster.client(others[1]));
    assert_eq!(worker.call(put("held")).await, "inserted 1");
    assert_eq!(worker.call(RESERVE).await, "reserved 1 held");
    worker.send([RESERVE]);
    cluster.kill(leader).await;
    assert_eq!(producer.call(put("waited for")).await, "inserted 2");
    assert_eq!(worker.receive().await, "reserved 2 waited for");
    assert_eq!(
        worker.call(delete(1)).await,
        "Deleted",
        "the reservation survived"
    );
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_ttr_continues_through_an_election() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (holder, waiter) = (cluster.client(others[0]), cluster.client(others[1]));
    let put_at = Instant::now();
    assert_eq!(holder.call(put_with("x", 0, 4)).await, "inserted 1");
    assert_eq!(holder.call(RESERVE).await, "reserved 1 x");
    let reserved_at = Instant::now();
    waiter.send([RESERVE]);
    cluster.kill(leader).await;
    assert_eq!(waiter.receive().await, "reserved 1 x");
    assert!(
        put_at.elapsed() >= Duration::from_secs(4),
        "{:?}",
        put_at.elapsed()
    );
    // The upper limit allows for an election just as the TTR ends.
    assert!(
        reserved_at.elapsed() < Duration::from_secs(8),
        "{:?}",
        reserved_at.elapsed()
    );
    cluster.shutdown().await;
}

/// A lagging node may apply a reservation after it has expired and the job has been deleted.
/// Replies follow the order of the log, so the node can only close the session.
#[tokio::test(start_paused = true)]
async fn a_lagging_node_does_not_report_a_reservation_that_has_ended() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (lagging, worker) = (cluster.client(others[0]), cluster.client(others[1]));
    lagging.send([RESERVE]);
    wait_for_blocked_reserve(&cluster, leader).await;
    // Cut the links from both other nodes, so that nothing arrives even if the leader changes.
    cluster.cut(leader, others[0]);
    cluster.cut(others[1], others[0]);
    assert_eq!(
        worker.call(put_with("x", 0, 1)).await,
        "inserted 1",
        "the same entry assigns the job to the blocked reserve"
    );
    assert_eq!(worker.call(RESERVE).await, "reserved 1 x", "after its TTR");
    assert_eq!(worker.call(delete(1)).await, "Deleted");
    assert_eq!(
        lagging.unread_replies(),
        [""; 0],
        "nothing has reached the lagging node"
    );
    cluster.heal();
    assert_eq!(lagging.receive().await, "closed: Fenced");
    worker.send([delete(1), POLL]);
    assert_eq!(worker.receive_many(2).await, ["NotFound", "TimedOut"]);
    cluster.wait_for_convergence().await;
    cluster.shutdown().await;
}

/// This test uses the real clock. On the paused clock, the producers would finish during the test's
/// first wait, and the transfers would run without load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leadership_transfer_under_load_loses_and_duplicates_nothing() {
    let mut cluster = Cluster::on_threads(3).await;
    let clients: Vec<_> = (1..=3).map(|id| cluster.client(id)).collect();
    let producers: Vec<_> = clients
        .into_iter()
        .map(|client| tokio::spawn(async move { put_rounds(&client, 100).await.len() as u64 }))
        .collect();
    let mut leaders = vec![cluster.leader().await];
    for _ in 0..3 {
        let leader = leaders[leaders.len() - 1];
        let consensus = &cluster.node(leader).consensus;
        let before = *consensus.role().borrow();
        // The transfer is refused if the leader has changed in the meantime.
        if consensus
            .transfer_leader(NodeId(leader % 3 + 1))
            .await
            .is_ok()
        {
            eventually("end of its leadership", || {
                let role = *consensus.role().borrow();
                let has_ended =
                    role.leader_term().is_none() || role.leader_term() > before.leader_term();
                has_ended
                    .then_some(())
                    .ok_or_else(|| format!("{:?}", cluster.roles()))
            })
            .await;
        }
        leaders.push(cluster.leader().await);
    }
    assert!(
        leaders.iter().any(|node| *node != leaders[0]),
        "always led by {leaders:?}"
    );
    let mut put_count = 0;
    for task in producers {
        put_count += task.await.expect("no panic");
    }
    cluster.wait_for_convergence().await;
    assert_eq!(
        cluster.with_machine(1, |machine| machine.server().total_jobs),
        put_count
    );
    cluster.shutdown().await;
}

/// Without a majority, no request gets a wrong reply (P6), and after a short outage all of them
/// complete.
#[tokio::test(start_paused = true)]
async fn all_requests_complete_after_three_seconds_without_a_majority() {
    let mut cluster = Cluster::new(3).await;
    let clients: Vec<_> = (1..=3).map(|id| cluster.client(id)).collect();
    for client in &clients {
        client.call(put("before")).await;
    }
    let (reader, poller) = (cluster.client(1), cluster.client(2));
    poller.call(Request::Watch(tube("empty"))).await;
    poller.call(Request::Ignore(tube("default"))).await;
    cluster.isolate_all();
    reader.send([Request::Peek(JobId(99))]);
    poller.send([POLL]);
    for client in &clients {
        client.send([put("during"), RESERVE]);
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    for client in clients.iter().chain([&reader, &poller]) {
        assert_eq!(
            client.unread_replies(),
            [""; 0],
            "no reply is sent without a majority"
        );
    }
    cluster.heal();
    assert_eq!(reader.receive().await, "NotFound");
    assert_eq!(poller.receive().await, "TimedOut");
    for client in &clients {
        let replies = client.receive_many(2).await;
        assert!(replies[0].starts_with("inserted"), "{replies:?}");
        assert!(replies[1].starts_with("reserved"), "{replies:?}");
    }
    cluster.wait_for_convergence().await;
    assert_eq!(
        cluster.with_machine(1, |machine| machine.server().total_jobs),
        6
    );
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_commands_fail_and_the_node_fences_itself() {
    let settings = NodeSettings {
        commit_timeout: Duration::from_secs(1),
        node_lease: Duration::from_secs(6),
        ..NodeSettings::default()
    };
    let mut cluster = Cluster::with_settings(3, settings).await;
    let follower = cluster.follower().await;
    let client = cluster.client(follower);
    assert_eq!(client.call(put("before")).await, "inserted 1");
    cluster.isolate_all();
    // The node closes its forward stream after two seconds without a ping, so the next put reaches
    // no leader. Tokio's paused clock fires timers in order, so the stream is closed by the time
    // this wait ends.
    eventually("silent leader", || {
        let age = cluster.node(follower).data_plane.leader_contact_age();
        match age {
            Some(age) if age < Duration::from_millis(2_100) => Err(format!("heard {age:?} ago")),
            _ => Ok(()),
        }
    })
    .await;
    assert_eq!(client.call(put("x")).await, "Draining");
    assert_eq!(client.receive().await, "closed: Fenced");
    cluster.wait_until_closed(follower).await;
    cluster.heal();
    cluster.wait_until_serving(follower).await;
    let new_client = cluster.client(follower);
    assert!(new_client.call(put("after")).await.starts_with("inserted"));
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_majority_serves_no_stale_read() {
    let settings = NodeSettings {
        commit_timeout: Duration::from_secs(1),
        ..short_lease()
    };
    let mut cluster = Cluster::with_settings(3, settings).await;
    let leader = cluster.leader().await;
    let isolated_client = cluster.client(leader);
    assert_eq!(isolated_client.call(put("before")).await, "inserted 1");
    cluster.isolate(leader);
    let new_leader = cluster.leader_other_than(leader).await;
    let client = cluster.client(new_leader);
    assert_eq!(client.call(delete(1)).await, "Deleted");
    let reply = isolated_client.call(Request::Peek(JobId(1))).await;
    assert!(
        reply == "InternalError" || reply == "closed: Fenced",
        "a stale read: {reply}"
    );
    cluster.wait_until_closed(leader).await;
    cluster.heal();
    cluster.wait_until_serving(leader).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_nodes_reservations_are_released_and_its_reserves_get_no_jobs() {
    let mut cluster = Cluster::with_settings(3, short_lease()).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (dead_node, live_node) = (others[0], others[1]);
    let (holder, waiter, client) = (
        cluster.client(dead_node),
        cluster.client(dead_node),
        cluster.client(live_node),
    );
    assert_eq!(holder.call(put("held")).await, "inserted 1");
    assert_eq!(holder.call(RESERVE).await, "reserved 1 held");
    waiter.send([RESERVE]);
    wait_for_blocked_reserve(&cluster, live_node).await;
    // Isolating the node models a failure in which it closes none of its streams.
    cluster.isolate(dead_node);
    eventually("suspension", || {
        let view =
            cluster.with_machine(live_node, |machine| machine.incarnation(NodeId(dead_node)));
        match view {
            Some(view) if view.suspended => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    assert_eq!(client.call(put("new")).await, "inserted 2");
    assert_eq!(
        client.call(RESERVE).await,
        "reserved 2 new",
        "the suspended reserve was skipped"
    );
    assert_eq!(
        client.call(RESERVE).await,
        "reserved 1 held",
        "the job returns when the node lease ends"
    );
    assert_eq!(holder.receive().await, "closed: Fenced");
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_opens_a_new_incarnation_and_ends_the_old_one() {
    let mut cluster = Cluster::new(3).await;
    let follower = cluster.follower().await;
    let old_client = cluster.client(follower);
    assert_eq!(old_client.call(put("held")).await, "inserted 1");
    assert_eq!(old_client.call(RESERVE).await, "reserved 1 held");
    let dead = cluster.kill(follower).await;
    cluster.restart(follower, dead).await;
    cluster.wait_until_serving(follower).await;
    let new_client = cluster.client(follower);
    assert_eq!(new_client.call(RESERVE).await, "reserved 1 held");
    cluster.wait_for_convergence().await;
    cluster.shutdown().await;
}

/// Writes entries and purges them on the other nodes, so that `lagging` needs a snapshot.
async fn purge_log_without(cluster: &Cluster, leader: u64, lagging: u64) {
    let producer = cluster.client(leader);
    // Write more entries than can already be in flight to the isolated node.
    for _ in 0..300 {
        assert!(producer.call(put("y")).await.starts_with("inserted"));
    }
    let target_index = *cluster.node(leader).consensus.applied().borrow();
    for id in (1..=3).filter(|id| *id != lagging) {
        let consensus = &cluster.node(id).consensus;
        eventually("applied puts", || match *consensus.applied().borrow() {
            index if index >= target_index => Ok(()),
            index => Err(format!("{index} of {target_index}")),
        })
        .await;
        consensus.trigger_snapshot().await;
        eventually("snapshot", || {
            let metrics = consensus.metrics();
            match metrics.snapshot {
                Some(position) if position.index >= target_index => Ok(()),
                _ => Err(format!("{metrics:?}")),
            }
        })
        .await;
        consensus.purge(target_index).await;
        eventually("purged log", || match consensus.metrics().purged {
            Some(index) if index >= target_index => Ok(()),
            other => Err(format!("{other:?} of {target_index}")),
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_waits_for_a_snapshot_opens_no_incarnation() {
    let mut cluster = Cluster::with_settings(3, short_lease()).await;
    let (leader, lagging) = (cluster.leader().await, cluster.follower().await);
    let dead = cluster.kill(lagging).await;
    purge_log_without(&cluster, leader, lagging).await;
    let epoch = |cluster: &Cluster| {
        let view = cluster.with_machine(leader, |machine| machine.incarnation(NodeId(lagging)));
        view.map(|view| view.highest_epoch)
    };
    let before = epoch(&cluster);
    // The node hears the leader and answers its pings, but its replies to Raft are held.
    cluster.raft.cut(NodeId(lagging), NodeId(leader));
    cluster.restart(lagging, dead).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(epoch(&cluster), before);
    cluster.heal();
    cluster.wait_until_serving(lagging).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn installing_a_snapshot_closes_the_sessions_of_the_node() {
    let mut cluster = Cluster::new(3).await;
    let (leader, lagging) = (cluster.leader().await, cluster.follower().await);
    let old_client = cluster.client(lagging);
    assert_eq!(old_client.call(put("x")).await, "inserted 1");
    cluster.isolate(lagging);
    purge_log_without(&cluster, leader, lagging).await;
    cluster.heal();
    assert_eq!(
        old_client.receive().await,
        "closed: Fenced",
        "the snapshot hides the replies to this session"
    );
    cluster.wait_until_serving(lagging).await;
    let new_client = cluster.client(lagging);
    assert_eq!(new_client.call(RESERVE).await, "reserved 1 x");
    cluster.wait_for_convergence().await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn cluster_time_does_not_decrease_when_all_nodes_restart() {
    let mut cluster = Cluster::new(3).await;
    let producer = cluster.client(1);
    assert_eq!(producer.call(put("x")).await, "inserted 1");
    let before = cluster.with_machine(1, |machine| machine.now());
    let mut dead = Vec::new();
    for id in 1..=3 {
        dead.push(cluster.kill(id).await);
    }
    for (id, dead) in (1..=3).zip(dead) {
        cluster.restart(id, dead).await;
    }
    for id in 1..=3 {
        cluster.wait_until_serving(id).await;
    }
    let worker = cluster.client(2);
    assert_eq!(worker.call(RESERVE).await, "reserved 1 x");
    let after = cluster.with_machine(2, |machine| machine.now());
    assert!(after >= before, "{before:?} {after:?}");
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_stopping_node_closes_its_sessions_gracefully() {
    let mut cluster = Cluster::new(3).await;
    let follower = cluster.follower().await;
    let (holder, waiter) = (cluster.client(follower), cluster.client(follower));
    assert_eq!(holder.call(put("held")).await, "inserted 1");
    assert_eq!(holder.call(RESERVE).await, "reserved 1 held");
    waiter.send([RESERVE]);
    wait_for_blocked_reserve(&cluster, follower).await;
    cluster
        .node(follower)
        .data_plane
        .close_sessions(Duration::from_secs(5))
        .await;
    assert_eq!(holder.receive().await, "closed: Drained");
    assert_eq!(waiter.receive().await, "closed: Drained");
    cluster.wait_until_closed(follower).await;
    let leader = cluster.leader().await;
    let other_worker = cluster.client(leader);
    assert_eq!(
        other_worker.call(RESERVE).await,
        "reserved 1 held",
        "the job returns after the shutdown"
    );
    cluster.shutdown().await;
}
