//! Kills the leader, or all nodes, under load. `TRELLIS_ROUNDS` sets how often each test repeats.

use std::time::{Duration, Instant};

use trellis_testkit::{
    Client, Load, Roles, assert_latency_below, print_summary,
    process::{Cluster, Timers},
    rounds,
};
use trellis_types::{JobId, Priority, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a valid name")
}

/// Checks P4: clients of the surviving nodes see no error, and keep their reservations and blocked
/// reserves.
#[test]
fn the_leader_dies_and_clients_of_other_nodes_only_see_a_pause() {
    let mut gaps = Vec::new();
    for round in 0..rounds(2) {
        let cluster = start_cluster();
        let roles = Roles::discover(&cluster);
        let survivors: Vec<_> = roles
            .followers
            .iter()
            .map(|node| cluster.address(*node))
            .collect();

        // A reservation on one follower and a blocked reserve on the other must both survive the
        // failover.
        let mut holder = Client::for_tube(survivors[0], &tube("held")).expect("a client");
        let reserved_job = holder.put("held", 0).expect("a put");
        assert_eq!(
            holder.reserve(5).expect("a reserve"),
            Some((reserved_job, "held".into()))
        );
        let mut waiter = Client::for_tube(survivors[1], &tube("quiet")).expect("a client");
        waiter.send(&Request::Reserve).expect("sent");

        let load = Load::start(&survivors, "load", 4, 4).expect("clients");
        load.wait_for_puts(500);
        let killed_at = Instant::now();
        cluster.kill(roles.leader).expect("the node was running");
        load.wait_for_puts(500);
        let ledger = load.finish();

        let gap = ledger.longest_gap_since(killed_at);
        println!(
            "round {round}: {} puts, gap {} ms",
            ledger.acknowledged.len(),
            gap.as_millis()
        );
        gaps.push(gap);
        ledger.assert_no_error();
        ledger.assert_each_delivered_once();
        let others = roles.followers.iter().zip(&survivors);
        let others: Vec<_> = others.map(|(node, address)| (*node, *address)).collect();
        assert_ne!(Roles::discover_among(&others).leader, roles.leader);

        holder
            .expect_reply(&Request::Delete(reserved_job), &Reply::Deleted)
            .expect("the reservation survived");
        let mut producer = Client::for_tube(survivors[0], &tube("quiet")).expect("a client");
        let job = producer.put("at last", 0).expect("a put");
        let body = "at last".into();
        assert_eq!(
            waiter.receive().expect("the blocked reserve survived"),
            Reply::Reserved { job, body }
        );
    }
    let (_, longest) = print_summary("gap after kill -9 of the leader", &mut gaps);
    // A failover should pause writes for at most one second. This bound is looser because it
    // applies to the slowest round. The tests of `trellis-node` check the pause in simulated time,
    // independent of the machine's speed.
    assert_latency_below(longest, Duration::from_secs(5));
}

/// Checks P1: no acknowledged job is lost when the processes of all nodes are killed at once.
#[test]
fn all_nodes_die_at_once_and_nothing_acknowledged_is_missing() {
    for round in 0..rounds(1) {
        let mut cluster = start_cluster();
        let addresses: Vec<_> = (0..cluster.nodes())
            .map(|node| cluster.address(node))
            .collect();

        // Prepare a deleted, a buried and a delayed job. These states do not depend on a
        // connection.
        let states = tube("states");
        let mut client = Client::for_tube(addresses[0], &states).expect("a client");
        let mut put = |body: &str, delay| client.put(body, delay).expect("a put");
        let [deleted, buried, delayed] =
            [put("deleted", 0), put("buried", 0), put("delayed", 3600)];
        for job in [deleted, buried] {
            assert_eq!(
                client
                    .reserve(5)
                    .expect("a reserve")
                    .map(|reserved| reserved.0),
                Some(job)
            );
        }
        let priority = Priority(7);
        client
            .expect_reply(&Request::Delete(deleted), &Reply::Deleted)
            .expect("a delete");
        client
            .expect_reply(
                &Request::Bury {
                    job: buried,
                    priority,
                },
                &Reply::Buried,
            )
            .expect("a bury");

        let load = Load::start(&addresses, "load", 4, 0).expect("clients");
        load.wait_for_puts(1000);
        cluster.kill_all_and_restart().expect("the nodes restart");
        let ledger = load.finish();

        let mut client = Client::for_tube(cluster.address(1), &tube("load")).expect("a client");
        let stats = client
            .statistics(&Request::StatsTube(tube("load")))
            .expect("statistics");
        let ready_count: usize = stats["current-jobs-ready"].parse().expect("a number");
        println!(
            "round {round}: {} puts acknowledged, {} unknown, {ready_count} ready",
            ledger.acknowledged.len(),
            ledger.unknown.len()
        );
        assert_eq!(stats["total-jobs"], ready_count.to_string());

        // Each job is delivered once and in ID order, and no acknowledged job is missing.
        let mut last_id = JobId(0);
        let mut bodies = std::collections::BTreeSet::new();
        for _ in 0..ready_count {
            let (job, body) = client
                .reserve(5)
                .expect("a reserve")
                .expect("as many jobs as the statistics report");
            assert!(job > last_id, "{job:?} after {last_id:?}");
            last_id = job;
            if let Some(id) = ledger.acknowledged.get(&body) {
                assert_eq!(*id, job, "the acknowledged ID of {body}");
            } else {
                assert!(ledger.unknown.contains(&body), "no client put {body}");
            }
            assert!(bodies.insert(body), "{job:?} was delivered twice");
            client
                .expect_reply(&Request::Delete(job), &Reply::Deleted)
                .expect("a delete");
        }
        let missing: Vec<_> = ledger
            .acknowledged
            .keys()
            .filter(|body| !bodies.contains(*body))
            .collect();
        assert!(missing.is_empty(), "acknowledged and missing: {missing:?}");
        assert_eq!(client.reserve(0).expect("a reserve"), None);

        let mut client = Client::for_tube(cluster.address(2), &states).expect("a client");
        client
            .expect_reply(&Request::Peek(deleted), &Reply::NotFound)
            .expect("a deleted job stays deleted");
        for (job, state) in [(buried, "buried"), (delayed, "delayed")] {
            let stats = client
                .statistics(&Request::StatsJob(job))
                .expect("statistics");
            assert_eq!(stats["state"], state);
        }
        let next = client.put("the next", 0).expect("a put");
        assert!(
            next > last_id,
            "IDs must keep increasing: {next:?} after {last_id:?}"
        );
    }
}

fn start_cluster() -> Cluster {
    Cluster::builder()
        .timers(Timers::Production)
        .nodes(3)
        .start()
        .expect("a cluster")
}
