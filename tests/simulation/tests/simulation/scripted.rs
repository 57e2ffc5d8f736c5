//! Runs the simulations that have scripted faults.

use trellis_sim::cluster::scripted;

#[test]
fn a_moved_member_is_admitted_even_by_a_node_that_it_never_met() {
    scripted::a_moved_member_is_admitted_even_by_a_node_that_it_never_met();
}

#[test]
fn a_refused_member_names_the_command_that_admits_it() {
    scripted::a_refused_member_names_the_command_that_admits_it();
}

#[test]
fn members_form_a_majority_at_each_others_addresses() {
    scripted::members_form_a_majority_at_each_others_addresses();
}

#[test]
fn the_former_address_of_a_member_admits_nobody() {
    scripted::the_former_address_of_a_member_admits_nobody();
}

#[test]
fn a_recovery_on_an_added_member_leaves_one_cluster() {
    scripted::a_recovery_on_an_added_member_leaves_one_cluster();
}

#[test]
fn a_second_cluster_refuses_clients_or_warns_while_survivors_call() {
    scripted::a_second_cluster_refuses_clients_or_warns_while_survivors_call();
}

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

#[test]
fn a_damaged_leader_hands_over_only_to_an_intact_voter() {
    scripted::a_damaged_leader_hands_over_only_to_an_intact_voter();
}

#[test]
fn a_node_that_cannot_write_is_unready_while_another_is_healthy() {
    scripted::a_node_that_cannot_write_is_unready_while_another_is_healthy();
}

#[test]
fn workers_drain_the_queues_when_no_node_can_write() {
    scripted::workers_drain_the_queues_when_no_node_can_write();
}

#[test]
fn a_snapshot_that_is_requested_during_another_is_written() {
    scripted::a_snapshot_that_is_requested_during_another_is_written();
}

#[test]
fn a_new_cluster_serves_without_a_member_that_has_never_reported() {
    scripted::a_new_cluster_serves_without_a_member_that_has_never_reported();
}

#[test]
fn old_data_is_served_after_a_lost_member_is_removed() {
    scripted::old_data_is_served_after_a_lost_member_is_removed();
}

#[test]
fn the_level_does_not_rise_while_a_member_is_draining() {
    scripted::the_level_does_not_rise_while_a_member_is_draining();
}

#[test]
fn a_pull_that_commits_after_its_error_hides_no_message() {
    scripted::a_pull_that_commits_after_its_error_hides_no_message();
}

#[test]
fn a_stop_answers_forwarded_requests_and_closes_their_connections() {
    scripted::a_stop_answers_forwarded_requests_and_closes_their_connections();
}

#[test]
fn forwarded_requests_leave_a_node_that_has_lost_its_majority() {
    scripted::forwarded_requests_leave_a_node_that_has_lost_its_majority();
}

#[test]
fn only_a_client_with_a_job_prolongs_a_drain_with_shards() {
    scripted::only_a_client_with_a_job_prolongs_a_drain_with_shards();
}

#[test]
fn a_stop_hides_no_message_of_a_slow_forwarded_pull() {
    scripted::a_stop_hides_no_message_of_a_slow_forwarded_pull();
}

#[test]
fn a_stop_waits_until_a_response_is_sent() {
    scripted::a_stop_waits_until_a_response_is_sent();
}

#[test]
fn empty_founders_form_no_cluster_beside_survivors() {
    scripted::empty_founders_form_no_cluster_beside_survivors();
}

#[test]
fn of_nodes_that_first_ran_alone_only_one_accepts_puts() {
    scripted::of_nodes_that_first_ran_alone_only_one_accepts_puts();
}

#[test]
fn a_fault_excuses_only_the_stop_that_it_explains() {
    scripted::a_fault_excuses_only_the_stop_that_it_explains();
}

#[test]
fn a_drain_that_fails_after_refusing_clients_returns_the_node_to_service() {
    scripted::a_drain_that_fails_after_refusing_clients_returns_the_node_to_service();
}

#[test]
fn a_hold_admits_only_imports_through_lag_and_crashes() {
    scripted::a_hold_admits_only_imports_through_lag_and_crashes();
}
