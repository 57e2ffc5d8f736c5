//! Tests of nodes that join, replace a member or are removed. See design 12.4.

use trellis_api::assessment::WarningKind;
use trellis_cluster::{
    DiskThreshold, FatalError, Identity as _, IdentityChange, testing::MemoryDisk,
};
use trellis_harness::{
    Timers,
    nodes::{Cluster, SHORT_LEASE},
};

#[test]
fn a_wiped_node_gets_a_new_id_and_replaces_the_dead_voter() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.lease = SHORT_LEASE;
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.put("n1", "letter");
    let leader = cluster.wait_leader(&all);
    let victim = all.into_iter().find(|name| *name != leader).unwrap_or("n1");
    let dead = cluster.status(victim).node;

    cluster.kill(victim);
    cluster.wipe(victim);
    cluster.start(victim);
    cluster.wait_ready(&all);
    let replacement = cluster.status(victim);
    assert_ne!(replacement.node, dead);
    let members = cluster.wait_voters(&leader, 3);
    assert!(members.iter().all(|member| member.node != dead));
    cluster.wait_equal(&all);
    assert_eq!(cluster.status(victim).jobs, 1);
}

#[test]
fn a_cluster_of_one_grows_to_three() {
    let mut cluster = Cluster::new(&["n1"]);
    cluster.start("n1");
    cluster.wait_ready(&["n1"]);
    cluster.put("n1", "letter");
    cluster.add_joining_host("n2", &["n1"]);
    cluster.start("n2");
    cluster.wait_ready(&["n1", "n2"]);
    // n3 joins through a follower.
    cluster.add_joining_host("n3", &["n2"]);
    cluster.start("n3");
    cluster.wait_ready(&["n1", "n2", "n3"]);
    cluster.wait_equal(&["n1", "n2", "n3"]);
    assert_eq!(cluster.status("n3").jobs, 1);
    assert_eq!(cluster.put("n3", "another"), 2);
}

#[test]
fn member_add_invites_a_node_that_waits() {
    let mut cluster = Cluster::new(&["n1"]);
    cluster.start("n1");
    cluster.wait_ready(&["n1"]);
    // n2 waits for an initial member that never starts.
    cluster.add_waiting_host("n2", "absent");
    let address = cluster.address("n2");
    let members = cluster.node("n1").cluster().clone();
    let absent = cluster.block_on("n1", members.add_member(&address));
    assert!(
        absent.is_err_and(|refused| refused.retryable),
        "n2 is not running yet"
    );
    cluster.start("n2");
    cluster.wait("n2 waits", |cluster| {
        let reason = cluster.status("n2").waits_for?;
        reason.contains("waiting for absent to form").then_some(())
    });
    assert_eq!(cluster.status("n1").members.len(), 1);
    // The operator need not use the address that the node advertises.
    let alias = address.replace("127.0.0.1", "localhost");
    let invited = cluster.block_on("n1", members.add_member(&alias));
    assert!(invited.is_ok(), "{invited:?}");
    cluster.wait_ready(&["n1", "n2"]);
    cluster.wait("n2 votes", |cluster| {
        let members = cluster.status("n1").members;
        let n2 = members.iter().find(|member| member.name == "n2")?;
        n2.voter.then_some(())
    });
}

#[test]
fn a_node_joins_only_if_it_responds_at_the_address_that_it_advertises() {
    let mut cluster = Cluster::with_timers(&["n1"], Timers::Tolerant);
    cluster.start("n1");
    cluster.wait_ready(&["n1"]);
    cluster.add_joining_host("n2", &["n1"]);
    cluster.move_listener("n2");
    cluster.start("n2");
    let cause = format!("n2 advertises the address {}", cluster.address("n2"));
    cluster.wait("n2 is refused", |cluster| {
        let reason = cluster.status("n2").waits_for?;
        reason.contains(&cause).then_some(())
    });
    assert_eq!(cluster.status("n1").members.len(), 1);

    cluster.kill("n2");
    cluster.advertise_listener("n2");
    cluster.start("n2");
    cluster.wait_ready(&["n1", "n2"]);
}

