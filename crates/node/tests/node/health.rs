//! Tests of low disk space, readiness and the status.

use std::time::{Duration, Instant};

use trellis_cluster::{DiskThreshold, timeouts::LOAD_BALANCER_DELAY};
use trellis_harness::{
    Timers,
    nodes::{Cluster, SHORT_LEASE},
};
use trellis_types::limits;

#[test]
fn the_cluster_continues_without_a_node_that_is_low_on_disk() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let low = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != low).collect();
    cluster.dir(&low).disk.set_free(1 << 20);
    cluster.wait("it is left out, and leads no more", |cluster| {
        let status = cluster.status(&low);
        let leader = cluster.status(others[0]).leader?;
        (status.left_out && !status.ready && leader != low).then_some(())
    });
    cluster.put(others[0], "the others are a majority");
    cluster.wait("the others say who is short", |cluster| {
        let status = cluster.status(others[0]);
        (!status.puts_refused && status.short_of_disk == [low.as_str()]).then_some(())
    });

    cluster.dir(&low).disk.set_free(1 << 39);
    cluster.wait_ready(&all);
    cluster.wait_equal(&all);
}

#[test]
fn puts_are_refused_while_no_majority_has_space() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let job = cluster.put("n1", "before");
    for name in ["n2", "n3"] {
        cluster.dir(name).disk.set_free(1 << 20);
    }
    cluster.wait(
        "puts are refused everywhere, and it is said why",
        |cluster| {
            let refusal = |name| cluster.status(name).puts_refused_for;
            let names_both = |name| refusal(name).is_some_and(|refusal| refusal.contains("n2, n3"));
            all.into_iter().all(names_both).then_some(())
        },
    );
    cluster.wait_ready(&all);
    cluster.delete("n2", job);
    cluster.wait("n2 compacts", |cluster| {
        (cluster.dir("n2").disk.compactions() > 0).then_some(())
    });
    cluster.dir("n3").disk.set_free(1 << 39);
    cluster.wait("puts are taken again everywhere, without n2", |cluster| {
        let accepts_puts = |name| !cluster.status(name).puts_refused;
        (all.into_iter().all(accepts_puts) && cluster.status("n2").left_out).then_some(())
    });
    cluster.put("n3", "after");
}

const ALL: [&str; 3] = ["n1", "n2", "n3"];

fn set_free(cluster: &Cluster, bytes: u64) {
    for name in ALL {
        cluster.dir(name).disk.set_free(bytes);
    }
}

/// Starts a cluster whose disks have room for 30 kB of entries. Returns it with its leader and a
/// follower.
fn start_nearly_full() -> (Cluster, String, &'static str) {
    let mut cluster = Cluster::new(&ALL);
    set_free(&cluster, DiskThreshold::default().bytes + 90_000);
    cluster.start_all();
    cluster.wait_ready(&ALL);
    let leader = cluster.wait_leader(&ALL);
    cluster.wait("the leader's first check of all disks", |cluster| {
        (cluster.status(&leader).job_bytes_max < limits::JOB_BYTES_MAX_DEFAULT).then_some(())
    });
    let follower = if leader == "n1" { "n2" } else { "n1" };
    (cluster, leader, follower)
}

fn transfer_leadership(cluster: &Cluster, to: &str) {
    let handle = cluster.node(to).cluster().clone();
    let moved = cluster.block_on(to, handle.transfer_leader(Some(to)));
    assert!(moved.is_ok(), "{moved:?}");
    assert_eq!(cluster.wait_leader(&ALL), to);
}

#[test]
fn a_new_leader_limits_its_first_entries_to_the_free_space() {
    let (cluster, _, successor) = start_nearly_full();
    transfer_leadership(&cluster, successor);
    let put = cluster.try_put(successor, &"x".repeat(40_000));
    assert_eq!(put, Err("OutOfMemory".into()));
}

#[test]
fn a_leader_forgets_how_little_space_it_had_in_an_earlier_term() {
    let (cluster, first, successor) = start_nearly_full();
    transfer_leadership(&cluster, successor);
    // Wait until the former leader has recomputed its disk quota. Its status does not show the
    // quota, so cause a disk shortage, end it, and wait for the status to show each step.
    for (free, short_nodes) in [(1 << 20, 3), (1 << 39, 0)] {
        set_free(&cluster, free);
        cluster.wait("the former leader to check all disks", |cluster| {
            let status = cluster.status(&first);
            let is_current = status.short_of_disk.len() == short_nodes
                && status.puts_refused == (short_nodes > 0);
            is_current.then_some(())
        });
    }
    transfer_leadership(&cluster, &first);
    cluster.put(&first, &"x".repeat(40_000));
}

