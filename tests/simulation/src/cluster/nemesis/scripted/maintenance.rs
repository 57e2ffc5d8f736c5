//! Tests of scrubs, snapshots, drains and upgrades that need an exact order of events.

use std::{sync::Arc, time::Duration};

use futures::FutureExt as _;
use trellis_checker::{
    history::{Body, Call, Reply},
    workload::Profile,
};
use trellis_cluster::{DRAIN_FAILED, DrainLimits, verify_rebuild_source};
use trellis_testkit::recording::request_once;
use trellis_types::{Priority, Seconds};

use super::{READY_TIMEOUT_MS, administer, three_node_world, wait_until_all_ready};
use crate::cluster::{
    damage::{damage_leader, expect_intact_leader},
    host::address,
    old_data::all_wait_because,
    peer_network::SimNetwork,
    world::World,
};

/// Within this time, the leader learns of a voter's damage. A node's last scrub also becomes so old
/// that a request to verify its data starts a new scrub, instead of returning the last result.
const SETTLING_MS: u64 = 3_000;

pub(super) fn start_all(world: &mut World) {
    trellis_consensus::run_blocking_inline();
    (0..3).for_each(|index| world.start(index));
    wait_until_all_ready(world);
}

pub(super) fn restart(world: &mut World, host: usize) {
    world.kill(host, true, 0);
    world.start(host);
}

/// Damages a host that has had its periodic scrub, and requests another as `trellis rebuild` does.
fn damage_and_request_scrub(world: &mut World, host: usize) {
    world.run_until(SETTLING_MS, |_| false);
    let disk = world.hosts[host].dir.disk.clone();
    disk.set_damaged(true);
    let caller = &world.hosts[(host + 1) % 3];
    let network = Arc::new(SimNetwork::new(world.net.clone(), caller.id));
    let addresses = vec![address(&world.hosts[host].name)];
    caller.spawn(|_| verify_rebuild_source(network, addresses, Duration::ZERO).map(drop));
    let is_found = world.run_until(SETTLING_MS, |_| disk.has_known_damage());
    assert!(is_found, "the requested scrub has not run");
}

/// Each voter is damaged in turn, and one is then repaired.
pub fn a_damaged_leader_hands_over_only_to_an_intact_voter() {
    let mut world = three_node_world(1);
    start_all(&mut world);
    let first = damage_leader(&mut world);
    assert_eq!(world.violations, Vec::<String>::new());
    let first = first.expect("a damaged host");
    let second = world.leader().expect("a leader");
    let third = 3 - first - second;

    damage_and_request_scrub(&mut world, third);
    damage_and_request_scrub(&mut world, second);
    // A restart must not make a damaged voter look intact, even for a moment.
    restart(&mut world, third);
    let has_moved = world.run_until(10_000, |world| world.leader() != Some(second));
    assert!(!has_moved, "{}", world.describe_nodes());

    // Only the scrub at its start can tell this node that its files were repaired.
    world.hosts[first].dir.disk.set_damaged(false);
    restart(&mut world, first);
    wait_until_all_ready(&mut world);
    expect_intact_leader(&mut world);
    assert_eq!(world.violations, Vec::<String>::new());
}

/// Puts a job through `host`, and returns the index that the host has then applied.
fn put(world: &mut World, host: usize, client: u32) -> u64 {
    let put = Call::Put {
        tube: Profile::paced_tube(),
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: Body::generate("snapshot", 16),
    };
    let request = world.spawn_client(request_once(world.clients.clone(), client, host, put));
    let reply = world.join(READY_TIMEOUT_MS, request).flatten();
    assert!(matches!(reply, Some(Reply::Inserted { .. })), "{reply:?}");
    world.hosts[host].status().expect("a node").applied
}