#[test]
fn a_removed_node_stops() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let followers: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    let (via, victim) = (followers[0], followers[1]);

    // Send the request to a follower, which forwards it to the leader.
    let members = cluster.node(via).cluster().clone();
    let refused = cluster.block_on(via, members.remove_member(victim, false));
    assert!(refused.is_err_and(|refused| refused.reason.contains("--force")));
    let removed = cluster.block_on(via, members.remove_member(victim, true));
    assert!(removed.is_ok(), "{removed:?}");

    let handle = cluster.node(victim).cluster().clone();
    let error = cluster.block_on(victim, handle.stopped());
    assert!(
        error.to_string().contains("removed from the cluster"),
        "{error}"
    );
    cluster.kill(victim);
    cluster.start(victim);
    let restarted = cluster.node(victim).cluster().clone();
    let error = cluster.block_on(victim, restarted.stopped());
    assert!(matches!(error, FatalError::Hello(_)), "{error}");
    let health = cluster.node(victim).cluster().health();
    assert!(
        health.live && !health.ready,
        "a removed node stays live until it is stopped"
    );
}

#[test]
fn a_removal_does_not_rely_on_a_voter_that_has_just_stopped() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Tolerant);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let followers: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    let members = cluster.node(&leader).cluster().clone();
    cluster.kill(followers[0]);
    let result = cluster.block_on(&leader, members.remove_member(followers[1], true));
    let reason = result.expect_err("a refusal").reason;
    assert!(reason.contains("restart the others first"), "{reason}");
    assert!(!cluster.status(followers[1]).draining);
}

#[test]
fn a_drained_voter_of_three_is_not_removed_without_force() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let drained = cluster.wait_leader(&all);
    let other = if drained == "n1" { "n2" } else { "n1" };
    cluster.block_on(&drained, cluster.node(&drained).cluster().drain());
    cluster.wait("the drained voter to be absent", |cluster| {
        let mut members = cluster.status(other).members.into_iter();
        members.find(|member| member.name == drained && !member.present)
    });
    let members = cluster.node(other).cluster().clone();
    let refusal = cluster.wait("a response of the leader", |cluster| {
        let result = cluster.block_on(other, members.remove_member(&drained, false));
        Some(result.expect_err("a refusal")).filter(|refusal| !refusal.retryable)
    });
    assert!(refusal.reason.contains("two voters"), "{refusal:?}");
}

#[test]
fn the_only_intact_copy_is_not_removed_without_force() {
    let all = ["n1", "n2"];
    let mut cluster = Cluster::new(&["n1"]);
    cluster.add_joining_host("n2", &["n1"]);
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.wait_voters("n1", 2);
    let members = cluster.node("n1").cluster().clone();
    cluster.dir("n1").disk.record_damage("a bad block");
    cluster.wait("the hand-over and the warning", |cluster| {
        let status = cluster.status("n2");
        let mut warnings = status.assessment.warnings.iter();
        (status.leads && warnings.any(|warning| warning.is(WarningKind::DataDamaged))).then_some(())
    });
    let result = cluster.block_on("n1", members.remove_member("n2", false));
    let reason = result.expect_err("a refusal").reason;
    assert!(reason.contains("only intact copy"), "{reason}");
    assert!(!cluster.status("n2").draining);
}

