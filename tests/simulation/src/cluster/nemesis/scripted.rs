//! Tests of recovery from stale disks and restores, with scripted faults.
//!
//! Each test is a public function that panics on failure and is called by an integration test. Unit
//! tests would require a second optimized build of the whole simulated node.

use std::time::Duration;

use futures::FutureExt as _;
use tokio::sync::oneshot;
use trellis_checker::{
    history::{Header, Requirements, TimeBounds, VERSION},
    workload::Profile,
};
use trellis_cluster::{AdminError, Identity as _, IdentityChange};
use trellis_node::Node;

pub use self::admission::{
    a_moved_member_is_admitted_even_by_a_node_that_it_never_met,
    a_refused_member_names_the_command_that_admits_it,
    members_form_a_majority_at_each_others_addresses, the_former_address_of_a_member_admits_nobody,
};
pub use self::clients::{
    a_pull_that_commits_after_its_error_hides_no_message,
    a_stop_answers_forwarded_requests_and_closes_their_connections,
    a_stop_hides_no_message_of_a_slow_forwarded_pull, a_stop_waits_until_a_response_is_sent,
    forwarded_requests_leave_a_node_that_has_lost_its_majority,
    only_a_client_with_a_job_prolongs_a_drain_with_shards,
};
pub use self::founders::{
    a_recovery_on_an_added_member_leaves_one_cluster,
    a_second_cluster_refuses_clients_or_warns_while_survivors_call,
    empty_founders_form_no_cluster_beside_survivors,
    of_nodes_that_first_ran_alone_only_one_accepts_puts,
};
pub use self::maintenance::{
    a_damaged_leader_hands_over_only_to_an_intact_voter,
    a_drain_that_fails_after_refusing_clients_returns_the_node_to_service,
    a_new_cluster_serves_without_a_member_that_has_never_reported,
    a_snapshot_that_is_requested_during_another_is_written,
    old_data_is_served_after_a_lost_member_is_removed,
    the_level_does_not_rise_while_a_member_is_draining,
};
pub use self::moves::a_hold_admits_only_imports_through_lag_and_crashes;
pub use self::stops::a_fault_excuses_only_the_stop_that_it_explains;
pub use self::writes::{
    a_node_that_cannot_write_is_unready_while_another_is_healthy,
    workers_drain_the_queues_when_no_node_can_write,
};
use super::{
    super::{
        active_fault::Undo, clients::client_context, fault::Fault, host::address, net::Net,
        world::World,
    },
    Nemesis,
    disk_replacement::restart_with_stale_disk,
};

mod admission;
mod clients;
mod founders;
mod maintenance;
mod moves;
mod stops;
mod writes;

/// How long a test waits for nodes to become ready or reach another expected state.
const READY_TIMEOUT_MS: u64 = 60_000;

/// Creates three hosts without processes. The history is discarded.
fn three_node_world(seed: u64) -> World {
    world_with_lease(seed, Duration::from_secs(4))
}

fn world_with_lease(seed: u64, node_lease: Duration) -> World {
    let net = Net::new(seed);
    let header = Header {
        version: VERSION,
        suite: "test".to_owned(),
        seed,
        commit: "test".to_owned(),
        profile: "mixed".to_owned(),
        bounds: TimeBounds::default(),
        requirements: Requirements {
            acknowledged: 0,
            faults: 0,
            finals: 0,
        },
        local_reads: false,
        groups: Vec::new(),
        probe_tubes: None,
        managed: None,
        progress: None,
    };
    let profile = Profile::named("mixed").expect("a profile");
    let clients = client_context(3, false, &net, profile, Box::new(std::io::sink()), header);
    World::new(seed, net, clients, node_lease).expect("a world")
}

fn wait_until_all_ready(world: &mut World) {
    let all_ready = |world: &mut World| world.hosts.iter().all(|host| host.is_ready());
    let is_ready = world.run_until(READY_TIMEOUT_MS, all_ready);
    assert!(
        is_ready && world.violations.is_empty(),
        "{:?}\n{}",
        world.violations,
        world.describe_nodes()
    );
}

