//! The numbered list of faults, with the tests that cover each of them in addition to the chaos,
//! simulation and disk scenarios.

/// One row of the fault table in the report.
#[derive(Debug)]
pub(super) struct FaultDefinition {
    /// The number by which nemeses, histories and results refer to the fault.
    pub(super) number: u32,
    pub(super) description: &'static str,
    /// The names of the test functions that cover the fault.
    pub(super) tests: &'static [&'static str],
    /// Why the fault cannot occur in this form, or which part of it is not tested.
    pub(super) caveat: Option<&'static str>,
}

const fn fault(
    number: u32,
    description: &'static str,
    tests: &'static [&'static str],
) -> FaultDefinition {
    FaultDefinition {
        number,
        description,
        tests,
        caveat: None,
    }
}

const fn fault_with_caveat(
    number: u32,
    description: &'static str,
    tests: &'static [&'static str],
    caveat: &'static str,
) -> FaultDefinition {
    FaultDefinition {
        number,
        description,
        tests,
        caveat: Some(caveat),
    }
}

/// All faults, sorted by number.
#[rustfmt::skip]
pub(super) const FAULTS: &[FaultDefinition] = &[
    fault(1, "kill -9 of the leader", &["the_leader_dies_and_clients_of_other_nodes_only_see_a_pause"]),
    fault(2, "kill -9 of the leader, faster than recovery", &["acknowledged_jobs_survive_random_faults_exactly_once"]),
    fault(3, "kill -9 of a follower, then of the leader", &["nodes_are_killed_in_turn_and_no_invariant_is_violated"]),
    fault(4, "kill -9 of all at once, restarted in any order", &["all_nodes_die_at_once_and_nothing_acknowledged_is_missing"]),
    fault(5, "kill -9 of two of three", &["two_nodes_and_then_all_are_killed_and_no_invariant_is_violated", "without_a_majority_commands_fail_and_the_node_fences_itself"]),
    fault(6, "leader stopped past the election time-out", &["a_node_is_frozen_while_another_is_killed_and_no_invariant_is_violated"]),
    fault(7, "follower stopped, also during a snapshot install", &["an_interrupted_transfer_resumes_at_its_last_offset"]),
    fault(8, "SIGTERM is a drain", &["a_leadership_transfer_under_load_loses_and_duplicates_nothing", "a_stopping_node_closes_its_sessions_gracefully"]),
    fault(9, "killed while a snapshot is built, or a huge batch applied", &["partial_snapshots_and_generations_are_removed_after_a_crash", "one_huge_entry_is_in_flight_at_a_time"]),
    fault_with_caveat(10, "panic inside apply", &["a_panic_in_any_thread_is_reported_and_ends_the_process", "all_nodes_skip_undecodable_batches_and_commands"], "a panic ends the process (exit code 70), so to the others it is fault 1 or 3; every node refuses an undecodable entry"),
    fault(11, "crash at each point between append and applied index", &["acknowledged_entries_survive_a_crash", "a_window_waits_until_the_log_is_on_disk", "a_purge_beyond_the_durable_state_stops_the_node", "a_crash_right_after_an_install_is_not_reported_as_damage"]),
    fault(12, "symmetric partition", &["the_leader_is_partitioned_and_clients_of_other_nodes_only_see_a_pause"]),
    fault(13, "asymmetric partition", &["a_leader_that_can_send_but_not_receive_is_replaced"]),
    fault(14, "bridge: two of three cannot reach each other", &[]),
    fault(15, "peer links cut, client links alive", &["a_leader_without_a_majority_serves_no_stale_read"]),
    fault(16, "client links cut, peer links alive", &["a_disconnect_releases_jobs_and_submitted_commands_still_run"]),
    fault_with_caveat(17, "loss, delay, jitter, duplication, reordering", &[], "between real processes TCP hides duplication and reordering; the simulation has them"),
    fault(18, "narrow link, cut in the middle of a snapshot", &["an_interrupted_transfer_resumes_at_its_last_offset"]),
    fault(19, "half-open TCP", &["a_reset_is_detected_during_backpressure"]),
    fault_with_caveat(20, "load balancer: each new connection to another node", &["a_job_has_one_reservation_at_a_time"], "a beanstalkd reservation belongs to its connection; an HTTP lease can be settled on any node"),
    fault(21, "replayed and delayed messages of a former term", &["a_proposal_for_an_earlier_term_is_refused", "a_resent_batch_changes_nothing", "leader_commands_for_another_epoch_are_ignored"]),
    fault(22, "a node's address changes", &["a_member_that_moved_is_found_at_its_new_address"]),
    fault(23, "the leader's clock stepped by an hour", &["a_wall_clock_step_neither_shortens_nor_extends_timers"]),
    fault(24, "failover to a node with another clock", &["cluster_time_does_not_decrease_when_all_nodes_restart"]),
    fault_with_caveat(25, "strobing clock, leap second, paused machine", &["a_paused_leader_resets_all_ages"], "a monotonic clock that stands still needs a hypervisor: the process is stopped instead, and its wall clock set 5 minutes ahead"),
    fault(27, "fsync fails once", &["a_failed_sync_stops_the_node_once_and_nothing_is_acknowledged_after_it"]),
    fault(28, "fsync hangs", &["a_write_that_hangs_stops_the_node", "a_leader_with_a_stalled_log_transfers_leadership"]),
    fault(29, "a disk a hundred times slower", &["slow_disks_depose_no_leader_and_nothing_is_acknowledged_unsynced"]),
    fault(30, "no space", &["a_low_voter_is_excluded_until_it_is_a_quarter_above_the_threshold", "puts_are_refused_when_no_majority_has_space", "while_puts_are_refused_the_queue_can_be_drained"]),
    fault(31, "power cut", &["acknowledged_entries_survive_a_power_failure_of_all_nodes"]),
    fault(32, "torn last record", &["a_torn_write_loses_only_unacknowledged_entries"]),
    fault(33, "bit flip in the middle of the log", &["a_flipped_bit_in_the_middle_of_the_log_is_refused"]),
    fault(34, "bit flip in state files", &["a_flipped_bit_in_the_rows_is_detected_at_startup", "one_flipped_bit_anywhere_is_harmless_or_detected"]),
    fault(35, "bit flip in a snapshot, on disk and in transfer", &["a_snapshot_damaged_in_transit_is_rejected", "a_snapshot_damaged_on_the_senders_disk_is_refused"]),
    fault(36, "misdirected or lost write", &[]),
    fault(37, "stale disk", &["a_node_stops_if_a_peer_has_seen_a_higher_epoch_term_or_index"]),
    fault_with_caveat(38, "vote lost or corrupt", &["one_flipped_bit_anywhere_is_harmless_or_detected", "a_node_with_a_stale_directory_stops_at_every_start"], "the vote has no file of its own: it is a row of the log, so this is fault 33 or 37"),
    fault(39, "read error while a lagging follower catches up", &["a_leader_that_cannot_read_its_log_stops_and_another_serves_the_lagging_follower", "an_append_with_a_gap_is_rejected_and_stops_the_node"]),
    fault(40, "members added, removed, replaced under load", &["a_replacement_completes_after_the_leader_dies", "a_leader_that_finds_a_joint_membership_completes_it", "a_new_node_and_a_replacement_do_not_wait_for_each_other", "two_dead_voters_of_five_are_replaced_one_after_the_other"]),
    fault(41, "a removed node comes back", &["a_removed_node_stops"]),
    fault(42, "a wiped node comes back", &["a_wiped_node_gets_a_new_id_and_replaces_the_dead_voter"]),
    fault(43, "rolling restart", &["a_cluster_survives_the_restart_of_any_and_of_all"]),
    fault(44, "rolling upgrade and mixed versions", &["is_upgraded_and_rolled_back_with_equal_digests_under_managed_load", "a_cluster_raises_itself_to_the_serving_level_before_it_accepts_clients", "the_level_rises_only_if_all_support_it_and_no_node_is_joining", "apply_stops_before_an_unsupported_feature_level", "the_feature_level_is_never_lowered"]),
    fault(45, "snapshot install under load, purge racing with it", &["a_node_that_needs_purged_entries_gets_a_snapshot_and_keeps_it", "a_snapshot_built_under_load_lets_the_log_be_purged_up_to_it"]),
    fault(46, "empty or wrong peers at a restart", &["an_empty_node_never_initializes_if_a_cluster_exists", "a_bind_request_with_other_initial_members_is_refused"]),
    fault(47, "backup restored into a new cluster", &["a_cluster_backed_up_under_load_is_fully_restored_and_empty_nodes_join_it", "one_survivor_recovers_the_cluster_and_an_old_member_stops", "a_directory_of_another_cluster_is_refused_with_both_ids"]),
    fault(48, "a storm of TTRs during failover", &["an_entry_fires_a_bounded_number_of_timers"]),
    fault_with_caveat(49, "worker dies around a delivery", &["a_pinned_body_outlives_its_job", "a_disconnect_releases_jobs_and_submitted_commands_still_run"], "the beanstalkd protocol cannot replay a delivery; HTTP pulls can, with `Idempotency-Key`"),
    fault_with_caveat(50, "a client retries a request that succeeded", &["resent_batches_are_identical_and_take_effect_once"], "nodes deduplicate their own retries; HTTP clients use `Idempotency-Key`, which the beanstalkd protocol lacks"),
    fault_with_caveat(51, "bulk commands while the leader dies", &["a_large_kick_runs_in_chunks_and_gets_one_reply", "a_large_kick_that_times_out_reports_its_progress"], "the managed workload adds move, redrive, purge and queue deletion"),
    fault(52, "slow consumers, many waiters, large bodies, random bytes", &["a_client_that_never_reads_blocks_only_itself", "garbage_gets_a_protocol_error_and_the_connection_stays_open", "clients_that_never_read_are_evicted_for_one_that_does"]),
    fault(53, "a copied disk started beside its node", &["a_duplicate_of_a_running_node_stops_without_an_election", "a_copied_cluster_stops_and_the_original_keeps_serving"]),
    fault(54, "partition between groups", &[]),
    fault(55, "one of several groups without a majority", &["six_nodes_are_one_queue_and_one_group_survives_the_loss_of_the_other"]),
    fault(56, "kill -9 of a node that serves clients of another group", &[]),
    fault(57, "a tube placed in another group under load", &[]),
    fault(58, "the memory limit is reached", &["a_full_cluster_refuses_all_growth_and_can_be_drained"]),
    fault(59, "a file is truncated, zeroed at its end, removed or rolled back while another node lags", &["a_truncated_segment_is_detected", "a_missing_segment_is_detected", "a_damaged_log_of_one_node_loses_no_job_while_another_lags"]),
    fault(60, "one node's link carries less than is written", &[]),
    fault(61, "one node's link keeps losing packets", &[]),
    fault(62, "one node's link drops large packets", &[]),
    fault(63, "a process keeps pausing", &[]),
    fault(64, "all disks are slow, and the leader is killed", &[]),
    fault(65, "nodes restart at each other's addresses", &[]),
    fault(66, "a link that is narrow or lossy only for what one node sends", &[]),
    fault(67, "a transfer of leadership", &["a_change_of_leader_suspends_no_node"]),
    fault(68, "the removal of a member that has clients", &["a_removal_waits_for_running_jobs", "the_jobs_of_an_unreachable_member_outlast_its_removal"]),
    fault(69, "a node that returns needs seconds to catch up", &["a_leader_stays_while_a_majority_is_prompt_or_catching_up"]),
    fault(70, "all links carry less than is written", &["spikes_outages_overloads_and_catching_up_demote_nobody"]),
    fault(71, "a schedule of overlapping faults and operations", &["seed_5_overlaps_faults"]),
    fault(72, "a process keeps pausing for less than the leader lease", &["a_follower_that_loses_packets_or_keeps_pausing_is_slow"]),
    fault(73, "one, most or all wall clocks are stepped by minutes to months", &["seed_21_steps_clocks_suspends_hosts_and_restarts_all_nodes"]),
    fault_with_caveat(74, "one, most or all hosts are suspended", &["seed_21_steps_clocks_suspends_hosts_and_restarts_all_nodes"], "only the simulation can stop a monotonic clock; unless all hosts are suspended, it does so for seconds"),
    fault(75, "all nodes restart after an idle period and a downtime of up to months", &["seed_21_steps_clocks_suspends_hosts_and_restarts_all_nodes"]),
];

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use super::*;

    /// Adds the names of the functions in all Rust files under `dir` to `function_names`. It only
    /// searches each line for `fn `.
    fn collect_function_names(dir: &Path, function_names: &mut BTreeSet<String>) {
        for entry in fs::read_dir(dir)
            .expect("the directory is readable")
            .flatten()
        {
            let path = entry.path();
            if path.is_dir() {
                collect_function_names(&path, function_names);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("a source file");
                let names = text.lines().filter_map(|line| {
                    let (_, rest) = line.split_once("fn ")?;
                    Some(rest.split('(').next()?.to_owned())
                });
                function_names.extend(names);
            }
        }
    }

    #[test]
    fn the_list_is_complete_and_each_fault_is_tested_or_has_a_caveat() {
        // Code and stored results refer to faults by number, so the numbers of retired faults stay
        // unused.
        let retired = [26];
        let numbers: Vec<u32> = FAULTS.iter().map(|fault| fault.number).collect();
        let expected = (1..=75).filter(|number| !retired.contains(number));
        assert_eq!(numbers, expected.collect::<Vec<_>>());
        // Only the chaos, simulation or disk scenarios cover these faults.
        let without_named_test = [14, 17, 36, 54, 56, 57, 60, 61, 62, 63, 64, 65, 66];
        for fault in FAULTS {
            let is_covered = !fault.tests.is_empty() || fault.caveat.is_some();
            assert!(
                is_covered || without_named_test.contains(&fault.number),
                "{}",
                fault.number
            );
        }
    }

    #[test]
    fn every_listed_test_exists() {
        let root = Path::new("..");
        let mut function_names = BTreeSet::new();
        for dir in ["crates", "tests", "chaos"] {
            collect_function_names(&root.join(dir), &mut function_names);
        }
        for fault in FAULTS {
            for test in fault.tests {
                assert!(function_names.contains(*test), "{}: {test}", fault.number);
            }
        }
    }
}
