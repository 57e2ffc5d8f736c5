//! Stories of nodes that form, leave and enter a cluster. Design 12.

#[allow(unreachable_pub, missing_docs)]
mod cluster;
mod upgrading;

use tokio_stream::StreamExt as _;
use trellis_node::membership::{Identity as _, NodeStop};
use trellis_queue::FEATURE_LEVEL;
use trellis_rpc::{
    ClusterId, Identity, Lane, Peers, SharedIdentity,
    pb::{self, forward_down::Down, forward_end::Reason, forward_up::Up},
};
use trellis_types::NodeId;

use cluster::{Cluster, SHORT_LEASE};

#[test]
fn a_node_with_no_members_configured_is_a_cluster_at_once_and_keeps_its_data() {
    let mut cluster = Cluster::of(&["n1"]);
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
    assert_ne!(after.origin, before.origin, "a new run");
    assert_eq!(cluster.put("n1", "another"), 2, "ids go on");
}

#[test]
fn three_nodes_form_only_when_all_are_there() {
    let mut cluster = Cluster::of(&["n1", "n2", "n3"]);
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
    let members = cluster.node("n1").members().clone();
    let health = members.health();
    assert!(health.live && health.started && !health.ready, "{health:?}");
    let refused = cluster.on("n1", members.snapshot_written());
    assert!(
        refused
            .is_err_and(|refused| refused.again && refused.why.contains("not part of a cluster")),
        "there is no state to write"
    );
    assert_eq!(cluster.status("n1").disk, None, "nobody has looked");

    cluster.start("n3");
    cluster.wait_ready(&["n1", "n2", "n3"]);
    let clusters = ["n1", "n2", "n3"].map(|name| cluster.status(name).cluster);
    assert!(clusters[0].is_some() && clusters.iter().all(|cluster| *cluster == clusters[0]));
    for (turn, name) in (1..).zip(["n2", "n3", "n1"]) {
        assert_eq!(cluster.put(name, "letter"), turn);
    }
    cluster.wait_equal(&["n1", "n2", "n3"]);
}

#[test]
fn a_cluster_survives_the_restart_of_any_and_of_all() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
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
fn a_started_node_takes_no_part_before_a_majority_has_answered() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.kill_all();

    cluster.start("n2");
    cluster.wait("n2 names whom it waits for", |cluster| {
        let why = cluster.status("n2").waits_for?;
        (why.contains("n1 at") && why.contains("n3 at") && why.contains("refused")).then_some(())
    });
    assert_eq!(cluster.status("n2").role, "stopped");
    assert_eq!(cluster.status("n2").stage, "hello");
    cluster.start("n3");
    cluster.wait_ready(&["n2", "n3"]);
}

#[test]
fn an_empty_disk_comes_back_under_a_new_id_in_place_of_the_dead_one() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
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
    let reborn = cluster.status(victim);
    assert_ne!(reborn.node, dead);
    let members = cluster.wait_voters(&leader, 3);
    assert!(members.iter().all(|member| member.node != dead));
    cluster.wait_equal(&all);
    assert_eq!(cluster.status(victim).jobs, 1);
}

#[test]
fn a_cluster_of_one_grows_to_three() {
    let mut cluster = Cluster::of(&["n1"]);
    cluster.start("n1");
    cluster.wait_ready(&["n1"]);
    cluster.put("n1", "letter");
    cluster.joining("n2", &["n1"]);
    cluster.start("n2");
    cluster.wait_ready(&["n1", "n2"]);
    // Over a follower.
    cluster.joining("n3", &["n2"]);
    cluster.start("n3");
    cluster.wait_ready(&["n1", "n2", "n3"]);
    cluster.wait_equal(&["n1", "n2", "n3"]);
    assert_eq!(cluster.status("n3").jobs, 1);
    assert_eq!(cluster.put("n3", "another"), 2);
}

