//! Tests of whole nodes that bootstrap a cluster. See design 12.3.

use trellis_cluster::{FatalError, Identity as _, IdentityChange};
use trellis_harness::{Timers, nodes::Cluster};
use trellis_queue::FEATURE_LEVEL;
use trellis_rpc::ClusterId;

#[test]
fn the_default_limit_per_tube_applies_to_the_first_client() {
    let mut cluster = Cluster::new(&["n1"]);
    cluster.default_messages_max = 1;
    cluster.start("n1");
    cluster.wait_ready(&["n1"]);
    cluster.put("n1", "first");
    assert_eq!(cluster.try_put("n1", "second"), Err("OutOfMemory".into()));
}

#[test]
fn a_single_node_bootstraps_at_once_and_keeps_its_data() {
    let mut cluster = Cluster::with_timers(&["n1"], Timers::Production);
    cluster.start("n1");
    cluster.wait_ready(&["n1"]);
    let before = cluster.status("n1");
    assert_eq!(before.role, "leader");
    assert!(before.members[0].voter && before.members.len() == 1);
    let checks = cluster.node("n1").cluster().health().checks;
    let uncompared = checks
        .iter()
        .filter(|check| check.found.ends_with("to compare with"));
    let names: Vec<_> = uncompared.map(|check| check.name).collect();
    assert_eq!(names, ["digest", "speed"]);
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
    let unknown = health
        .checks
        .iter()
        .filter(|check| check.found == "not known yet");
    let names: Vec<_> = unknown.map(|check| check.name).collect();
    assert_eq!(names, ["lag", "digest", "disk", "puts", "speed", "commits"]);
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

/// Otherwise the first clients would get the behavior of older levels. For example, a job assigned
/// to a disconnected worker would count as an attempt.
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
fn a_node_bound_to_an_abandoned_cluster_bootstraps_after_unbind() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    // n2 is bound from an earlier bootstrap, whose initializer has since lost its data directory.
    let abandoned = ClusterId(7);
    let bound = cluster
        .dir("n2")
        .identity
        .update(IdentityChange::Bind(abandoned));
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

    // n2 has already sent hellos as a node of that cluster, so unbinding stops it and it must
    // restart.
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
