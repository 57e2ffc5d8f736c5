//! Tests of whole nodes that bootstrap, join and leave a cluster. See design 12.

#[allow(unreachable_pub, missing_docs)]
mod cluster;
mod upgrading;

use tokio_stream::StreamExt as _;
use trellis_node::membership::{FatalError, Identity as _};
use trellis_queue::FEATURE_LEVEL;
use trellis_rpc::{
    ChannelKind, ClusterId, Identity, Peers, SharedIdentity,
    pb::{self, forward_downstream::FromLeader, forward_end::Reason, forward_upstream::ToLeader},
};
use trellis_types::NodeId;

use cluster::{Cluster, SHORT_LEASE};

#[test]
fn a_single_node_bootstraps_at_once_and_keeps_its_data() {
    let mut cluster = Cluster::new(&["n1"]);
    cluster.start("n1");
    cluster.wait_ready(&["n1"]);
    let before = cluster.status("n1");
    assert_eq!(before.role, "leader");
    assert!(before.members[0].voter && before.members.len() == 1);
    assert_eq!(cluster.put("n1", "letter"), 1);

    cluster.kill("n1");
    cluster.start("n1");
    cluster.wait_ready(&["n1"]);
    let after = cluster.status("n1");
    assert_eq!((after.cluster, after.node), (before.cluster, before.node));
    assert_eq!(after.jobs, 1);
    assert_ne!(
        after.origin, before.origin,
        "the restart opens a new incarnation"
    );
    assert_eq!(
        cluster.put("n1", "another"),
        2,
        "job IDs continue after the restart"
    );
}

#[test]
fn three_nodes_bootstrap_only_when_all_are_running() {
    let mut cluster = Cluster::new(&["n1", "n2", "n3"]);
    cluster.start("n1");
    cluster.start("n2");
    cluster.wait("n1 waits for n3", |cluster| {
        let n3 = cluster.address("n3");
        let status = cluster.status("n1");
        (status.stage == "forming" && status.waits_for?.contains(&n3)).then_some(())
    });
    cluster.wait("n2 waits for n1", |cluster| {
        cluster
            .status("n2")
            .waits_for?
            .contains("waiting for n1 to form")
            .then_some(())
    });
    let members = cluster.node("n1").cluster().clone();
    let health = members.health();
    assert!(health.live && health.started && !health.ready, "{health:?}");
    let refused = cluster.block_on("n1", members.snapshot_and_wait());
    assert!(
        refused.is_err_and(
            |refused| refused.retryable && refused.reason.contains("not part of a cluster")
        ),
        "there is no state to write"
    );
    assert_eq!(
        cluster.status("n1").disk,
        None,
        "the disk has not been measured yet"
    );

    cluster.start("n3");
    cluster.wait_ready(&["n1", "n2", "n3"]);
    let clusters = ["n1", "n2", "n3"].map(|name| cluster.status(name).cluster);
    assert!(clusters[0].is_some() && clusters.iter().all(|cluster| *cluster == clusters[0]));
    for (expected_id, name) in (1..).zip(["n2", "n3", "n1"]) {
        assert_eq!(cluster.put(name, "letter"), expected_id);
    }
    cluster.wait_equal(&["n1", "n2", "n3"]);
}

#[test]
fn a_cluster_survives_the_restart_of_any_and_of_all() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.put("n1", "first");

    let leader = cluster.wait_leader(&all);
    cluster.kill(&leader);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    cluster.wait_leader(&others);
    cluster.put(others[0], "second");
    cluster.start(&leader);
    cluster.wait_ready(&all);
    cluster.wait_equal(&all);

    cluster.kill_all();
    cluster.start_all();
    cluster.wait_ready(&all);
    assert_eq!(cluster.put("n2", "third"), 3);
    cluster.wait_equal(&all);
    assert_eq!(cluster.status("n3").jobs, 3);
}

#[test]
fn a_node_does_not_participate_before_a_majority_has_responded() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.kill_all();

    cluster.start("n2");
    cluster.wait("n2 names whom it waits for", |cluster| {
        let reason = cluster.status("n2").waits_for?;
        (reason.contains("n1 at") && reason.contains("n3 at") && reason.contains("refused"))
            .then_some(())
    });
    assert_eq!(cluster.status("n2").role, "stopped");
    assert_eq!(cluster.status("n2").stage, "hello");
    cluster.start("n3");
    cluster.wait_ready(&["n2", "n3"]);
}

