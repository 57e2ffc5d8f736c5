//! Cuts the leader off from the network while its process keeps running. Each node has its own
//! network namespace, so this requires root.

use std::time::{Duration, Instant};

use trellis_testkit::{
    Load, Roles, assert_latency_below, network::NamespaceCluster, print_summary,
    process::trellis_binary, rounds,
};

/// Checks P4 for a machine that fails without closing its connections.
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
        // When the partition heals, the old leader must not depose the new one.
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
    let (_, longest) = print_summary("gap after the leader was partitioned", &mut gaps);
    // The target for the pause in writes after a partition is a median of 2.5 s. This bound is
    // looser because it applies to the slowest round. The tests of `trellis-node` check the pause
    // in simulated time, independent of the machine's speed.
    assert_latency_below(longest, Duration::from_secs(8));
}