/// If the fault ends just after the node has detected its stale disk, and before the world has
/// sampled its status, the stop must not be reported as a violation.
pub fn a_stale_disk_fault_can_be_healed_at_any_time() {
    trellis_consensus::run_blocking_inline();
    let mut stopped = 0;
    for heal_after_ms in [0, 60, 125, 350, 700] {
        let seed = 133 + heal_after_ms;
        let mut world = three_node_world(seed);
        for index in 0..3 {
            world.start(index);
        }
        wait_until_all_ready(&mut world);
        let mut nemesis = Nemesis::new(seed, false, world.now);
        world.kill(0, true, 0);
        nemesis.save_stale_disk(&mut world, 0);
        world.start(0);
        // The node becomes ready before its peers learn its new epoch, which they need to recognize
        // the stale disk.
        wait_until_all_ready(&mut world);
        world.run_until(3_000, |_| false);

        let stale_disk = nemesis.stale_disks.remove(&0).expect("a copy was kept");
        restart_with_stale_disk(&mut world, 0, stale_disk);
        let ends_at_ms = world.now + 8_000;
        nemesis.add_active_fault(
            &world,
            Fault::StaleDisk,
            "stale disk",
            vec![0],
            ends_at_ms,
            Undo::Start,
        );
        world.run_until(heal_after_ms, |_| false);
        nemesis.heal_all(&mut world);
        stopped += nemesis
            .fault_counts
            .get(&Fault::StaleDisk.number())
            .copied()
            .unwrap_or(0);
        wait_until_all_ready(&mut world);
    }
    assert!(
        stopped > 0,
        "no node detected its stale disk, so the test proves nothing"
    );
}

/// The other nodes of a restored cluster start before the one that has the data.
pub fn empty_nodes_join_a_restored_cluster_whose_first_node_was_unreachable() {
    trellis_consensus::run_blocking_inline();
    let mut world = three_node_world(1);
    (0..3).for_each(|index| world.start(index));
    assert!(world.run_until(READY_TIMEOUT_MS, |world| {
        world.restore().expect("a restore")
    }));
    // Simulate two nodes that had bound themselves to the cluster but were not admitted yet.
    let cluster = world.hosts[0]
        .dir
        .identity
        .get()
        .cluster
        .expect("a cluster");
    for index in [1, 2] {
        world.hosts[index]
            .dir
            .identity
            .update(IdentityChange::Bind(cluster))
            .expect("an empty disk");
        world.start(index);
    }
    let is_running = |world: &mut World| {
        world.hosts[2]
            .status()
            .is_some_and(|status| status.stage == "running")
    };
    assert!(
        world.run_until(READY_TIMEOUT_MS, is_running),
        "{}",
        world.describe_nodes()
    );
    world.start(0);
    wait_until_all_ready(&mut world);
}

/// A node asks to join while the cluster has no leader, and again after its own restart.
pub fn a_node_that_restarts_after_a_refused_join_is_admitted() {
    let mut world = three_node_world(1);
    (0..3).for_each(|index| world.start(index));
    assert!(world.run_until(READY_TIMEOUT_MS, |world| {
        world.restore().expect("a restore")
    }));
    (0..2).for_each(|index| world.start(index));
    let has_two_voters = |world: &mut World| {
        world.hosts[1]
            .status()
            .is_some_and(|it| it.members.iter().filter(|it| it.voter).count() == 2)
    };
    assert!(world.run_until(READY_TIMEOUT_MS, has_two_voters));
    // Without a leader, both members see the new node's process and refuse its request to join.
    let [a, b] = [0, 1].map(|index| world.hosts[index].id);
    world.net.cut(a, b);
    world.net.cut(b, a);
    assert!(world.run_until(READY_TIMEOUT_MS, |world| {
        world.hosts.iter().all(|it| !it.is_ready())
    }));
    world.start(2);
    assert!(!world.run_until(30_000, |world| world.hosts[2].is_ready()));
    world.kill(2, true, 0);
    world.net.heal(a, b);
    world.net.heal(b, a);
    world.start(2);
    wait_until_all_ready(&mut world);
}