#[test]
fn a_wiped_node_gets_a_new_id_and_replaces_the_dead_voter() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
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
    let invited = cluster.block_on("n1", members.add_member(&address));
    assert!(invited.is_ok(), "{invited:?}");
    cluster.wait_ready(&["n1", "n2"]);
    cluster.wait("n2 votes", |cluster| {
        let members = cluster.status("n1").members;
        let n2 = members.iter().find(|member| member.name == "n2")?;
        n2.voter.then_some(())
    });
}

#[test]
fn a_removed_node_stops() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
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
fn a_node_with_a_stale_directory_stops_at_every_start() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let copy = cluster.dir("n3").identity.copy();
    let older = copy.copy();
    cluster.kill("n3");
    cluster.start("n3");
    cluster.wait_ready(&all);

    cluster.kill("n3");
    cluster.restore_identity("n3", copy);
    for _ in 0..3 {
        cluster.start("n3");
        let members = cluster.node("n3").cluster().clone();
        let error = cluster.block_on("n3", members.stopped());
        assert!(error.to_string().contains("outdated copy"), "{error}");
        cluster.kill("n3");
    }

    // After a restart of all nodes, only the epoch can reveal the stale copy.
    cluster.kill_all();
    cluster.restore_identity("n3", older);
    cluster.start_all();
    let members = cluster.node("n3").cluster().clone();
    let error = cluster.block_on("n3", members.stopped());
    assert!(error.to_string().contains("it has run"), "{error}");
    cluster.wait_ready(&["n1", "n2"]);
}

/// The node's epoch is current, but its disk has lost entries that it acknowledged.
#[test]
fn a_disk_that_lost_acknowledged_entries_is_noticed_by_the_others() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.kill("n3");
    let (log, state) = cluster.copy_storage("n3");
    cluster.start("n3");
    cluster.wait_ready(&all);
    for _ in 0..3 {
        cluster.put("n1", "letter");
    }
    cluster.wait_equal(&all);
    // Wait until n1 has a report from n3 that covers these entries.
    let applied = cluster.status("n1").applied;
    cluster.wait("n3's report", |cluster| {
        let members = cluster.status("n1").members;
        let n3 = members.into_iter().find(|member| member.name == "n3")?;
        (n3.applied? >= applied).then_some(())
    });
    cluster.kill("n3");
    cluster.restore_storage("n3", log, state);
    cluster.start("n3");
    let members = cluster.node("n3").cluster().clone();
    let error = cluster.block_on("n3", members.stopped());
    assert!(error.to_string().contains("it has log index"), "{error}");
}

/// This simulates a cloned machine that runs at the same time as the original.
#[test]
fn a_duplicate_of_a_running_node_stops_without_an_election() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.put("n1", "letter");

    for original in all {
        let leader = cluster.wait_leader(&all);
        let term = cluster.status(&leader).term;
        let copy = format!("copy of {original}");
        cluster.clone_host(original, &copy);
        cluster.start(&copy);
        let members = cluster.node(&copy).cluster().clone();
        let error = cluster.block_on(&copy, members.stopped()).to_string();
        assert!(
            error.contains(&cluster.address(original)) && error.contains("--new-cluster"),
            "{error}"
        );
        cluster.kill(&copy);
        assert_eq!(cluster.status(&leader).term, term, "{original} was copied");
        // The copy must also fail while the original is down. The original has incremented its epoch, which the peers
        // learn from its next report.
        let copy_seen_at = std::time::Instant::now();
        for other in all.into_iter().filter(|other| *other != original) {
            cluster.wait("a report since then", |cluster| {
                let mut members = cluster.status(other).members.into_iter();
                let age = members
                    .find(|member| member.name == original)?
                    .report_age_ms?;
                (u128::from(age) < copy_seen_at.elapsed().as_millis()).then_some(())
            });
        }
        cluster.kill(original);
        cluster.start(&copy);
        let members = cluster.node(&copy).cluster().clone();
        let error = cluster.block_on(&copy, members.stopped()).to_string();
        assert!(error.contains("outdated copy"), "{error}");
        cluster.kill(&copy);
        cluster.start(original);
        cluster.wait_ready(&all);
    }
    cluster.put("n2", "another");
    cluster.wait_equal(&all);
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
    let mut cluster = Cluster::new(&all);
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
        // In the first round, kill the leader as soon as the learner exists. In later rounds, wait until the leader
        // reports what the learner is waiting for, or has replaced the voter.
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
fn a_directory_of_another_cluster_is_refused_with_both_ids() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    let mut other = Cluster::new(&all);
    cluster.start_all();
    other.start_all();
    cluster.wait_ready(&all);
    other.wait_ready(&all);
    let (ours, theirs) = (cluster.status("n1").cluster, other.status("n1").cluster);
    let (ours, theirs) = (ours.unwrap_or_default(), theirs.unwrap_or_default());
    cluster.kill("n3");
    other.kill_all();
    cluster.swap_dir("n3", &mut other);
    cluster.start("n3");
    cluster.wait("both ids", |cluster| {
        let reason = cluster.status("n3").waits_for?;
        (reason.contains(&ours) && reason.contains(&theirs)).then_some(())
    });
    assert_eq!(cluster.status("n3").role, "stopped");
}