#[test]
fn member_add_invites_a_node_that_waits() {
    let mut cluster = Cluster::of(&["n1"]);
    cluster.start("n1");
    cluster.wait_ready(&["n1"]);
    // It waits for a node that never comes.
    cluster.waiting_for("n2", "absent");
    let address = cluster.address("n2");
    let members = cluster.node("n1").members().clone();
    let absent = cluster.on("n1", members.add(&address));
    assert!(
        absent.is_err_and(|refused| refused.again),
        "nobody is there yet"
    );
    cluster.start("n2");
    cluster.wait("n2 waits", |cluster| {
        let why = cluster.status("n2").waits_for?;
        why.contains("waiting for absent to form").then_some(())
    });
    assert_eq!(cluster.status("n1").members.len(), 1);
    let invited = cluster.on("n1", members.add(&address));
    assert!(invited.is_ok(), "{invited:?}");
    cluster.wait_ready(&["n1", "n2"]);
    cluster.wait("n2 votes", |cluster| {
        let members = cluster.status("n1").members;
        let n2 = members.iter().find(|member| member.name == "n2")?;
        n2.voter.then_some(())
    });
}

#[test]
fn a_removed_node_is_told_so_and_stops() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let followers: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    let (asked, victim) = (followers[0], followers[1]);

    // Asked of a follower, which passes it on.
    let members = cluster.node(asked).members().clone();
    let refused = cluster.on(asked, members.remove(victim, false));
    assert!(refused.is_err_and(|refused| refused.why.contains("--force")));
    let removed = cluster.on(asked, members.remove(victim, true));
    assert!(removed.is_ok(), "{removed:?}");

    let gone = cluster.node(victim).members().clone();
    let stop = cluster.on(victim, gone.stopped());
    assert!(
        stop.to_string().contains("removed from the cluster"),
        "{stop}"
    );
    cluster.kill(victim);
    cluster.start(victim);
    let again = cluster.node(victim).members().clone();
    let stop = cluster.on(victim, again.stopped());
    assert!(matches!(stop, NodeStop::Hello(_)), "{stop}");
    let health = cluster.node(victim).members().health();
    assert!(health.live && !health.ready, "it may wait for its end");
}

#[test]
fn an_older_copy_of_the_folder_stops_even_if_it_is_tried_again_and_again() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let copy = cluster.folder("n3").identity.copy();
    let older = copy.copy();
    cluster.kill("n3");
    cluster.start("n3");
    cluster.wait_ready(&all);

    cluster.kill("n3");
    cluster.restore("n3", copy);
    for _ in 0..3 {
        cluster.start("n3");
        let members = cluster.node("n3").members().clone();
        let stop = cluster.on("n3", members.stopped());
        assert!(stop.to_string().contains("outdated copy"), "{stop}");
        cluster.kill("n3");
    }

    // After a restart of all only the run can tell; it does.
    cluster.kill_all();
    cluster.restore("n3", older);
    cluster.start_all();
    let members = cluster.node("n3").members().clone();
    let stop = cluster.on("n3", members.stopped());
    assert!(stop.to_string().contains("it has run"), "{stop}");
    cluster.wait_ready(&["n1", "n2"]);
}

/// Its run is the newest, but acknowledged entries are gone: a disk that lied.
#[test]
fn a_disk_that_lost_acknowledged_entries_is_noticed_by_the_others() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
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
    // What was seen of it travels with its reports.
    let applied = cluster.status("n1").applied;
    cluster.wait("n3's report", |cluster| {
        let members = cluster.status("n1").members;
        let n3 = members.into_iter().find(|member| member.name == "n3")?;
        (n3.applied? >= applied).then_some(())
    });
    cluster.kill("n3");
    cluster.restore_storage("n3", log, state);
    cluster.start("n3");
    let members = cluster.node("n3").members().clone();
    let stop = cluster.on("n3", members.stopped());
    assert!(stop.to_string().contains("it has log index"), "{stop}");
}

