//! The leader's maintenance of message history (ADR 0019).
//!
//! The leader limits history to its failed jobs and the disk space that other jobs do not need. If
//! a managed queue exists, it also records the cluster ID in the state machine, which marks a gap
//! in the history when a restore or recovery has changed that ID.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use tracing::warn;
use trellis_consensus::{Consensus, time};
use trellis_queue::{LeaderCommand, Setting};
use trellis_types::NodeId;

use super::disk::{DiskSpace, DiskThreshold};
use crate::{ClusterContext, membership::admin, timeouts::DISK_REPORT_AGE_MAX};

/// How long a member may take to remove its old state after it has installed a snapshot.
const CLEANUP_TIME: Duration = Duration::from_secs(60);

/// The spare space is divided by this to get the most that history may use. Its files briefly take
/// several times its size, because a compaction copies them while a snapshot still refers to the
/// old ones.
const SPARE_SPACE_DIVISOR: u64 = 4;

/// The history limit is rounded down to a multiple of this.
const LIMIT_STEP_BYTES: u64 = 1024 * 1024;

/// Even on a full disk, recent records keep 1/128 of the volume, up to [`RECENT_BYTES_MAX`]. A
/// failure report can follow its job's deletion, and must still find the job.
const RECENT_VOLUME_DIVISOR: u64 = 128;
const RECENT_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// The sizes that the limit on history depends on.
#[derive(Clone, Copy)]
struct Sizes {
    job_bytes: u64,
    failed_job_bytes: u64,
}

#[derive(Default)]
pub(crate) struct HistoryLimiter {
    /// When each member last used extra disk space for a catch-up: a follower to receive a
    /// snapshot, or the leader to retain log entries.
    borrowed_space_at: BTreeMap<NodeId, Instant>,
}

impl HistoryLimiter {
    /// Proposes a new history limit or cluster ID if one is needed. The leader calls this
    /// periodically.
    pub(crate) async fn update(&mut self, context: &ClusterContext, consensus: &Consensus) {
        let cluster = context.cluster().map(|cluster| (cluster.0 as u64).max(1));
        let (is_new_cluster, (history_bytes, current_limit), sizes) =
            consensus.with_machine(|machine| {
                let is_new =
                    machine.records_faults() && Some(machine.history_cluster_id()) != cluster;
                let sizes = Sizes {
                    job_bytes: machine.server().job_bytes,
                    failed_job_bytes: machine.failed_job_bytes(),
                };
                (is_new, machine.history_bytes(), sizes)
            });
        let disks = self.voter_disks(context, consensus);
        let mut settings = Vec::new();
        settings.extend(
            cluster
                .filter(|_| is_new_cluster)
                .map(Setting::HistoryClusterId),
        );
        // Set no limit before there is any history, so that a cluster without it logs no changes of
        // the limit.
        if history_bytes > 0 || current_limit.is_some() {
            // One command deletes a limited number of segments, so an unchanged limit is proposed
            // again while history exceeds it.
            let unfinished = current_limit.filter(|limit| history_bytes > *limit);
            let changed = new_limit(context.disk_threshold, &disks, sizes, current_limit);
            if let Some(limit) = changed.filter(|limit| *limit < history_bytes) {
                warn!(
                    kept = history_bytes,
                    limit, "deleting the oldest message history for lack of disk space"
                );
            }
            settings.extend(changed.or(unfinished).map(Setting::HistoryBytesMax));
        }
        if settings.is_empty() {
            return;
        }
        let commands = settings.into_iter().map(LeaderCommand::Set).collect();
        if let Err(error) = admin::propose(context, commands).await {
            warn!(
                error,
                "cannot update the settings of message history; will retry"
            );
        }
    }

