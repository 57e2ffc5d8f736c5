//! Maps each seeded bug to the test and the suites that are expected to find it.

use trellis_types::seeded::Bug;

use super::suite::Suite::{
    self, Consensus, Disks, Machine, Model, Node, NodeUnits, Processes, Simulation, Store,
};

/// Returns the suite and name of the test that was written to expose the bug.
#[rustfmt::skip]
pub(super) fn targeted_test(bug: Bug) -> (Suite, &'static str) {
    match bug {
        Bug::DedupeNotInSnapshot => (Machine, "a_duplicate_batch_is_detected_after_a_restart"),
        Bug::IdCounterNotInSnapshot => (Machine, "job_ids_are_not_reused_after_a_restart"),
        Bug::MapOrderInApply => (Machine, "a_closed_session_releases_its_jobs_in_reservation_order"),
        Bug::GrantToDeadSession => (Machine, "a_closed_session_receives_no_jobs"),
        Bug::HoldsBeforeWaits => (Machine, "the_jobs_of_an_ended_incarnation_go_to_waiters_of_other_nodes"),
        Bug::SuspendedWaitsOffered => (Machine, "the_waiters_of_a_suspended_node_are_skipped"),
        Bug::ResumeOffersNothing => (Machine, "a_resume_dispatches_the_best_jobs_across_watched_tubes"),
        Bug::DeliversWithoutLease => (NodeUnits, "a_reservation_is_withheld_until_the_delivery_lease_covers_it"),
        Bug::LeaseOutlivesItsEnd => (NodeUnits, "a_revoked_lease_is_not_renewed_until_a_later_resume_is_applied"),
        Bug::StaleJobTold => (NodeUnits, "a_job_that_was_reassigned_during_a_stall_is_not_delivered"),
        Bug::TakesEverywhere => (NodeUnits, "each_job_has_at_most_one_worker_under_random_faults"),
        Bug::PutIgnoresOwner => (Machine, "a_group_rejects_puts_to_foreign_tubes_but_serves_existing_jobs"),
        Bug::StaleOwnerSettles => (Machine, "only_the_holder_can_release_bury_or_touch"),
        Bug::TtrNotInSnapshot => (Machine, "a_ttr_still_expires_after_a_restart"),
        Bug::BatchHoleAccepted => (Machine, "a_batch_that_would_leave_a_gap_is_rejected"),
        Bug::AcknowledgedBeforeFsync => (Store, "nothing_is_acknowledged_before_it_is_on_disk"),
        Bug::FsyncSkipped => (Store, "every_write_is_synced_before_it_returns"),
        Bug::FsyncErrorTrusted => (Store, "a_write_that_failed_is_not_done_again"),
        Bug::VoteNotPersisted => (Store, "a_vote_is_on_disk_before_it_is_given"),
        Bug::AppliedIndexNotAtomic => (Store, "a_flush_nobody_asked_for_is_of_one_moment"),
        Bug::LogHoleAccepted => (Store, "an_append_with_a_hole_is_refused_and_stops_the_node"),
        Bug::TornTailInTheMiddle => (Store, "a_flipped_bit_in_the_middle_of_the_log_is_refused"),
        Bug::PurgeBeforeDurable => (Store, "a_purge_beyond_the_durable_state_stops_the_node"),
        Bug::StateAheadOfLog => (Store, "a_window_waits_until_the_log_is_on_disk"),
        Bug::SnapshotNotChecked => (Store, "a_snapshot_damaged_on_its_way_is_refused"),
        Bug::RemovedMemberVotes => (Consensus, "a_removed_voter_stays_removed_after_all_nodes_restart"),
        Bug::WallClockOfLeader => (NodeUnits, "a_new_leader_with_an_estimate_ignores_its_wall_clock"),
        Bug::IsolatedLeaderServes => (Node, "a_leader_without_a_majority_serves_no_stale_read"),
        Bug::SleepingLeaderExpires => (NodeUnits, "a_paused_leader_resets_all_ages"),
        Bug::ReadWithoutIndex => (Node, "an_acknowledged_put_is_visible_on_every_node"),
        Bug::DeleteBeforeCommit => (NodeUnits, "a_delete_is_answered_only_after_the_local_apply"),
        Bug::TtrLostAtFailover => (Node, "a_ttr_continues_through_an_election"),
        Bug::StaleDiskVotes => (NodeUnits, "a_node_stops_if_a_peer_has_seen_a_higher_epoch_term_or_index"),
        Bug::CopyTakesPart => (Node, "a_duplicate_of_a_running_node_stops_without_an_election"),
        Bug::DeathUncounted => (Machine, "without_a_dead_letter_queue_a_converted_tube_buries_and_a_new_queue_drops"),
        Bug::NodeLossIsFailure => (Machine, "the_loss_of_a_node_costs_no_retry"),
        Bug::OldLeaseSettles => (Machine, "a_stale_lease_changes_nothing_and_a_late_ack_removes_the_message"),
        Bug::FreedPlaceServesNobody => (Machine, "a_waiter_is_served_when_a_concurrency_slot_becomes_free"),
        Bug::ConcurrencyIgnored => (Machine, "a_waiter_is_served_when_a_concurrency_slot_becomes_free"),
        Bug::OrderLostInBackOff => (Machine, "an_ordered_key_delivers_its_next_message_only_after_the_previous_one_is_done"),
        Bug::TurnsIgnored => (Machine, "a_fair_queue_delays_a_small_key_by_at_most_one_message"),
        Bug::BucketNeverEmpty => (Machine, "deliveries_obey_the_rate_limit"),
        Bug::DuplicateTaken => (Machine, "the_dedup_mode_determines_how_long_a_duplicate_is_ignored"),
        Bug::RequestForgotten => (Machine, "a_retried_send_returns_the_same_ids_and_retries_refused_messages"),
        Bug::ExpiresEarly => (Machine, "messages_expire_after_the_retention_period_and_not_before"),
        Bug::LoopUnseen => (Machine, "dead_letter_queues_cannot_form_a_loop_or_be_dropped_while_in_use"),
        Bug::KeyDelayIgnored => (Machine, "a_message_that_keeps_key_order_waits_for_delayed_messages"),
        Bug::RunSkipsMessage => (Machine, "a_consecutive_pull_takes_one_key_first_and_blocks_it_until_all_are_settled"),
    }
}

