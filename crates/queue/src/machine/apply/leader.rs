//! Applies leader commands, including changes to the replicated settings.

use crate::{Feature, LeaderCommand, Outcome, Setting, machine::Machine};

impl Machine {
    pub(super) fn apply_leader_command(&mut self, command: &LeaderCommand, out: &mut Outcome) {
        match command {
            LeaderCommand::OpenIncarnation(incarnation) => self.open_incarnation(*incarnation, out),
            LeaderCommand::SuspendIncarnation(incarnation) => {
                self.suspend_incarnation(*incarnation)
            }
            LeaderCommand::ResumeIncarnation(incarnation) => {
                self.resume_incarnation(*incarnation, out)
            }
            LeaderCommand::ExpireIncarnation(incarnation) => {
                self.end_incarnation(*incarnation, out)
            }
            LeaderCommand::OrphanReservations {
                incarnation,
                until,
                unconfirmed,
            } => {
                let period = self.orphan_period(*until, *unconfirmed);
                self.end_incarnation_with_grace(*incarnation, period, out)
            }
            LeaderCommand::RevokeReservations { incarnation, after } => {
                self.revoke_reservations(*incarnation, *after, out)
            }
            LeaderCommand::SetLag {
                incarnation,
                lag_ms,
            } => self.set_lag(*incarnation, *lag_ms, out),
            LeaderCommand::RetireNode(node) => self.retire_node(*node, out),
            LeaderCommand::Set(setting) => self.apply_setting(*setting, out),
            LeaderCommand::JoinGroups(group) => self.join_groups(*group),
            LeaderCommand::SetRouting(table) => self.set_routing(table),
            LeaderCommand::RecordFault => self.record_fault(),
            LeaderCommand::RecordQueueFault(queue) => self.record_queue_fault(queue),
            LeaderCommand::SkipIds(count) => {
                if self.has(Feature::ReplacedClusters) {
                    self.meta.skip_ids(*count);
                }
                if self.has(Feature::LongOrphans) {
                    self.release_all_orphans(out);
                }
            }
            LeaderCommand::RecordReplaced(cluster) => {
                if self.has(Feature::ReplacedClusters) {
                    self.meta.record_replaced(*cluster);
                }
            }
            LeaderCommand::ConfirmHealth(through) => self.confirm_health(*through, out),
            // `apply` has already advanced the time, recorded the outage and fired the timers.
            LeaderCommand::Tick | LeaderCommand::EndOutage => {}
        }
    }

    /// Changes a setting. Lowering a limit on jobs or tubes does not remove those that already
    /// exceed it.
    fn apply_setting(&mut self, setting: Setting, out: &mut Outcome) {
        match setting {
            Setting::PutsRefused(refused) => self.meta.puts_refused = refused,
            Setting::JobsMax(max) => self.meta.jobs_max = max,
            Setting::JobBytesMax(max) => self.meta.job_bytes_max = max,
            Setting::TubesMax(max) => self.meta.tubes_max = max,
            Setting::WatchNamesMax(max) => self.meta.watch_names_max = max,
            Setting::HistoryBytesMax(max) => {
                if self.has(Feature::MessageHistory) {
                    self.meta.history_bytes_max = Some(max);
                    self.trim_history_to_budget();
                }
            }
            Setting::HistoryClusterId(cluster_id) => self.set_history_cluster_id(cluster_id),
            Setting::DefaultMessagesMax(max) => {
                if self.has(Feature::DefaultMessagesMax) {
                    self.meta.default_messages_max = max;
                }
            }
            Setting::FeatureLevel(level) => {
                let before = self.meta.feature_level;
                self.meta.raise_level(level);
                self.reindex_after_earlier_levels(before);
                self.reindex_all_ages(out);
                // The periods of failed jobs depend on the level.
                for tube in self.queues_with_history() {
                    self.update_history_timer(tube);
                }
            }
        }
    }
}
