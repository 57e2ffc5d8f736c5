//! Tests of the checks that a node makes at every start. See design 12.5.

use std::{
    net::{SocketAddr, TcpListener, TcpStream},
    time::Duration,
};

use trellis_harness::{Timers, nodes::Cluster};

#[test]
fn a_cluster_survives_the_restart_of_any_and_of_all() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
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
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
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
fn a_node_with_a_stale_directory_stops_at_every_start() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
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
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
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
    // Long timeouts prevent spurious elections, so only the cloned node could cause one.
    let mut cluster = Cluster::with_timers(&all, Timers::Tolerant);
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
        // The copy must also fail while the original is down. The original has incremented its
        // epoch, which the peers learn from its next report.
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

/// Makes `address` drop connection attempts, as a routed network does for a machine that is gone.
/// Linux does so while a listener's backlog is full.
fn drop_packets_to(address: SocketAddr) -> (TcpListener, Vec<TcpStream>) {
    let listener = TcpListener::bind(address).expect("a free address");
    rustix::net::listen(&listener, 0).expect("a smaller backlog");
    let connect = || TcpStream::connect_timeout(&address, Duration::from_millis(500)).ok();
    let backlog = std::iter::from_fn(connect).collect();
    (listener, backlog)
}

#[test]
fn a_moved_node_rejoins_although_its_old_address_drops_packets() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.put("n1", "letter");
    cluster.kill("n3");
    let _silence = drop_packets_to(cluster.address("n3").parse().expect("an address"));
    cluster.clone_host("n3", "moved");
    cluster.start("moved");
    cluster.wait_ready(&["moved"]);
    cluster.put("moved", "another");
    cluster.wait_equal(&["n1", "n2", "moved"]);
}

#[test]
fn a_node_with_a_new_port_names_the_setting_with_which_it_rejoins() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.start_all();
    cluster.wait_ready(&all);
    cluster.kill("n3");
    cluster.move_listener("n3");
    cluster.start("n3");
    cluster.wait("n3 names the setting", |cluster| {
        let reasons = cluster.status("n3").not_ready.concat();
        reasons.contains("set peer_address").then_some(())
    });

    cluster.kill("n3");
    cluster.advertise_listener("n3");
    cluster.start("n3");
    cluster.wait_ready(&all);
}

#[test]
fn a_directory_of_another_cluster_is_refused_with_both_ids() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    let mut other = Cluster::with_timers(&all, Timers::Production);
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
    let mut cluster = Cluster::with_timers(&["n1"], Timers::Production);
    let mut other = Cluster::with_timers(&["n2"], Timers::Production);
    cluster.start("n1");
    cluster.wait_ready(&["n1"]);
    cluster.kill("n1");
    let identity = cluster.dir("n1").identity.copy();
    other.restore_identity("n2", identity);
    let refused = other.try_start("n2").err().map(|error| error.to_string());
    assert!(refused.is_some_and(|text| text.contains("\"n1\"") && text.contains("\"n2\"")));
}

#[test]
fn a_node_that_was_down_during_a_snapshot_catches_up_from_the_log() {
    let all = ["n1", "n2", "n3"];
    let mut cluster = Cluster::with_timers(&all, Timers::Production);
    cluster.start_all();
    cluster.wait_ready(&all);
    let down = cluster.wait_leader(&all);
    let others: Vec<_> = all.into_iter().filter(|name| *name != down).collect();
    for other in &others {
        cluster.wait("a report of its log", |cluster| {
            let members = cluster.status(other).members;
            let mut members = members.into_iter();
            members.find(|member| member.name == down && member.applied > Some(2))
        });
    }
    cluster.kill(&down);
    let leader = cluster.wait_leader(&others);
    cluster.wait("the end of its reports", |cluster| {
        let members = cluster.status(&leader).members;
        members
            .iter()
            .any(|member| member.name == down && !member.present)
            .then_some(())
    });
    cluster.put(&leader, "missed");
    let snapshot = cluster.block_on(&leader, cluster.node(&leader).cluster().snapshot_and_wait());
    assert!(snapshot.is_ok(), "{snapshot:?}");
    cluster.wait("a purge", |cluster| cluster.status(&leader).purged);

    cluster.start(&down);
    cluster.wait_equal(&all);
    assert_eq!(cluster.status(&down).snapshot, None);
}
