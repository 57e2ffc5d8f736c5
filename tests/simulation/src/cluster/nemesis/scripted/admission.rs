//! Tests that members find each other at new addresses, and that the old ones admit nobody.

use rand::RngExt as _;
use trellis_cluster::{Identity as _, IdentityChange};

use super::{
    READY_TIMEOUT_MS, administer,
    founders::{accepts_put, wait_for},
    maintenance::start_all,
    three_node_world, wait_until_all_ready,
};
use crate::cluster::{host::address, world::World};

/// Waits until `host` has stored that it admits `other`.
#[track_caller]
fn wait_until_known(world: &mut World, host: usize, other: usize) {
    let node = world.hosts[other].dir.identity.get().node;
    let is_known = world.run_until(READY_TIMEOUT_MS, |world| {
        let known = world.hosts[host].dir.identity.get().known_peers;
        known.iter().any(|peer| peer.node == node)
    });
    assert!(is_known, "{}", world.describe_nodes());
}

/// A node joins while a member is down. All nodes then restart, and that member returns at an
/// address that nothing lists.
pub fn a_moved_member_is_admitted_even_by_a_node_that_it_never_met() {
    let mut world = three_node_world(1);
    start_all(&mut world);
    let moved = 2;
    wait_until_known(&mut world, 0, moved);
    wait_until_known(&mut world, 1, moved);
    world.kill(moved, false, 0);
    let guest = world.add_host("guest", Vec::new(), world.clients.nodes.clone());
    world.start(guest);
    wait_until_known(&mut world, guest, moved);

    world.net.forget_name(&world.hosts[moved].name);
    world.hosts[moved].moved_to = Some("elsewhere".to_owned());
    for host in 0..=guest {
        world.kill(host, true, 0);
        world.start(host);
    }
    wait_until_all_ready(&mut world);
}

/// Starts three members that have stored each other's fingerprints, and puts one job.
fn acquainted_members(seed: u64) -> World {
    let mut world = three_node_world(seed);
    start_all(&mut world);
    for host in 0..3 {
        wait_until_known(&mut world, host, (host + 1) % 3);
        wait_until_known(&mut world, host, (host + 2) % 3);
    }
    assert!(accepts_put(&mut world, 0));
    world
}

/// Stops a host, and gives it the network name `to`.
fn relocate(world: &mut World, host: usize, to: &str) {
    world.kill(host, false, 0);
    world.net.forget_name(&world.hosts[host].name);
    world.hosts[host].moved_to = Some(to.to_owned());
}

/// Waits until each of `hosts` is ready, has the job, and knows the addresses of all of them.
#[track_caller]
fn wait_until_reunited(world: &mut World, hosts: &[usize]) {
    wait_for(world, |world| {
        let hosts = hosts.iter().map(|host| &world.hosts[*host]);
        let mut statuses = hosts.clone().map(|host| host.status());
        statuses.all(|status| {
            status.is_some_and(|status| {
                let knows_addresses = hosts.clone().all(|host| {
                    let current = address(host.moved_to.as_ref().unwrap_or(&host.name));
                    let mut members = status.members.iter();
                    members.any(|member| member.name == host.name && member.address == current)
                });
                status.ready && status.jobs == 1 && knows_addresses
            })
        })
    });
    assert_eq!(world.violations, Vec::<String>::new());
}

/// The members get each other's addresses, or unused ones, and crash while they look for each
/// other. Their `initial_members` keep the old addresses.
pub fn members_form_a_majority_at_each_others_addresses() {
    // The new address of each member. `None` is a member that stays down.
    let moves = [
        [Some("trellis-0"), Some("trellis-2"), Some("trellis-1")],
        [Some("trellis-1"), Some("trellis-2"), Some("trellis-0")],
        [Some("trellis-0"), Some("trellis-2"), None],
        [Some("trellis-1"), Some("trellis-0"), None],
        [Some("trellis-0"), Some("elsewhere-1"), Some("elsewhere-2")],
    ];
    for (seed, names) in (1..=10).zip(moves.into_iter().cycle()) {
        println!("seed {seed}: {names:?}");
        let mut world = acquainted_members(seed);
        let are_all_off = seed > 5;
        if are_all_off {
            // The member that all others can find has the shortest log, so it cannot lead.
            world.kill(0, false, 0);
            world.run_until(6_000, |_| false);
        }
        for (host, name) in names.into_iter().enumerate() {
            if are_all_off || name != Some(&world.hosts[host].name) {
                relocate(&mut world, host, name.unwrap_or("nowhere"));
            }
        }
        let returning: Vec<usize> = (0..3).filter(|host| names[*host].is_some()).collect();
        returning.iter().for_each(|host| world.start(*host));
        for _ in 0..(seed % 5).min(2) {
            let pause_ms = world.random.random_range(0..8_000);
            world.run_until(pause_ms, |_| false);
            let victim = returning[world.random.random_range(0..returning.len())];
            world.kill(victim, true, 0);
            world.start(victim);
        }
        wait_until_reunited(&mut world, &returning);
    }
}

/// The other members have lost the fingerprint of one that moves.
pub fn a_refused_member_names_the_command_that_admits_it() {
    let mut world = acquainted_members(1);
    relocate(&mut world, 2, "elsewhere");
    for host in 0..2 {
        world.kill(host, true, 0);
        let identity = &world.hosts[host].dir.identity;
        let secret = identity.get().secret.expect("a secret");
        let forget = IdentityChange::Admission(secret, Vec::new());
        identity.update(forget).expect("an identity");
    }
    (0..3).for_each(|host| world.start(host));
    let command = format!("`trellis member trust {}`", address("elsewhere"));
    wait_for(&mut world, |world| {
        let members = world.hosts[2].status().map(|status| status.members);
        let reasons = members.into_iter().flatten().filter_map(|it| it.why_absent);
        reasons.filter(|reason| reason.contains(&command)).count() == 2
    });
    for host in 0..2 {
        administer(&mut world, host, |node| async move {
            node.cluster().trust(&address("elsewhere")).await
        });
    }
    wait_until_reunited(&mut world, &[0, 1, 2]);
}

/// Another machine gets the address that `initial_members` still has for a member, and asks to join
/// through several elections.
pub fn the_former_address_of_a_member_admits_nobody() {
    let mut world = acquainted_members(1);
    relocate(&mut world, 2, "elsewhere");
    world.start(2);
    wait_until_reunited(&mut world, &[0, 1, 2]);
    let stranger = world.add_host(
        "stranger",
        Vec::new(),
        vec!["trellis-0".to_owned(), "trellis-1".to_owned()],
    );
    relocate(&mut world, stranger, "trellis-2");
    world.start(stranger);
    for _ in 0..4 {
        let has_joined = world.run_until(10_000, |world| {
            (world.hosts[stranger].status()).is_some_and(|status| status.last_log > 0)
        });
        assert!(!has_joined, "{}", world.describe_nodes());
        (0..3).for_each(|host| world.kill(host, true, 0));
        (0..3).for_each(|host| world.start(host));
    }
    wait_for(&mut world, |world| {
        let reason = world.hosts[stranger].status().and_then(|it| it.waits_for);
        reason.is_some_and(|reason| reason.contains("trellis member add"))
    });
    wait_until_reunited(&mut world, &[0, 1, 2]);
}