/// Starts five nodes, and applies `impair` to the disks of two followers. Returns the cluster, its
/// leader and its followers, of which the first two do not count.
fn start_with_two_bad_disks(impair: fn(&MemoryDisk)) -> (Cluster, String, Vec<&'static str>) {
    let all = ["n1", "n2", "n3", "n4", "n5"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let followers: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    for name in &followers[..2] {
        impair(&cluster.dir(name).disk);
    }
    cluster.wait("only the other three to count", |cluster| {
        let voters = cluster.status(&leader).assessment.voters;
        let is_bad = |name: &str| followers[..2].contains(&name);
        let is_judged = voters
            .iter()
            .all(|voter| voter.counts != is_bad(&voter.name));
        (voters.len() == all.len() && is_judged).then_some(())
    });
    (cluster, leader, followers)
}

/// Without a healthy voter, half of the disks would be low, and the cluster would refuse all puts.
#[test]
fn beside_two_low_disks_only_a_low_voter_is_removed() {
    // Disks that are barely low get a grace period, in which their nodes still serve clients.
    let (cluster, leader, followers) =
        start_with_two_bad_disks(|disk| disk.set_free(DiskThreshold::default().bytes - 1));
    let (low, healthy) = (followers[0], followers[2]);
    let members = cluster.node(&leader).cluster().clone();
    let result = cluster.block_on(&leader, members.remove_member(healthy, false));
    let reason = result.expect_err("a refusal").reason;
    assert!(reason.contains(&format!("without {healthy}")), "{reason}");
    assert!(!cluster.status(healthy).draining);
    cluster.put(healthy, "the refusal has changed nothing");

    let removed = cluster.block_on(&leader, members.remove_member(low, false));
    assert!(removed.is_ok(), "{removed:?}");
    cluster.wait_voters(&leader, 4);
}

#[test]
fn removing_a_healthy_voter_beside_two_damaged_ones_needs_force() {
    let (cluster, leader, followers) =
        start_with_two_bad_disks(|disk| disk.record_damage("a bad block"));
    let members = cluster.node(&leader).cluster().clone();
    let result = cluster.block_on(&leader, members.remove_member(followers[2], false));
    let reason = result.expect_err("a refusal").reason;
    assert!(
        reason.contains("has damaged data") && reason.contains("--force"),
        "{reason}"
    );

    let forced = cluster.block_on(&leader, members.remove_member(followers[2], true));
    assert!(forced.is_ok(), "{forced:?}");
}

#[test]
fn nodes_that_join_at_the_same_time_all_become_voters() {
    let mut cluster = Cluster::new(&["n1", "n2", "n3"]);
    cluster.start_all();
    cluster.wait_ready(&["n1", "n2", "n3"]);
    cluster.add_joining_host("n4", &["n1", "n2"]);
    cluster.add_joining_host("n5", &["n3"]);
    cluster.start("n4");
    cluster.start("n5");
    let all = ["n1", "n2", "n3", "n4", "n5"];
    cluster.wait_ready(&all);
    cluster.wait_voters("n1", 5);
    cluster.put("n5", "letter");
    cluster.wait_equal(&all);
}

/// The next leader completes an interrupted replacement.
#[test]
fn a_replacement_completes_after_the_leader_dies() {
    let all = ["n1", "n2", "n3", "n4", "n5"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.lease = SHORT_LEASE;
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.put("n1", "letter");
    for round in 0..3 {
        let leader = cluster.wait_leader(&all);
        let victim = all.into_iter().find(|name| *name != leader).unwrap_or("n1");
        let dead = cluster.status(victim).node;
        cluster.kill(victim);
        cluster.wipe(victim);
        cluster.start(victim);
        // In the first round, kill the leader as soon as the learner exists. In later rounds, wait
        // until the leader reports what the learner is waiting for, or has replaced the voter.
        cluster.wait("the newcomer", |cluster| {
            let status = cluster.status(&leader);
            let learner = status.members.iter().any(|member| !member.voter);
            let gone = status.members.iter().all(|member| member.node != dead);
            (learner && (round == 0 || !status.changes.is_empty()) || gone).then_some(())
        });
        cluster.kill(&leader);
        let rest: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
        cluster.wait_leader(&rest);
        cluster.start(&leader);
        cluster.wait_ready(&all);
        let members = cluster.wait_voters(&leader, 5);
        assert!(members.iter().all(|member| member.node != dead));
        cluster.put(victim, "letter");
    }
    cluster.wait_equal(&all);
}

#[test]
fn a_leader_is_removed_by_its_successor() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let members = cluster.node(&leader).cluster().clone();
    let removed = cluster.block_on(&leader, members.remove_member(&leader, true));
    assert!(removed.is_ok(), "{removed:?}");
    let error = cluster.block_on(&leader, members.stopped());
    assert!(error.to_string().contains("removed"), "{error}");
    let rest: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    cluster.wait_leader(&rest);
    cluster.put(rest[0], "letter");
    cluster.wait_equal(&rest);
}

#[test]
fn a_bound_node_that_found_no_cluster_at_first_still_joins() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.lease = SHORT_LEASE;
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.put("n1", "letter");

    // Bind the empty disk, as a join request that was refused would have. No peer is running, so to
    // n3 this looks like an unfinished bootstrap.
    let cluster_id = cluster
        .dir("n1")
        .identity
        .get()
        .cluster
        .expect("n1 is bound");
    cluster.kill_all();
    cluster.wipe("n3");
    let bound = cluster
        .dir("n3")
        .identity
        .update(IdentityChange::Bind(cluster_id));
    bound.expect("n3 is not bound yet");
    cluster.start("n3");
    cluster.wait("n3 to wait for a cluster that is being formed", |cluster| {
        (cluster.status("n3").stage == "hello").then_some(())
    });

    cluster.start("n1");
    cluster.start("n2");
    cluster.wait_ready(&all);
    cluster.wait_equal(&all);
    assert_eq!(cluster.status("n3").jobs, 1);
}