#[test]
fn health_says_when_only_this_node_refuses_puts() {
    let mut cluster = Cluster::new(&["n1"]);
    cluster.start_all();
    cluster.wait_ready(&["n1"]);
    let node = cluster.node("n1");
    let puts = || {
        let mut checks = node.cluster().health().checks.into_iter();
        checks.find(|check| check.name == "puts").expect("a check")
    };
    cluster.wait("puts are accepted", |_| {
        (puts().found == "accepted").then_some(())
    });

    node.drain_puts(true);
    assert!(puts().ok, "the node still serves workers");
    assert_eq!(puts().found, "refused: this node has received SIGUSR1");
}

#[test]
fn health_says_that_a_draining_node_accepts_puts_while_it_does() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Tolerant);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let followers: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    cluster.kill(followers[0]);
    let needed = followers[1];
    let wait_for_check = |cluster: &Cluster, expected: &str| {
        cluster.wait(expected, |_| {
            let mut checks = cluster.node(needed).cluster().health().checks.into_iter();
            checks.find(|check| check.name == "puts" && check.found == expected)
        })
    };

    let handle = cluster.node(needed).cluster().clone();
    cluster.block_on(needed, async {
        let limit = Duration::from_secs(600);
        handle.start_drain(trellis_node::cluster::DrainLimits {
            majority: limit,
            jobs: limit,
        });
    });
    wait_for_check(
        &cluster,
        "accepted from connected clients until the drain ends",
    );
    cluster.put(needed, "the cluster still needs this node");

    // The listeners stay open for a while without a majority, and an election may still succeed.
    cluster.kill(&leader);
    wait_for_check(&cluster, "not known yet");

    cluster.block_on(needed, cluster.node(needed).cluster().drain());
    wait_for_check(&cluster, "refused: this node is draining");
}

/// A producer that connects for each request may be between two of them when the drain begins.
#[test]
fn a_drain_waits_for_load_balancers_after_a_producer_has_left() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Tolerant);
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.put("n1", "the only request");

    let start = Instant::now();
    let node = cluster.node("n1");
    cluster.block_on(
        "n1",
        node.data_plane().drain_clients(Duration::from_secs(600)),
    );
    assert!(start.elapsed() >= LOAD_BALANCER_DELAY);
}

#[test]
fn a_new_leader_blames_no_healthy_voter() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    for next in all {
        cluster.wait("every voter counts", |cluster| {
            (cluster.status(next).assessment.failure_tolerance == Some(1)).then_some(())
        });
        let node = cluster.node(next);
        let assessment = cluster.block_on(next, async {
            let moved = node.cluster().transfer_leader(Some(next)).await;
            moved.expect("a healthy voter can lead");
            node.cluster().assess().await
        });
        let blames_none = assessment.voters.iter().all(|voter| voter.reason.is_none());
        assert!(blames_none, "{assessment:?}");
    }
}

/// Otherwise a load balancer would keep sending clients to a node that can only return errors.
#[test]
fn a_leader_without_a_majority_stops_being_ready_and_its_status_says_why() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.lease = SHORT_LEASE;
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    let members_with_lag = |name: &str| {
        let members = cluster.status(name).members.into_iter();
        members
            .filter(|member| member.lag.is_some())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        members_with_lag(&leader).len(),
        3,
        "the leader reports the lag of every member"
    );
    assert!(
        members_with_lag(others[0]).is_empty(),
        "a follower reports no lag"
    );
    let status = cluster.status(others[0]);
    assert!(status.ready && status.not_ready.is_empty(), "{status:?}");

    for name in &others {
        cluster.kill(name);
    }
    let checks = cluster.wait("the majority has been silent for a second", |cluster| {
        let checks = cluster.node(&leader).cluster().health().checks;
        let contact = checks.iter().find(|check| check.name == "leader")?;
        let age_ms: u64 = contact.found.rsplit(' ').nth(2)?.parse().ok()?;
        (age_ms > 1_000).then_some(checks)
    });
    for check in checks {
        if ["puts", "speed"].contains(&check.name) {
            assert_eq!(check.found, "not known yet", "{}", check.name);
        }
    }
    cluster.wait("it is not ready, and says why", |cluster| {
        let status = cluster.status(&leader);
        let reason = status.not_ready.join("; ");
        (!status.ready && !status.leads && reason.contains("waiting for the cluster")).then_some(())
    });
    cluster.wait("who is silent is not said to be sound", |cluster| {
        let members = cluster.status(&leader).members;
        let silent = members.iter().filter(|member| member.quarantined.is_none());
        (silent.count() == 2).then_some(())
    });
}

