//! Runs the simulations that have scripted faults.

use trellis_sim::cluster::scripted;

#[test]
fn a_stale_disk_fault_can_be_healed_at_any_time() {
    scripted::a_stale_disk_fault_can_be_healed_at_any_time();
}

#[test]
fn empty_nodes_join_a_restored_cluster_whose_first_node_was_unreachable() {
    scripted::empty_nodes_join_a_restored_cluster_whose_first_node_was_unreachable();
}

#[test]
fn a_node_that_restarts_after_a_refused_join_is_admitted() {
    scripted::a_node_that_restarts_after_a_refused_join_is_admitted();
}

#[test]
fn a_restored_shard_0_keeps_later_placements_across_a_crash() {
    scripted::a_restored_shard_0_keeps_later_placements_across_a_crash();
}
