//! A node falls silent: it lives, and its packets go nowhere. Each node has a network of its own, so this needs root.

use std::time::{Duration, Instant};

use trellis_testkit::process::trellis_binary;
use trellis_tests::{Load, NamespaceCluster, Roles, print_summary, rounds};

/// Promise P4, for a machine that does not even close its connections.
#[test]
fn the_leader_is_partitioned_and_clients_of_other_nodes_only_see_a_pause() {
    let binary = trellis_binary().expect("the binary was built");
    let mut gaps = Vec::new();
    for round in 0..rounds(1) {
        let network = NamespaceCluster::start(&binary, 3).expect("a cluster");
        let all: Vec<_> = (0..3u8)
            .map(|node| (u16::from(node), network.address(node)))
            .collect();
        let roles = Roles::discover_among(&all);
        let others: Vec<_> = roles
            .followers
            .iter()
            .map(|node| all[usize::from(*node)])
            .collect();
        let addresses: Vec<_> = others.iter().map(|peer| peer.1).collect();

        let load = Load::start(&addresses, "load", 4, 4).expect("clients");
        load.wait_for_puts(500);
        let partitioned_at = Instant::now();
        network.partition(roles.leader as u8).expect("iptables");
        load.wait_for_puts(500);
        let new_roles = Roles::discover_among(&others);
        // It is heard again, and must not disturb who leads now.
        network.heal(roles.leader as u8).expect("iptables");
        load.wait_for_puts(500);
        let ledger = load.finish();

        let gap = ledger.longest_gap_since(partitioned_at);
        println!(
            "round {round}: {} puts, gap {} ms",
            ledger.acknowledged.len(),
            gap.as_millis()
        );
        gaps.push(gap);
        ledger.assert_no_error();
        ledger.assert_each_delivered_once();
        assert_eq!(Roles::discover_among(&all).leader, new_roles.leader);
    }
    let (_, longest) = print_summary("gap after the leader fell silent", &mut gaps);
    // The goal is a median of 2.5 s; a machine that also compiles gets more.
    assert!(longest < Duration::from_secs(8), "{gaps:?}");
}