/// Checks how the status and a refused change describe members that are unreachable.
#[test]
fn status_and_errors_say_why_a_member_is_unreachable() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    let (via, victim) = (others[0], others[1]);
    let why_absent = |cluster: &Cluster, via: &str, member_name: &str| {
        let members = cluster.status(via).members.into_iter();
        members
            .filter(|member| member.name == member_name)
            .find_map(|member| member.why_absent)
    };
    cluster.kill(victim);
    for via in [via, &leader] {
        cluster.wait("the reason is known", |cluster| {
            why_absent(cluster, via, victim)?
                .contains("no process is listening")
                .then_some(())
        });
    }

    // Another program, such as an HTTP server, now listens on the member's peer port.
    let listener = std::net::TcpListener::bind(cluster.address(victim)).expect("the port is free");
    std::thread::spawn(move || {
        use std::io::{Read as _, Write as _};
        for mut client in listener.incoming().flatten() {
            let _ = client.read(&mut [0; 1024]);
            let _ = client.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n");
        }
    });
    cluster.wait("the condition is reported", |cluster| {
        why_absent(cluster, via, victim)?
            .contains("not a Trellis peer port")
            .then_some(())
    });
    let members = cluster.node(via).cluster().clone();
    let invited = cluster.block_on(via, members.add_member(&cluster.address(victim)));
    let refused = invited.expect_err("there is no node to invite").reason;
    assert!(refused.contains("expected its peer address"), "{refused}");

    cluster.kill(&leader);
    cluster.wait("advice names who is missing", |cluster| {
        let moved = cluster.block_on(via, members.transfer_leader(None));
        let refused = moved.expect_err("there is no leader").reason;
        let names =
            refused.contains(&format!("{leader} at")) && refused.contains(&format!("{victim} at"));
        (names && refused.contains("no majority")).then_some(())
    });
}

/// Starts three nodes and drains a follower. Returns the cluster and that follower.
fn start_with_drained_follower() -> (Cluster, &'static str) {
    let mut cluster = Cluster::with_timers(&ALL, Timers::Tolerant);
    cluster.start_all();
    cluster.wait_ready(&ALL);
    let leader = cluster.wait_leader(&ALL);
    let drained = if leader == "n1" { "n2" } else { "n1" };
    cluster.block_on(drained, cluster.node(drained).cluster().drain());
    (cluster, drained)
}

/// Waits until every running node lists exactly the members in `absent` as not present.
fn wait_absent(cluster: &Cluster, absent: &[&str]) {
    cluster.wait(&format!("all to miss only {absent:?}"), |cluster| {
        let agrees = |name: &String| {
            let members = cluster.status(name).members;
            let missing = members.iter().filter(|member| !member.present);
            missing.map(|member| &member.name).eq(absent)
        };
        cluster.running().iter().all(agrees).then_some(())
    });
}

#[test]
fn all_nodes_agree_that_a_drained_or_killed_voter_is_not_present() {
    let (mut cluster, victim) = start_with_drained_follower();
    wait_absent(&cluster, &[victim]);

    cluster.kill(victim);
    cluster.start(victim);
    wait_absent(&cluster, &[]);

    cluster.kill(victim);
    wait_absent(&cluster, &[victim]);
}

#[test]
fn the_tolerance_includes_a_drained_voter_unless_it_has_another_fault() {
    let (cluster, drained) = start_with_drained_follower();
    wait_absent(&cluster, &[drained]);
    let wait_for_tolerance = |tolerance| {
        cluster.wait(&format!("a tolerance of {tolerance}"), |cluster| {
            let agrees = |name| {
                let assessment = cluster.status(name).assessment;
                let only_drained_may_stop = assessment.voters.iter().all(|voter| {
                    let is_drained = voter.name == drained;
                    voter.counts != is_drained && voter.may_stop == is_drained
                });
                assessment.failure_tolerance == Some(tolerance) && only_drained_may_stop
            };
            ALL.into_iter().all(agrees).then_some(())
        });
    };
    wait_for_tolerance(1);

    cluster.dir(drained).disk.set_free(1 << 20);
    wait_for_tolerance(0);
}