/// Somebody cloned its machine, or restored a snapshot of it beside it.
#[test]
fn a_copy_of_a_node_that_runs_stops_and_nobody_else_notices() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.put("n1", "letter");

    for original in all {
        let leader = cluster.wait_leader(&all);
        let term = cluster.status(&leader).term;
        let copy = format!("copy of {original}");
        cluster.copy(original, &copy);
        cluster.start(&copy);
        let members = cluster.node(&copy).members().clone();
        let stop = cluster.on(&copy, members.stopped()).to_string();
        assert!(
            stop.contains(&cluster.address(original)) && stop.contains("--new-cluster"),
            "{stop}"
        );
        cluster.kill(&copy);
        assert_eq!(cluster.status(&leader).term, term, "{original} was copied");
        // Nor does it come back while the original is away: the others know better by its next report.
        let told = std::time::Instant::now();
        for other in all.into_iter().filter(|other| *other != original) {
            cluster.wait("a report since then", |cluster| {
                let mut members = cluster.status(other).members.into_iter();
                let age = members.find(|it| it.name == original)?.report_age_ms?;
                (u128::from(age) < told.elapsed().as_millis()).then_some(())
            });
        }
        cluster.kill(original);
        cluster.start(&copy);
        let members = cluster.node(&copy).members().clone();
        let stop = cluster.on(&copy, members.stopped()).to_string();
        assert!(stop.contains("outdated copy"), "{stop}");
        cluster.kill(&copy);
        cluster.start(original);
        cluster.wait_ready(&all);
    }
    cluster.put("n2", "another");
    cluster.wait_equal(&all);
}

#[test]
fn several_newcomers_at_once_are_taken_in_one_after_the_other() {
    let mut cluster = Cluster::of(&["n1", "n2", "n3"]);
    cluster.start_all();
    cluster.wait_ready(&["n1", "n2", "n3"]);
    cluster.joining("n4", &["n1", "n2"]);
    cluster.joining("n5", &["n3"]);
    cluster.start("n4");
    cluster.start("n5");
    let all = ["n1", "n2", "n3", "n4", "n5"];
    cluster.wait_ready(&all);
    cluster.wait_voters("n1", 5);
    cluster.put("n5", "letter");
    cluster.wait_equal(&all);
}

/// A change that stops half-way is completed by the next leader, whoever dies when.
#[test]
fn a_leader_that_dies_while_a_member_is_replaced_changes_nothing_in_the_end() {
    let all = ["n1", "n2", "n3", "n4", "n5"];
    let mut cluster = Cluster::of(&all);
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
        // At once when it is a learner; a little later it may be in the middle of the change.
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
fn a_folder_of_another_cluster_is_refused_with_both_ids() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    let mut other = Cluster::of(&all);
    cluster.start_all();
    other.start_all();
    cluster.wait_ready(&all);
    other.wait_ready(&all);
    let (ours, theirs) = (cluster.status("n1").cluster, other.status("n1").cluster);
    let (ours, theirs) = (ours.unwrap_or_default(), theirs.unwrap_or_default());
    cluster.kill("n3");
    other.kill_all();
    cluster.swap_folder("n3", &mut other);
    cluster.start("n3");
    cluster.wait("both ids", |cluster| {
        let why = cluster.status("n3").waits_for?;
        (why.contains(&ours) && why.contains(&theirs)).then_some(())
    });
    assert_eq!(cluster.status("n3").role, "stopped");
}

#[test]
fn a_name_stays_with_its_folder() {
    let mut cluster = Cluster::of(&["n1"]);
    let mut other = Cluster::of(&["n2"]);
    cluster.start("n1");
    cluster.wait_ready(&["n1"]);
    cluster.kill("n1");
    let identity = cluster.folder("n1").identity.copy();
    other.restore("n2", identity);
    let refused = other.try_start("n2").err().map(|error| error.to_string());
    assert!(refused.is_some_and(|text| text.contains("\"n1\"") && text.contains("\"n2\"")));
}