#[test]
fn a_directory_cannot_be_used_under_another_name() {
    let mut cluster = Cluster::new(&["n1"]);
    let mut other = Cluster::new(&["n2"]);
    cluster.start("n1");
    cluster.wait_ready(&["n1"]);
    cluster.kill("n1");
    let identity = cluster.dir("n1").identity.copy();
    other.restore_identity("n2", identity);
    let refused = other.try_start("n2").err().map(|error| error.to_string());
    assert!(refused.is_some_and(|text| text.contains("\"n1\"") && text.contains("\"n2\"")));
}

#[test]
fn leadership_is_transferred_on_request_and_by_drain() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let first = cluster.wait_leader(&all);
    let to = all.into_iter().find(|name| *name != first).unwrap_or("n1");
    let via = all
        .into_iter()
        .find(|name| *name != first && *name != to)
        .unwrap_or("n1");
    let members = cluster.node(via).cluster().clone();
    let moved = cluster.block_on(via, members.transfer_leader(Some(to)));
    assert!(moved.is_ok(), "{moved:?}");
    assert_eq!(cluster.wait_leader(&all), to);

    cluster.put(to, "letter");
    let members = cluster.node(to).cluster().clone();
    cluster.block_on(to, members.drain());
    let health = members.health();
    assert!(
        health.draining && !health.ready && health.live,
        "{health:?}"
    );
    let rest: Vec<&str> = all.into_iter().filter(|name| *name != to).collect();
    cluster.wait_leader(&rest);
    cluster.put(rest[0], "another");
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

/// Without the fast election (design 14), a follower would campaign only after the leader lease of 900 ms and an
/// election timeout of at least 500 ms.
#[test]
fn a_killed_leader_is_replaced_before_its_lease_runs_out() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let mut gaps = Vec::new();
    for _ in 0..5 {
        let leader = cluster.wait_leader(&all);
        let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
        cluster.put(others[0], "before");
        cluster.kill(&leader);
        let start = std::time::Instant::now();
        cluster.put(others[0], "after");
        gaps.push(start.elapsed().as_millis());
        cluster.start(&leader);
        cluster.wait_ready(&all);
    }
    gaps.sort_unstable();
    println!("gaps in ms: {gaps:?}");
    assert!(gaps[0] < 900, "the quickest of {gaps:?}");
    cluster.wait_equal(&all);
    assert_eq!(cluster.status("n1").jobs, 10);
}

/// See design 10.7.
#[test]
fn a_leader_with_a_stalled_log_transfers_leadership() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let slow = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != slow).collect();
    cluster.dir(&slow).log.hold_syncs(true);
    cluster.put(others[0], "the others are a majority");
    let next = cluster.wait("another leader", |cluster| {
        let leader = cluster.status(others[0]).leader?;
        (leader != slow).then_some(leader)
    });
    cluster.dir(&slow).log.hold_syncs(false);
    cluster.put(&next, "letter");
    cluster.wait_equal(&all);
}

/// Otherwise the first clients would get the behavior of older levels. For example, a job assigned to a disconnected
/// worker would count as an attempt.
#[test]
fn a_new_cluster_accepts_no_client_before_it_has_its_feature_level() {
    for all in [&["n1"][..], &["n1", "n2", "n3"]] {
        let mut cluster = Cluster::new(all);
        cluster.start_all();
        let level = cluster.wait("a node lets clients in", |cluster| {
            let open = all.iter().map(|name| cluster.status(name));
            let mut open = open.filter(|status| status.doors_open);
            Some(open.next()?.feature_level)
        });
        assert_eq!(level, FEATURE_LEVEL, "of {} nodes", all.len());
    }
}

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