/// Returns the suites that are expected to find the bug, cheapest first.
pub(super) fn suites(bug: Bug) -> &'static [Suite] {
    match bug {
        Bug::DedupeNotInSnapshot
        | Bug::IdCounterNotInSnapshot
        | Bug::MapOrderInApply
        | Bug::TtrNotInSnapshot
        | Bug::StaleOwnerSettles => &[Machine, Node, Simulation, Processes],
        // The leader suspends an incarnation before ending it, so in a cluster its blocked reserves would get no job
        // anyway.
        Bug::HoldsBeforeWaits => &[Machine],
        // Bugs in managed queues.
        Bug::DeathUncounted
        | Bug::NodeLossIsFailure
        | Bug::OldLeaseSettles
        | Bug::FreedPlaceServesNobody
        | Bug::ConcurrencyIgnored
        | Bug::OrderLostInBackOff
        | Bug::TurnsIgnored
        | Bug::BucketNeverEmpty
        | Bug::DuplicateTaken
        | Bug::RequestForgotten
        | Bug::ExpiresEarly
        | Bug::LoopUnseen => &[Machine],
        Bug::KeyDelayIgnored | Bug::RunSkipsMessage => &[Machine, Simulation],
        Bug::DeliversWithoutLease | Bug::LeaseOutlivesItsEnd => &[NodeUnits, Model],
        // Bugs in sharding.
        Bug::StaleJobTold | Bug::TakesEverywhere => &[NodeUnits],
        Bug::PutIgnoresOwner => &[Machine, NodeUnits],
        Bug::GrantToDeadSession
        | Bug::SuspendedWaitsOffered
        | Bug::ResumeOffersNothing
        | Bug::BatchHoleAccepted => &[Machine, Model, Node, Simulation, Processes],
        Bug::AcknowledgedBeforeFsync
        | Bug::FsyncSkipped
        | Bug::VoteNotPersisted
        | Bug::AppliedIndexNotAtomic
        | Bug::StateAheadOfLog => &[Store, Disks, Processes],
        // No disk in the other suites drops pages after a failed sync. Only a test double in `store` does.
        Bug::FsyncErrorTrusted => &[Store],
        Bug::LogHoleAccepted
        | Bug::TornTailInTheMiddle
        | Bug::PurgeBeforeDurable
        | Bug::SnapshotNotChecked => &[Store, Processes],
        Bug::RemovedMemberVotes => &[Consensus, Node, Simulation],
        Bug::WallClockOfLeader
        | Bug::SleepingLeaderExpires
        | Bug::StaleDiskVotes
        | Bug::DeleteBeforeCommit => &[NodeUnits, Node, Simulation, Processes],
        Bug::CopyTakesPart => &[Node, Simulation],
        Bug::IsolatedLeaderServes | Bug::ReadWithoutIndex | Bug::TtrLostAtFailover => {
            &[Node, Simulation, Processes]
        }
    }
}