#[test]
fn leadership_is_handed_over_on_request_and_by_drain() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let first = cluster.wait_leader(&all);
    let to = all.into_iter().find(|name| *name != first).unwrap_or("n1");
    let asked = all
        .into_iter()
        .find(|name| *name != first && *name != to)
        .unwrap_or("n1");
    let members = cluster.node(asked).members().clone();
    let moved = cluster.on(asked, members.transfer_leader(Some(to)));
    assert!(moved.is_ok(), "{moved:?}");
    assert_eq!(cluster.wait_leader(&all), to);

    cluster.put(to, "letter");
    let members = cluster.node(to).members().clone();
    cluster.on(to, members.drain());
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
    let mut cluster = Cluster::of(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let members = cluster.node(&leader).members().clone();
    let removed = cluster.on(&leader, members.remove(&leader, true));
    assert!(removed.is_ok(), "{removed:?}");
    let stop = cluster.on(&leader, members.stopped());
    assert!(stop.to_string().contains("removed"), "{stop}");
    let rest: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    cluster.wait_leader(&rest);
    cluster.put(rest[0], "letter");
    cluster.wait_equal(&rest);
}

/// Design 14. Without this somebody would stand only after the leader's lease of 900 ms and an
/// election time-out of at least 500 ms.
#[test]
fn a_killed_leader_is_replaced_before_its_lease_runs_out() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let mut gaps = Vec::new();
    for _ in 0..5 {
        let leader = cluster.wait_leader(&all);
        let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
        cluster.put(others[0], "before");
        cluster.kill(&leader);
        let begun = std::time::Instant::now();
        cluster.put(others[0], "after");
        gaps.push(begun.elapsed().as_millis());
        cluster.start(&leader);
        cluster.wait_ready(&all);
    }
    gaps.sort_unstable();
    println!("gaps in ms: {gaps:?}");
    assert!(gaps[0] < 900, "the quickest of {gaps:?}");
    cluster.wait_equal(&all);
    assert_eq!(cluster.status("n1").jobs, 10);
}

/// Design 10.7.
#[test]
fn a_leader_whose_log_stands_still_hands_over_and_does_not_come_back_before_it_moves() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let slow = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != slow).collect();
    cluster.folder(&slow).log.hold_syncs(true);
    cluster.put(others[0], "the others are a majority");
    let next = cluster.wait("another leader", |cluster| {
        let leader = cluster.status(others[0]).leader?;
        (leader != slow).then_some(leader)
    });
    cluster.folder(&slow).log.hold_syncs(false);
    cluster.put(&next, "letter");
    cluster.wait_equal(&all);
}

/// What was given to a worker that had gone would count, and everything else of older versions.
#[test]
fn a_new_cluster_serves_nobody_before_it_has_its_feature_level() {
    for all in [&["n1"][..], &["n1", "n2", "n3"]] {
        let mut cluster = Cluster::of(all);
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
fn the_cluster_goes_on_without_the_one_whose_disk_is_short() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let short = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != short).collect();
    cluster.folder(&short).disk.set_free(1 << 20);
    cluster.wait("it is left out, and leads no more", |cluster| {
        let status = cluster.status(&short);
        let leader = cluster.status(others[0]).leader?;
        (status.left_out && !status.ready && leader != short).then_some(())
    });
    cluster.put(others[0], "the others are a majority");
    cluster.wait("the others say who is short", |cluster| {
        let status = cluster.status(others[0]);
        (!status.puts_refused && status.short_of_disk == [short.as_str()]).then_some(())
    });

    cluster.folder(&short).disk.set_free(1 << 39);
    cluster.wait_ready(&all);
    cluster.wait_equal(&all);
}

