//! The leader's part in message history (docs/adr/0019): it limits history to the disk space that jobs do not need, and
//! marks the gap that a restore or recovery has left.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use tracing::warn;
use trellis_consensus::Consensus;
use trellis_queue::{LeaderCommand, Setting};
use trellis_types::NodeId;

use super::{DiskMark, DiskSpace, tasks::DISK_COUNTS_FOR};
use crate::membership::{SharedState, changes};

/// How long a member may take to remove its old state after it has installed a snapshot.
const CLEANUP_TIME: Duration = Duration::from_secs(60);

/// History may be this fraction of the spare space. Its files briefly take several times its size, because a compaction
/// copies them while a snapshot still refers to the old ones.
const SPARE_SPACE_DIVISOR: u64 = 4;

/// Limits are multiples of this.
const STEP_BYTES: u64 = 1024 * 1024;

#[derive(Default)]
pub(super) struct ArchiveWatch {
    /// When each member last needed a snapshot.
    needed_snapshot: BTreeMap<NodeId, Instant>,
}

impl ArchiveWatch {
    /// Called periodically on the leader.
    pub(super) async fn look(&mut self, state: &SharedState, consensus: &Consensus) {
        let cluster = state.cluster().map(|cluster| (cluster.0 as u64).max(1));
        let (is_new_cluster, (kept, current), job_bytes) = consensus.with_machine(|machine| {
            let is_new = machine.records_faults() && Some(machine.archive_cluster()) != cluster;
            (is_new, machine.archive_bytes(), machine.server().job_bytes)
        });
        let disks = self.disks(state, consensus);
        let mut settings = Vec::new();
        settings.extend(
            cluster
                .filter(|_| is_new_cluster)
                .map(Setting::ArchiveCluster),
        );
        // Without records the cluster may be below feature level 3.
        if kept > 0 || current.is_some() {
            // One command deletes a limited number of segments.
            let unfinished = current.filter(|limit| kept > *limit);
            let limit = new_limit(state.disk_mark, &disks, job_bytes, current).or(unfinished);
            if let Some(limit) = limit.filter(|limit| *limit < kept) {
                warn!(
                    kept,
                    limit, "deleting the oldest message history for lack of disk space"
                );
            }
            settings.extend(limit.map(Setting::ArchiveBytesMax));
        }
        if settings.is_empty() {
            return;
        }
        let commands = settings.into_iter().map(LeaderCommand::Set).collect();
        if let Err(error) = changes::propose(state, commands).await {
            warn!(
                error,
                "cannot update the settings of message history; will retry"
            );
        }
    }

    /// The disks of the voters, except those that are using the room that history has left for a snapshot.
    fn disks(&mut self, state: &SharedState, consensus: &Consensus) -> Vec<DiskSpace> {
        let (membership, metrics) = (consensus.membership(), consensus.metrics());
        let lagging = metrics.peers.iter().filter(|peer| {
            let reported = || state.table.known(peer.node).flushed;
            Some(peer.matched.unwrap_or_else(reported)) < metrics.purged
        });
        self.needed_snapshot
            .extend(lagging.map(|peer| (peer.node, crate::now())));
        self.needed_snapshot
            .retain(|_, at| crate::since(*at) < CLEANUP_TIME);
        let voters = membership.all_voters().into_iter();
        voters
            .filter(|id| !self.needed_snapshot.contains_key(id))
            .filter_map(|id| state.table.get(id))
            .filter(|(_, age)| *age <= DISK_COUNTS_FOR)
            .filter_map(|(seen, _)| seen.disk.known())
            .collect()
    }
}

/// The limit to set, if `current` no longer fits these disks.
///
/// The spare space is the least free space above the threshold, less the jobs' bodies. So history shrinks as jobs fill a
/// disk, is gone before a put is refused, and leaves room for a snapshot. The limit is set lower than it may be, so that
/// it need not follow every small change.
fn new_limit(
    mark: DiskMark,
    disks: &[DiskSpace],
    job_bytes: u64,
    current: Option<u64>,
) -> Option<u64> {
    let free = disks
        .iter()
        .map(|space| space.free.saturating_sub(mark.clear(*space)));
    let room = free.min()?.saturating_sub(job_bytes) / SPARE_SPACE_DIVISOR;
    let fits = |limit: u64| limit <= room && room / 2 <= limit.saturating_add(STEP_BYTES);
    (!current.is_some_and(fits)).then_some(room / 4 * 3 / STEP_BYTES * STEP_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_limited_by_the_least_free_space() {
        const MIB: u64 = 1024 * 1024;
        let space = |free| DiskSpace {
            free: free * MIB,
            total: 100_000 * MIB,
        };
        // 1,280 MiB clear the threshold, and a snapshot needs 1,000 MiB for the jobs.
        let limit = |free, current: Option<u64>| {
            let (disks, current) = ([space(50_000), space(free)], current.map(|it| it * MIB));
            new_limit(DiskMark::default(), &disks, 1_000 * MIB, current).map(|it| it / MIB)
        };
        assert_eq!(limit(18_280, None), Some(3_000));
        assert_eq!(limit(14_300, Some(3_000)), None);
        assert_eq!(limit(26_000, Some(3_000)), None);
        assert_eq!(limit(10_280, Some(3_000)), Some(1_500));
        assert_eq!(limit(2_280, Some(1_500)), Some(0));
        assert_eq!(limit(2_284, Some(0)), None);
        assert_eq!(limit(2_680, Some(0)), Some(75));
    }
}
