use super::Machine;
use crate::{LeaderCommand, Outcome, Setting};

impl Machine {
    /// Carries out a word of the leader.
    pub(super) fn lead(&mut self, command: &LeaderCommand, out: &mut Outcome) {
        match command {
            LeaderCommand::OpenOrigin(origin) => self.open_origin(*origin, out),
            LeaderCommand::SuspendOrigin(origin) => self.suspend_origin(*origin),
            LeaderCommand::ResumeOrigin(origin) => self.resume_origin(*origin, out),
            LeaderCommand::ExpireOrigin(origin) => self.end_origin(*origin, out),
            LeaderCommand::OrphanOrigin { origin, until } => {
                self.orphan_origin(*origin, *until, out)
            }
            LeaderCommand::TakeBack { origin, after } => self.take_back(*origin, *after, out),
            LeaderCommand::RetireNode(node) => self.retire_node(*node, out),
            LeaderCommand::Set(setting) => self.set(*setting),
            LeaderCommand::JoinGroups(group) => self.join_groups(*group),
            LeaderCommand::SetRouting(table) => self.set_routing(table),
            LeaderCommand::RecordFault => self.record_fault(),
            LeaderCommand::RecordQueueFault(queue) => self.record_queue_fault(queue),
            LeaderCommand::SkipIds(count) => {
                if self.at_level_4() {
                    self.meta.skip_ids(*count);
                }
            }
            LeaderCommand::ConfirmHealth(through) => self.confirm_health(*through, out),
            // Time has moved before any command runs.
            LeaderCommand::Tick => {}
        }
    }

    /// Changes a setting. What exists already beyond a lowered bound stays.
    fn set(&mut self, setting: Setting) {
        match setting {
            Setting::PutsRefused(refused) => self.meta.puts_refused = refused,
            Setting::JobsMax(max) => self.meta.jobs_max = max,
            Setting::JobBytesMax(max) => self.meta.job_bytes_max = max,
            Setting::TubesMax(max) => self.meta.tubes_max = max,
            Setting::WatchNamesMax(max) => self.meta.watch_names_max = max,
            Setting::ArchiveBytesMax(max) => {
                if self.at_level_3() {
                    self.meta.archive_bytes_max = Some(max);
                    self.trim_to_budget();
                }
            }
            Setting::ArchiveCluster(cluster) => self.set_archive_cluster(cluster),
            Setting::FeatureLevel(level) => {
                let was_below = !self.at_level_3();
                self.meta.raise_level(level);
                if was_below && self.at_level_3() {
                    self.reindex_queues();
                }
                self.reindex_all_ages();
            }
        }
    }
}