#[test]
fn puts_are_refused_while_those_with_room_are_no_majority() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let job = cluster.put("n1", "before");
    for name in ["n2", "n3"] {
        cluster.folder(name).disk.set_free(1 << 20);
    }
    cluster.wait(
        "puts are refused everywhere, and it is said why",
        |cluster| {
            let why = |name| cluster.status(name).puts_refused_for;
            let told = |name| why(name).is_some_and(|why| why.contains("n2, n3"));
            all.into_iter().all(told).then_some(())
        },
    );
    cluster.wait_ready(&all);
    cluster.delete("n2", job);
    cluster.wait("n2 compacts", |cluster| {
        (cluster.folder("n2").disk.compactions() > 0).then_some(())
    });
    cluster.folder("n3").disk.set_free(1 << 39);
    cluster.wait("puts are taken again everywhere, without n2", |cluster| {
        let taken = |name| !cluster.status(name).puts_refused;
        (all.into_iter().all(taken) && cluster.status("n2").left_out).then_some(())
    });
    cluster.put("n3", "after");
}

#[test]
fn a_node_that_was_bound_in_vain_can_be_unbound_and_forms_a_cluster() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    // Who began a first attempt has lost its folder since.
    let in_vain = ClusterId(7);
    let bound = cluster.folder("n2").identity.bind(in_vain);
    assert!(bound.is_ok(), "{bound:?}");
    cluster.start_all();
    cluster.wait("n1 names who is in the way", |cluster| {
        let why = cluster.status("n1").waits_for?;
        (why.contains("n2 is bound to cluster") && why.contains("member unbind")).then_some(())
    });
    cluster.wait("n2 takes part", |cluster| {
        (cluster.status("n2").stage == "hello").then_some(())
    });

    // It has asked others in the name of that cluster, so it starts afresh.
    let members = cluster.node("n2").members().clone();
    let unbound = cluster.on("n2", members.unbind());
    assert!(unbound.is_ok(), "{unbound:?}");
    let stop = cluster.on("n2", members.stopped());
    assert!(matches!(stop, NodeStop::Unbound), "{stop}");
    cluster.kill("n2");
    cluster.start("n2");

    cluster.wait_ready(&all);
    let clusters = all.map(|name| cluster.status(name).cluster);
    assert!(clusters.iter().all(|cluster| *cluster == clusters[0]));
    assert_ne!(clusters[0], Some(in_vain.to_string()), "another cluster");
}

#[test]
fn only_a_bound_node_without_a_cluster_can_be_unbound() {
    let mut cluster = Cluster::of(&["n1", "n2", "n3"]);
    cluster.start("n2");
    let members = cluster.node("n2").members().clone();
    let refused = cluster.on("n2", members.unbind());
    assert!(refused.is_err_and(|refused| refused.why.contains("not bound")));
    let mut single = Cluster::of(&["n1"]);
    single.start("n1");
    single.wait_ready(&["n1"]);
    let members = single.node("n1").members().clone();
    let refused = single.on("n1", members.unbind());
    assert!(refused.is_err_and(|refused| refused.why.contains("member of cluster")));
}

/// A node speaks for its own origins only: what another one sends under its name would make a hole
/// in its batches, or fill one.
#[test]
fn batches_are_taken_from_the_node_whose_origin_it_is() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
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
    let liar = Peers::new(SharedIdentity::new(Identity {
        cluster: cluster_id.unwrap_or_else(|| panic!("{status:?}")),
        node: id(others[0]),
    }));
    let open = |node: NodeId| pb::ForwardUp {
        up: Some(Up::Open(pb::ForwardOpen {
            origin: Some(pb::Origin {
                node: node.0,
                run: 1_000,
            }),
            term: status.term,
        })),
    };
    let first_answer = |node: NodeId| {
        cluster.on(&leader, async {
            let up = tokio_stream::once(open(node)).chain(tokio_stream::pending());
            let mut peer = liar
                .peer(id(&leader), &cluster.address(&leader), Lane::Forward)
                .unwrap_or_else(|status| panic!("{status}"));
            let down = peer.forward(up).await;
            let mut down = down
                .unwrap_or_else(|status| panic!("{status}"))
                .into_inner();
            let answer = down.message().await;
            answer.unwrap_or_else(|status| panic!("{status}"))
        })
    };
    let refused = first_answer(id(others[1])).and_then(|answer| answer.down);
    let doubt = matches!(&refused, Some(Down::End(end)) if end.reason == i32::from(Reason::Doubt));
    assert!(doubt, "{refused:?}");
    let taken = first_answer(id(others[0])).and_then(|answer| answer.down);
    assert!(matches!(taken, Some(Down::Ping(_))), "{taken:?}");
}

