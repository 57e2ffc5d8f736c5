//! Tests the readiness of nodes that cannot write to their data directories.

use std::time::Duration;

use trellis_checker::{
    history::{Body, Call, Reply},
    workload::Profile,
};
use trellis_testkit::recording::request_once;
use trellis_types::{JobId, Priority, Seconds};

use super::{READY_TIMEOUT_MS, maintenance::start_all, three_node_world, wait_until_all_ready};
use crate::cluster::world::World;

/// Longer than a node takes to find that it cannot write, and to learn about the others.
const DETECTION_MS: u64 = 20_000;

/// Longer than a node's report takes to reach all others.
const REPORTING_MS: u64 = 3_000;

/// Starts a cluster whose nodes write their clock checkpoints every second.
fn start_cluster() -> World {
    let mut world = three_node_world(1);
    for host in &mut world.hosts {
        host.max_downtime = Duration::from_secs(60);
    }
    start_all(&mut world);
    world
}

fn ready_hosts(world: &World) -> Vec<usize> {
    let hosts = 0..world.hosts.len();
    hosts.filter(|host| world.hosts[*host].is_ready()).collect()
}

/// Waits until exactly these hosts are ready. At least one must be ready at every moment.
#[track_caller]
fn wait_until_only_ready(world: &mut World, expected: &[usize]) {
    world.run_until(READY_TIMEOUT_MS, |world| {
        let ready = ready_hosts(world);
        ready.is_empty() || ready == expected
    });
    assert_eq!(ready_hosts(world), expected, "{}", world.describe_nodes());
}

fn request(world: &mut World, client: u32, host: usize, call: Call) -> Option<Reply> {
    let request = world.spawn_client(request_once(world.clients.clone(), client, host, call));
    world.join(READY_TIMEOUT_MS, request).flatten()
}

fn put(world: &mut World, client: u32, host: usize) -> JobId {
    let call = Call::Put {
        tube: Profile::paced_tube(),
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: Body::generate("writes", 16),
    };
    match request(world, client, host, call) {
        Some(Reply::Inserted { job }) => job,
        reply => panic!("{reply:?}\n{}", world.describe_nodes()),
    }
}

/// The leader fails first, and then each follower.
pub fn a_node_that_cannot_write_is_unready_while_another_is_healthy() {
    let mut world = start_cluster();
    let leader = world.leader().expect("a leader");
    let followers: Vec<usize> = (0..3).filter(|host| *host != leader).collect();

    world.hosts[leader].dir.disk.set_refuses_new_files(true);
    wait_until_only_ready(&mut world, &followers);
    let health = world.hosts[leader].with_node(|node| node.cluster().health());
    let health = health.expect("a node");
    assert!(health.live && health.is_only_impaired(), "{health:?}");
    // A client that still reaches the node is served.
    put(&mut world, 0, leader);

    world.hosts[followers[0]]
        .dir
        .disk
        .set_refuses_new_files(true);
    wait_until_only_ready(&mut world, &followers[1..]);
    put(&mut world, 2, followers[1]);

    world.hosts[followers[1]]
        .dir
        .disk
        .set_refuses_new_files(true);
    wait_until_only_ready(&mut world, &[0, 1, 2]);

    world.hosts[leader].dir.disk.set_refuses_new_files(false);
    wait_until_only_ready(&mut world, &[leader]);
    for host in &world.hosts {
        host.dir.disk.set_refuses_new_files(false);
    }
    wait_until_all_ready(&mut world);
}

/// All disks fill at the same moment, and the leader is killed later.
pub fn workers_drain_the_queues_when_no_node_can_write() {
    let mut world = start_cluster();
    let job = put(&mut world, 0, 0);
    for host in &world.hosts {
        host.dir.disk.set_full(true);
    }
    // Until the others have reported, a node may take its own disk for the only full one.
    world.run_until(REPORTING_MS, |_| false);
    wait_until_all_ready(&mut world);
    for host in &world.hosts {
        host.dir.disk.set_refuses_new_files(true);
    }
    let has_lost_one = world.run_until(DETECTION_MS, |world| ready_hosts(world).len() < 3);
    assert!(!has_lost_one, "{}", world.describe_nodes());
    for host in &world.hosts {
        let health = host.with_node(|node| node.cluster().health());
        let checks = health.expect("a node").checks;
        let is_reported = checks
            .iter()
            .any(|check| check.found.contains("cannot write"));
        assert!(is_reported, "{checks:?}");
    }

    let leader = world.leader().expect("a leader");
    let others: Vec<usize> = (0..3).filter(|host| *host != leader).collect();
    world.kill(leader, true, 0);
    // Another check may fail during the election, but this one must not.
    let fails_check = |world: &World, host: usize| {
        let health = world.hosts[host].with_node(|node| node.cluster().health());
        let checks = health.expect("a node").checks;
        checks
            .iter()
            .any(|check| check.name == "writes" && !check.ok)
    };
    let has_failed = world.run_until(DETECTION_MS, |world| {
        others.iter().any(|host| fails_check(world, *host))
    });
    assert!(!has_failed, "{}", world.describe_nodes());
    assert_eq!(ready_hosts(&world), others, "{}", world.describe_nodes());
    let reply = request(&mut world, 2, others[0], Call::Delete { job });
    assert!(matches!(reply, Some(Reply::Deleted)), "{reply:?}");
    assert_eq!(world.violations, Vec::<String>::new());
}
