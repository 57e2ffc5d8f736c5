//! Tests that admission keeps no member out when its address changes.

use trellis_cluster::Identity as _;

use super::{READY_TIMEOUT_MS, maintenance::start_all, three_node_world, wait_until_all_ready};
use crate::cluster::world::World;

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