/// Another voter fails while the drain disconnects clients.
pub fn a_drain_that_fails_after_refusing_clients_returns_the_node_to_service() {
    let mut world = three_node_world(1);
    start_all(&mut world);
    let leader = world.leader().expect("a leader");
    let other = (leader + 1) % 3;
    let wait_for_step = |world: &mut World, start: &str| {
        let is_reached = world.run_until(READY_TIMEOUT_MS, |world| {
            let step = world.hosts[leader].status().and_then(|status| status.drain);
            step.is_some_and(|step| step.starts_with(start))
        });
        assert!(is_reached, "{start}\n{}", world.describe_nodes());
    };
    world.hosts[leader].spawn(|node| async move {
        let limit = Duration::from_secs(20);
        node.cluster().start_drain(DrainLimits {
            majority: limit,
            jobs: limit,
        });
    });
    wait_for_step(&mut world, "disconnecting");
    world.kill(other, true, 0);
    wait_for_step(&mut world, DRAIN_FAILED);

    let is_ready = world.run_until(READY_TIMEOUT_MS, |world| world.hosts[leader].is_ready());
    assert!(is_ready, "{}", world.describe_nodes());
    put(&mut world, leader, 0);
    assert_eq!(world.violations, Vec::<String>::new());
}

/// The first snapshot waits for the leader's log to sync, while the followers commit more entries.
pub fn a_snapshot_that_is_requested_during_another_is_written() {
    let mut world = three_node_world(1);
    start_all(&mut world);
    let leader = world.leader().expect("a leader");
    let snapshot = |world: &World| world.hosts[leader].status().expect("a node").snapshot;
    world.hosts[leader].dir.log.hold_syncs(true);
    let mut applied = 0;
    for client in [0, 2] {
        applied = put(&mut world, leader, client);
        administer(&mut world, leader, |node| async move {
            node.cluster().trigger_snapshot().await
        });
        world.run_until(100, |_| false);
    }
    assert_eq!(snapshot(&world), None, "the first snapshot did not wait");

    world.hosts[leader].dir.log.hold_syncs(false);
    let is_written = world.run_until(SETTLING_MS, |world| snapshot(world) >= Some(applied));
    assert!(is_written, "{:?} lacks index {applied}", snapshot(&world));
}

/// Starts the first two of three hosts on data of feature level `level`.
fn start_two_at_level(level: u32) -> World {
    trellis_consensus::run_blocking_inline();
    let mut world = three_node_world(1);
    world.install_at_level(level).expect("an earlier level");
    (0..2).for_each(|index| world.start(index));
    world
}

fn wait_until_two_are_ready(world: &mut World) {
    let are_ready = world.run_until(READY_TIMEOUT_MS, |world| {
        world.hosts[..2].iter().all(|host| host.is_ready())
    });
    assert!(are_ready, "{}", world.describe_nodes());
    assert_eq!(world.violations, Vec::<String>::new());
}

/// The level cannot rise without the third member, and its removal must need no `--force`.
pub fn old_data_is_served_after_a_lost_member_is_removed() {
    let mut world = start_two_at_level(5);
    let is_advised = all_wait_because(&mut world, "trellis member remove");
    assert!(is_advised, "{}", world.describe_nodes());

    let lost = world.hosts[2].name.clone();
    let follower = 1 - world.leader().expect("a leader");
    administer(&mut world, follower, |node| async move {
        node.cluster().remove_member(&lost, false).await
    });
    wait_until_two_are_ready(&mut world);
}

/// A member that drains may be about to return with a version that lacks the level.
pub fn the_level_does_not_rise_while_a_member_is_draining() {
    let mut world = start_two_at_level(5);
    assert!(all_wait_because(&mut world, "is unreachable"));
    let draining = 1 - world.leader().expect("a leader");
    world.hosts[draining].spawn(|node| async move { node.cluster().drain().await });
    world.start(2);
    let reason = format!("{} is draining: restart it", world.hosts[draining].name);
    assert!(
        all_wait_because(&mut world, &reason),
        "{}",
        world.describe_nodes()
    );

    restart(&mut world, draining);
    wait_until_all_ready(&mut world);
}

/// The node that formed the cluster has failed before it could set the level, or report its own.
pub fn a_new_cluster_serves_without_a_member_that_has_never_reported() {
    wait_until_two_are_ready(&mut start_two_at_level(0));
}