    /// Returns the voters' recently reported disk space, from which the limit on message history is
    /// computed. It skips nodes whose disk usage is only temporarily high: voters that need or have
    /// just installed a snapshot, and this leader while it retains log entries for a lagging
    /// member.
    fn voter_disks(&mut self, context: &ClusterContext, consensus: &Consensus) -> Vec<DiskSpace> {
        let (membership, metrics) = (consensus.membership(), consensus.metrics());
        let lagging = metrics.peers.iter().filter(|peer| {
            let reported = || context.member_table.durable_progress(peer.node).flushed;
            Some(peer.matched.unwrap_or_else(reported)) < metrics.purged
        });
        self.borrowed_space_at
            .extend(lagging.map(|peer| (peer.node, time::now())));
        if !context.catching_up.lock().is_empty() {
            self.borrowed_space_at.insert(context.id(), time::now());
        }
        self.borrowed_space_at
            .retain(|_, last_needed| time::since(*last_needed) < CLEANUP_TIME);
        let voters = membership.all_voters().into_iter();
        voters
            .filter(|id| !self.borrowed_space_at.contains_key(id))
            .filter_map(|id| context.member_table.get(id))
            .filter(|(_, age)| *age <= DISK_REPORT_AGE_MAX)
            .filter_map(|(report, _)| report.disk.if_known())
            .collect()
    }
}

/// Returns a new history limit, unless `current_limit` still suits these disks.
///
/// The *spare space* is the smallest free space above 1.25 times the threshold, minus the size of
/// the jobs' bodies. History therefore shrinks as jobs fill a disk, and leaves space for a
/// snapshot. It never shrinks below its failed jobs and a few recent records. A new limit keeps a
/// distance from both bounds, so that small changes do not change it again.
fn new_limit(
    threshold: DiskThreshold,
    disks: &[DiskSpace],
    sizes: Sizes,
    current_limit: Option<u64>,
) -> Option<u64> {
    let free = disks
        .iter()
        .map(|space| space.free.saturating_sub(threshold.recovery_bytes(*space)));
    let allowed = free.min()?.saturating_sub(sizes.job_bytes) / SPARE_SPACE_DIVISOR;
    let volume = disks.iter().map(|space| space.total).min()?;
    let recent = (volume / RECENT_VOLUME_DIVISOR).min(RECENT_BYTES_MAX);
    // Below feature level 9, `apply` deletes the failed jobs that exceed 7/8 of the limit.
    let needed = sizes.failed_job_bytes / 7 * 8 + recent;
    let fits = |limit: u64| {
        (needed - recent / 4..=allowed.max(needed + recent / 4)).contains(&limit)
            && allowed / 2 <= limit.saturating_add(LIMIT_STEP_BYTES)
    };
    let limit = needed.max(allowed / 4 * 3 / LIMIT_STEP_BYTES * LIMIT_STEP_BYTES);
    (!current_limit.is_some_and(fits)).then_some(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    /// Takes and returns MiB. A disk needs 1,280 MiB free to be clear of the threshold, and a
    /// snapshot needs 1,000 MiB for the jobs.
    fn limit(free: u64, failed_jobs: u64, current_limit: Option<u64>) -> Option<u64> {
        let disks = [50_000, free].map(|free| DiskSpace {
            free: free * MIB,
            total: 100_000 * MIB,
        });
        let sizes = Sizes {
            job_bytes: 1_000 * MIB,
            failed_job_bytes: failed_jobs * MIB,
        };
        let current_limit = current_limit.map(|value| value * MIB);
        new_limit(DiskThreshold::default(), &disks, sizes, current_limit).map(|value| value / MIB)
    }

    #[test]
    fn history_is_limited_by_the_least_free_space() {
        assert_eq!(limit(18_280, 0, None), Some(3_000));
        assert_eq!(limit(14_300, 0, Some(3_000)), None);
        assert_eq!(limit(26_000, 0, Some(3_000)), None);
        assert_eq!(limit(10_280, 0, Some(3_000)), Some(1_500));
        assert_eq!(limit(2_280, 0, Some(1_500)), Some(32));
        assert_eq!(limit(2_284, 0, Some(32)), None);
        assert_eq!(limit(2_680, 0, Some(32)), Some(75));
    }

    #[test]
    fn a_full_disk_leaves_room_for_the_failed_jobs_until_they_are_resolved() {
        assert_eq!(limit(0, 700, Some(1_500)), Some(832));
        assert_eq!(limit(0, 705, Some(832)), None);
        assert_eq!(limit(0, 714, Some(832)), Some(848));
        assert_eq!(limit(0, 0, Some(848)), Some(32));
        assert_eq!(limit(0, 0, Some(0)), Some(32));
    }
}