/// Runs an administrative command on a host, and returns its report. The command must succeed.
fn administer<F>(world: &mut World, host: usize, command: impl FnOnce(Node) -> F) -> String
where
    F: Future<Output = Result<String, AdminError>> + Send + 'static,
{
    let (sender, receiver) = oneshot::channel();
    world.hosts[host].spawn(|node| {
        let result = command(node);
        async move { drop(sender.send(result.await)) }
    });
    let task = world.spawn_client(receiver);
    match world.join(READY_TIMEOUT_MS, task) {
        Some(Ok(Ok(report))) => report,
        other => panic!("{other:?}\n{}", world.describe_nodes()),
    }
}

/// Whether the routing table of every host has a rule in effect for `pattern`, and no other.
fn all_have_only_rule(world: &World, pattern: &str) -> bool {
    world.hosts.iter().all(|host| {
        let rules = host.with_node(|node| node.groups().overview().rules);
        matches!(rules.as_deref(), Some([rule]) if rule.pattern == pattern && !rule.placing)
    })
}

/// Shard 0 is restored from a backup with outdated rules. All nodes crash while `group replace`
/// runs, and the operator repeats it.
pub fn a_restored_shard_0_keeps_later_placements_across_a_crash() {
    trellis_consensus::run_blocking_inline();
    // Shard 1 accepts the restored cluster first, and shard 0 then merges the tables.
    for (seed, crashes_after_merge) in [(1, false), (2, true)] {
        let mut world = three_node_world(seed);
        let shard_1 = world.add_host("s1", vec!["s1".to_owned()], Vec::new());
        let start_all = |world: &mut World| {
            (0..=shard_1).for_each(|index| world.start(index));
            wait_until_all_ready(world);
        };
        start_all(&mut world);
        administer(&mut world, shard_1, |node| async move {
            node.cluster().trust(&address("trellis-0")).await
        });
        administer(&mut world, 0, |node| async move {
            node.groups().add_group(&address("s1")).await?;
            node.groups().place_tubes("old", &[1], 0).await
        });
        // The rule must become durable.
        world.run_until(1_000, |_| false);
        let backup = world.save_backup(0).expect("a backup");
        administer(&mut world, 0, |node| async move {
            node.groups().place_tubes("old", &[], 0).await?;
            node.groups().place_tubes("new", &[1], 0).await
        });
        world.restore_from(backup).expect("a restore");
        start_all(&mut world);
        let restored_rules = world.hosts[0].with_node(|node| node.groups().overview().rules);
        assert_eq!(restored_rules.expect("a node")[0].pattern, "old");

        let restored = address(&world.hosts[0].name);
        let replace = |node: Node| {
            let restored = restored.clone();
            async move {
                node.groups()
                    .replace_group(0, &restored, false, false)
                    .await
            }
        };
        let watched = if crashes_after_merge { 0 } else { shard_1 };
        let version =
            |world: &World| world.hosts[watched].with_node(|node| node.groups().overview().version);
        let before = version(&world);
        world.hosts[shard_1].spawn(|node| replace(node).map(drop));
        let has_changed = world.run_until(READY_TIMEOUT_MS, |world| version(world) != before);
        assert!(has_changed, "seed {seed}\n{}", world.describe_nodes());
        (0..=shard_1).for_each(|index| world.kill(index, true, 0));
        start_all(&mut world);

        let report = administer(&mut world, shard_1, replace);
        let is_merged = world.run_until(READY_TIMEOUT_MS, |world| all_have_only_rule(world, "new"));
        assert!(
            is_merged && !report.contains("not finished"),
            "seed {seed}: {report}"
        );
        wait_until_all_ready(&mut world);
    }
}