/// A load balancer that believes a node whose clients are told errors sends more of them there.
#[test]
fn a_leader_without_a_majority_stops_being_ready_and_its_status_says_why() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    cluster.lease = SHORT_LEASE;
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    let known = |name: &str| {
        let members = cluster.status(name).members.into_iter();
        members
            .filter(|member| member.lag.is_some())
            .collect::<Vec<_>>()
    };
    assert_eq!(known(&leader).len(), 3, "the leader knows who lags");
    assert!(known(others[0]).is_empty(), "nobody else does");
    let status = cluster.status(others[0]);
    assert!(status.ready && status.not_ready.is_empty(), "{status:?}");

    for name in &others {
        cluster.kill(name);
    }
    cluster.wait("it is not ready, and says why", |cluster| {
        let status = cluster.status(&leader);
        let why = status.not_ready.join("; ");
        (!status.ready && !status.leads && why.contains("waiting for the cluster")).then_some(())
    });
    cluster.wait("who is silent is not said to be sound", |cluster| {
        let members = cluster.status(&leader).members;
        let silent = members.iter().filter(|member| member.quarantined.is_none());
        (silent.count() == 2).then_some(())
    });
}

/// What `status` and a refused change say of members that are gone.
#[test]
fn whoever_asks_for_an_absent_member_is_told_why_it_is_absent() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::of(&all);
    cluster.start_all();
    cluster.wait_ready(&all);
    let leader = cluster.wait_leader(&all);
    let others: Vec<&str> = all.into_iter().filter(|name| *name != leader).collect();
    let (asked, victim) = (others[0], others[1]);
    let why = |cluster: &Cluster, asked: &str, of: &str| {
        let members = cluster.status(asked).members.into_iter();
        members
            .filter(|member| member.name == of)
            .find_map(|member| member.why_absent)
    };
    cluster.kill(victim);
    for asked in [asked, &leader] {
        cluster.wait("the reason is known", |cluster| {
            why(cluster, asked, victim)?
                .contains("no process is listening")
                .then_some(())
        });
    }

    // Somebody else's program has its port: the admin port, say.
    let other = std::net::TcpListener::bind(cluster.address(victim)).expect("it is free");
    std::thread::spawn(move || {
        use std::io::{Read as _, Write as _};
        for mut client in other.incoming().flatten() {
            let _ = client.read(&mut [0; 1024]);
            let _ = client.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n");
        }
    });
    cluster.wait("that is told apart", |cluster| {
        why(cluster, asked, victim)?
            .contains("not a Trellis peer port")
            .then_some(())
    });
    let members = cluster.node(asked).members().clone();
    let invited = cluster.on(asked, members.add(&cluster.address(victim)));
    let refused = invited.expect_err("nobody to invite").why;
    assert!(refused.contains("expected its peer address"), "{refused}");

    cluster.kill(&leader);
    cluster.wait("advice names who is missing", |cluster| {
        let moved = cluster.on(asked, members.transfer_leader(None));
        let refused = moved.expect_err("nobody leads").why;
        let names =
            refused.contains(&format!("{leader} at")) && refused.contains(&format!("{victim} at"));
        (names && refused.contains("no majority")).then_some(())
    });
}