#[test]
fn a_node_bound_to_an_abandoned_cluster_bootstraps_after_unbind() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    // n2 is bound from an earlier bootstrap, whose initializer has since lost its data directory.
    let abandoned = ClusterId(7);
    let bound = cluster.dir("n2").identity.bind(abandoned);
    assert!(bound.is_ok(), "{bound:?}");
    cluster.start_all();
    cluster.wait("n1 names who is in the way", |cluster| {
        let reason = cluster.status("n1").waits_for?;
        (reason.contains("n2 is bound to cluster") && reason.contains("member unbind"))
            .then_some(())
    });
    cluster.wait("n2 takes part", |cluster| {
        (cluster.status("n2").stage == "hello").then_some(())
    });

    // n2 has already sent hellos as a node of that cluster, so unbinding stops it and it must restart.
    let members = cluster.node("n2").cluster().clone();
    let unbound = cluster.block_on("n2", members.unbind());
    assert!(unbound.is_ok(), "{unbound:?}");
    let error = cluster.block_on("n2", members.stopped());
    assert!(matches!(error, FatalError::Unbound), "{error}");
    cluster.kill("n2");
    cluster.start("n2");

    cluster.wait_ready(&all);
    let clusters = all.map(|name| cluster.status(name).cluster);
    assert!(clusters.iter().all(|cluster| *cluster == clusters[0]));
    assert_ne!(clusters[0], Some(abandoned.to_string()), "another cluster");
}

#[test]
fn only_a_bound_node_without_a_log_can_be_unbound() {
    let mut cluster = Cluster::new(&["n1", "n2", "n3"]);
    cluster.start("n2");
    let members = cluster.node("n2").cluster().clone();
    let refused = cluster.block_on("n2", members.unbind());
    assert!(refused.is_err_and(|refused| refused.reason.contains("not bound")));
    let mut single = Cluster::new(&["n1"]);
    single.start("n1");
    single.wait_ready(&["n1"]);
    let members = single.node("n1").cluster().clone();
    let refused = single.block_on("n1", members.unbind());
    assert!(refused.is_err_and(|refused| refused.reason.contains("member of cluster")));
}

/// Batches that one node sent for another's incarnation could create or fill a gap in its batch numbers.
#[test]
fn a_node_can_open_a_forward_stream_only_for_its_own_incarnation() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    let id = |name: &str| {
        let id = u64::from_str_radix(&cluster.status(name).node, 16);
        NodeId(id.unwrap_or_else(|error| panic!("{error}")))
    };
    let status = cluster.status(&leader);
    let cluster_id = status.cluster.as_deref().and_then(ClusterId::parse);
    let client = Peers::new(SharedIdentity::new(Identity {
        cluster: cluster_id.unwrap_or_else(|| panic!("{status:?}")),
        node: id(others[0]),
    }));
    let open = |node: NodeId| pb::ForwardUpstream {
        to_leader: Some(ToLeader::Open(pb::ForwardOpen {
            incarnation: Some(pb::IncarnationId {
                node: node.0,
                epoch: 1_000,
            }),
            term: status.term,
        })),
    };
    let first_response = |node: NodeId| {
        cluster.block_on(&leader, async {
            let upstream = tokio_stream::once(open(node)).chain(tokio_stream::pending());
            let mut peer = client
                .peer_client(id(&leader), &cluster.address(&leader), ChannelKind::Forward)
                .unwrap_or_else(|status| panic!("{status}"));
            let downstream = peer.forward(upstream).await;
            let mut downstream = downstream
                .unwrap_or_else(|status| panic!("{status}"))
                .into_inner();
            let response = downstream.message().await;
            response.unwrap_or_else(|status| panic!("{status}"))
        })
    };
    let refused = first_response(id(others[1])).and_then(|response| response.from_leader);
    let is_reset =
        matches!(&refused, Some(FromLeader::End(end)) if end.reason == i32::from(Reason::Reset));
    assert!(is_reset, "{refused:?}");
    let accepted = first_response(id(others[0])).and_then(|response| response.from_leader);
    assert!(
        matches!(accepted, Some(FromLeader::Ping(_))),
        "{accepted:?}"
    );
}

/// Otherwise a load balancer would keep sending clients to a node that can only return errors.
#[test]
fn a_leader_without_a_majority_stops_being_ready_and_its_status_says_why() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::new(&all);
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
    let mut cluster = Cluster::new(&all);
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
    cluster.wait("that is told apart", |cluster| {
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
