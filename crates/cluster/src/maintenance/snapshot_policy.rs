//! Decides when to take a snapshot, when to compact the state, and how far to purge the log. This
//! module does no I/O.
//!
//! The decisions are based on bytes, because entries differ in size by four orders of magnitude. A
//! snapshot is normally taken when the log has grown by both [`SNAPSHOT_LOG_BYTES_MIN`] and half
//! the state's size. It is taken sooner if the log exceeds its share of the volume, the disk is
//! low, a lagging member needs a smaller snapshot, or a backlog has drained.
//!
//! The log is purged only up to a durable snapshot. A bounded amount before that is retained for
//! lagging and absent members, so that they can catch up without a snapshot. For a member that is
//! catching up, the retained log is limited only by the free disk space. See design 10.3, 10.10 and
//! 11.5.

use std::{collections::BTreeMap, time::Duration};

/// The log must grow by more than this before a regular snapshot is taken, unless the volume is
/// small.
pub(crate) const SNAPSHOT_LOG_BYTES_MIN: u64 = 256 * 1024 * 1024;

/// The minimum time between two regular snapshots.
pub(crate) const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// The minimum time between snapshots when one is urgent: the log exceeds its share of the volume,
/// the disk is low, or a peer needs a smaller snapshot.
pub(crate) const SNAPSHOT_INTERVAL_URGENT: Duration = Duration::from_secs(2);

/// The stored state may exceed twice the size of its live data by this much before it counts as
/// mostly garbage.
const GARBAGE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// A snapshot is urgent when the log since the last one exceeds the volume's size divided by this.
const LOG_SHARE_DIVISOR: u64 = 8;

/// This much log is retained for lagging members although a snapshot covers it, even if the state
/// is smaller.
const RETAINED_LOG_BYTES: u64 = 256 * 1024 * 1024;

/// The space of a drained backlog is reclaimed if the live data has shrunk by half and by this
/// much.
const DRAINED_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// How long the live data must have stayed that small, so that a backlog that comes and goes causes
/// few compactions.
const RECLAIM_DELAY: Duration = Duration::from_secs(45);

/// Remembers the snapshots, compactions and purges that it has requested. Times are durations since
/// the node's start.
#[derive(Debug, Default)]
pub(crate) struct SnapshotPolicy {
    last_started: Option<Duration>,
    /// The applied index and job bytes at each requested snapshot, from the newest durable one on.
    /// Some requests have no effect, because only one snapshot is built at a time.
    requested: BTreeMap<u64, u64>,
    /// When the last compaction started, and the job bytes at that time.
    last_compaction: Option<(Duration, u64)>,
    purged: u64,
    /// The most live data since space was last reclaimed. `None` before the first view.
    peak_bytes: Option<u64>,
    reclaim: Reclaim,
}

/// The steps that return the disk space of a drained backlog. Deletions are too small to cause a
/// snapshot or a compaction by themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Reclaim {
    #[default]
    Idle,
    /// The backlog has been drained since this time.
    Wait(Duration),
    /// A snapshot must include this index. That writes the deletions, and lets the log be purged.
    Snapshot(u64),
    /// A compaction drops the deleted data, and the snapshot's links to it.
    Compact,
}

/// The measurements that the policy decides from.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StorageView {
    /// The time since the node's start.
    pub(crate) now: Duration,
    /// The size of the log after the newest durable snapshot.
    pub(crate) log_bytes: u64,
    /// The size of the stored state.
    pub(crate) state_bytes: u64,
    /// Whether the state still keeps the bodies of deleted jobs, to copy them into message history.
    pub(crate) has_deferred_copies: bool,
    /// The last applied index.
    pub(crate) applied: u64,
    /// The last index in the newest durable snapshot, or 0 if there is none.
    pub(crate) snapshot_index: u64,
    /// The lowest matched index among the members for which log is retained, or `None` if there are
    /// no such members.
    pub(crate) min_matched: Option<u64>,
    /// The highest index up to which a purge leaves [`StorageView::retained_log_bytes`] of log.
    /// `None` if the log is no larger than that.
    pub(crate) retention_index: Option<u64>,
    /// The lowest matched index among the members that are catching up. `None` if there are no such
    /// members, or if the disk has no room to retain the entries that they need.
    pub(crate) catch_up_index: Option<u64>,
    /// The size of the volume, or 0 if it is unknown.
    pub(crate) volume_bytes: u64,
    /// Whether this node is low on disk space. A snapshot is then taken regardless of the log's
    /// size.
    pub(crate) low_on_disk: bool,
    /// Whether message history has reached half its limit, and so is being deleted for lack of disk
    /// space or soon will be.
    pub(crate) limits_history: bool,
    /// The approximate size of the live data: jobs and message history.
    pub(crate) job_bytes: u64,
    /// Whether this node is the leader, and a reporting member needs a snapshot or, being excluded,
    /// will need one. That member's disk may be too small for the current snapshot, but large
    /// enough for one without the jobs deleted since.
    pub(crate) peer_needs_snapshot: bool,
}

impl StorageView {
    /// The index up to which the log is purged even if a member still lacks those entries.
    pub(crate) fn forced_purge_index(&self) -> u64 {
        self.retention_index
            .unwrap_or(0)
            .min(self.catch_up_index.unwrap_or(u64::MAX))
            .min(self.snapshot_index)
    }

    /// The log's share of the volume, in bytes.
    fn log_bytes_max(&self) -> u64 {
        match self.volume_bytes {
            0 => u64::MAX,
            volume_bytes => volume_bytes / LOG_SHARE_DIVISOR,
        }
    }

    /// The bytes of log to retain for lagging members. Beyond the state's size, a snapshot is
    /// cheaper. The limit is 1/16 of the volume, or 1/64 if it is low.
    pub(crate) fn retained_log_bytes(
        volume_bytes: u64,
        state_bytes: u64,
        low_on_disk: bool,
    ) -> u64 {
        let (wanted, divisor) = if low_on_disk {
            (RETAINED_LOG_BYTES, 8 * LOG_SHARE_DIVISOR)
        } else {
            (RETAINED_LOG_BYTES.max(state_bytes), 2 * LOG_SHARE_DIVISOR)
        };
        match volume_bytes {
            0 => wanted,
            volume_bytes => wanted.min(volume_bytes / divisor),
        }
    }
}

impl SnapshotPolicy {
    fn update_reclaim(&mut self, view: &StorageView) {
        // The backlog may have drained before this process started.
        let peak = self.peak_bytes.get_or_insert(view.state_bytes);
        *peak = view.job_bytes.max(*peak);
        let is_drained = *peak - view.job_bytes > view.job_bytes.max(DRAINED_BYTES_MIN);
        self.reclaim = match self.reclaim {
            Reclaim::Idle | Reclaim::Wait(_) if !is_drained => Reclaim::Idle,
            Reclaim::Idle => Reclaim::Wait(view.now),
            Reclaim::Wait(since)
                if view.now >= since + RECLAIM_DELAY && !view.has_deferred_copies =>
            {
                *peak = view.job_bytes;
                Reclaim::Snapshot(view.applied)
            }
            Reclaim::Snapshot(index) if view.snapshot_index >= index => Reclaim::Compact,
            unchanged => unchanged,
        };
    }

    /// Whether to take a snapshot now. If so, the policy assumes that the caller starts one.
    pub(crate) fn should_snapshot(&mut self, view: &StorageView) -> bool {
        self.update_reclaim(view);
        let reclaims = matches!(self.reclaim, Reclaim::Snapshot(_));
        let log_bytes_max = view.log_bytes_max();
        let log_is_large = view.log_bytes
            > SNAPSHOT_LOG_BYTES_MIN
                .max(view.state_bytes / 2)
                .min(log_bytes_max);
        let has_new_entries = view.applied > view.snapshot_index;
        let newest = self.requested.range(..=view.snapshot_index).next_back();
        let newest = newest.map(|(index, job_bytes)| (*index, *job_bytes));
        if let Some((index, _)) = newest {
            self.requested = self.requested.split_off(&index);
        }
        // The contents of a snapshot from before this process started are unknown, so a new one is
        // assumed to be smaller.
        let is_smaller = newest.is_none_or(|(_, job_bytes)| view.job_bytes < job_bytes / 2);
        let refresh_for_peer = view.peer_needs_snapshot && has_new_entries && is_smaller;
        let urgent = view.log_bytes > log_bytes_max
            || (view.low_on_disk && has_new_entries)
            || refresh_for_peer;
        let interval = if urgent {
            SNAPSHOT_INTERVAL_URGENT
        } else {
            SNAPSHOT_INTERVAL_MIN
        };
        if self
            .last_started
            .is_some_and(|last_started| view.now < last_started + interval)
        {
            return false;
        }
        // A low disk triggers a snapshot even without new entries, because this function cannot
        // tell what has become purgeable meanwhile.
        let due =
            ((log_is_large || reclaims) && has_new_entries) || refresh_for_peer || view.low_on_disk;
        if due {
            self.last_started = Some(view.now);
            self.requested.insert(view.applied, view.job_bytes);
        }
        due
    }

    /// Whether to compact the state now, which frees the space of deleted jobs and makes later
    /// snapshots smaller. If so, the policy assumes that the caller starts the compaction.
    ///
    /// It compacts after a backlog has drained, or if a peer needs a snapshot and the state is
    /// mostly garbage. It also compacts to free space, if the disk is low, or if history is being
    /// limited and the state is mostly garbage. That requires that an eighth of the live data has
    /// been deleted since the last compaction, or a minute has passed.
    pub(crate) fn should_compact(&mut self, view: &StorageView) -> bool {
        let is_worth_it = self
            .last_compaction
            .is_none_or(|(last_started, job_bytes)| {
                view.job_bytes < job_bytes - job_bytes / 8
                    || view.now >= last_started + SNAPSHOT_INTERVAL_MIN
            });
        let is_mostly_garbage = view.state_bytes > 2 * view.job_bytes + GARBAGE_BYTES_MAX
            && self.last_compaction.is_none_or(|(last_started, _)| {
                view.now >= last_started + SNAPSHOT_INTERVAL_URGENT
            });
        let needs_space = view.low_on_disk || (view.limits_history && is_mostly_garbage);
        let reclaims = self.reclaim == Reclaim::Compact;
        if reclaims {
            self.reclaim = Reclaim::Idle;
        }
        let due = reclaims
            || (needs_space && is_worth_it)
            || (view.peer_needs_snapshot && is_mostly_garbage);
        if due {
            self.last_compaction = Some((view.now, view.job_bytes));
        }
        due
    }

    /// Returns the index up to which the log may be purged, if it is higher than the last one
    /// returned.
    pub(crate) fn next_purge_index(&mut self, view: &StorageView) -> Option<u64> {
        let purge_limit = match view.min_matched {
            Some(min_matched) => min_matched.max(view.forced_purge_index()),
            None => u64::MAX,
        };
        let upto = view.snapshot_index.min(purge_limit);
        (upto > self.purged).then(|| {
            self.purged = upto;
            upto
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    /// Returns a view at `seconds` with `entries` entries of 1 MiB each, and no snapshot.
    fn view_at(seconds: u64, entries: u64) -> StorageView {
        StorageView {
            now: Duration::from_secs(seconds),
            log_bytes: entries * MIB,
            applied: entries,
            retention_index: entries.checked_sub(256).filter(|index| *index > 0),
            ..StorageView::default()
        }
    }

    #[test]
    fn a_snapshot_is_taken_after_256_mib_of_log() {
        let mut policy = SnapshotPolicy::default();
        assert!(!policy.should_snapshot(&view_at(1, 256)));
        assert!(policy.should_snapshot(&view_at(2, 257)));
        assert!(
            !policy.should_snapshot(&view_at(3, 257)),
            "it is being taken"
        );
        let taken = |view: StorageView| StorageView {
            snapshot_index: 257,
            log_bytes: view.log_bytes - 257 * MIB,
            ..view
        };
        assert!(!policy.should_snapshot(&taken(view_at(100, 513))));
        assert!(
            policy.should_snapshot(&taken(view_at(101, 514))),
            "the next one follows after the same growth"
        );
    }

    #[test]
    fn a_large_state_is_saved_less_often() {
        let mut policy = SnapshotPolicy::default();
        let large = |view: StorageView| StorageView {
            state_bytes: 2_000 * MIB,
            ..view
        };
        assert!(!policy.should_snapshot(&large(view_at(1, 1_000))));
        assert!(policy.should_snapshot(&large(view_at(2, 1_001))));
    }

    #[test]
    fn snapshots_are_a_minute_apart() {
        let mut policy = SnapshotPolicy::default();
        assert!(policy.should_snapshot(&view_at(1, 300)));
        assert!(!policy.should_snapshot(&view_at(60, 3_000)));
        assert!(policy.should_snapshot(&view_at(61, 3_000)));
    }

    #[test]
    fn a_low_disk_triggers_a_snapshot_whatever_the_log_size() {
        let mut policy = SnapshotPolicy::default();
        let low = |view| StorageView {
            low_on_disk: true,
            ..view
        };
        assert!(policy.should_snapshot(&low(view_at(1, 1))));
        assert!(
            !policy.should_snapshot(&low(view_at(2, 1))),
            "it is being taken"
        );
        assert!(
            policy.should_snapshot(&low(view_at(3, 2))),
            "new entries make a snapshot urgent"
        );
        let saved = |view| StorageView {
            snapshot_index: 2,
            ..low(view)
        };
        assert!(
            !policy.should_snapshot(&saved(view_at(62, 2))),
            "without new entries, snapshots are a minute apart"
        );
        assert!(policy.should_snapshot(&saved(view_at(63, 2))));
    }

    #[test]
    fn a_lagging_peer_gets_a_new_snapshot_once_half_the_jobs_are_deleted() {
        let mut policy = SnapshotPolicy::default();
        let mut should_snapshot = |seconds, job_bytes, snapshot_index| {
            policy.should_snapshot(&StorageView {
                peer_needs_snapshot: true,
                job_bytes,
                snapshot_index,
                ..view_at(seconds, seconds)
            })
        };
        assert!(
            should_snapshot(1, 800, 0),
            "the size of the old snapshot is unknown"
        );
        assert!(
            !should_snapshot(3, 400, 1),
            "the peer may be receiving the existing snapshot"
        );
        assert!(should_snapshot(4, 399, 1));
        assert!(
            !should_snapshot(5, 0, 1),
            "urgent snapshots are two seconds apart"
        );
        assert!(should_snapshot(6, 0, 1), "the last request had no effect");
        assert!(!should_snapshot(100, 0, 6));
    }

    #[test]
    fn a_small_volume_limits_the_log() {
        let mut policy = SnapshotPolicy::default();
        let small = |view| StorageView {
            volume_bytes: 1_024 * MIB,
            ..view
        };
        assert!(!policy.should_snapshot(&small(view_at(1, 128))));
        assert!(policy.should_snapshot(&small(view_at(1, 129))));
        assert!(!policy.should_snapshot(&small(view_at(2, 200))));
        assert!(
            policy.should_snapshot(&small(view_at(3, 200))),
            "a fast-growing log does not wait a minute"
        );
        assert_eq!(
            StorageView::retained_log_bytes(1_024 * MIB, 0, false),
            64 * MIB
        );
    }

    #[test]
    fn as_much_log_as_state_is_retained_unless_the_disk_is_low() {
        let retained =
            |state, low| StorageView::retained_log_bytes(1 << 40, state * MIB, low) / MIB;
        assert_eq!(retained(1, false), 256);
        assert_eq!(retained(2_000, false), 2_000);
        assert_eq!(retained(2_000, true), 256);
    }

    /// Runs the policy once a second on these sizes of live data, in MiB. Returns the seconds of
    /// its snapshots and compactions.
    fn reclaim_steps(state_mib: u64, job_mib: impl Fn(u64) -> u64) -> Vec<(u64, &'static str)> {
        let (mut policy, mut snapshot_index, mut steps) =
            (SnapshotPolicy::default(), 0, Vec::new());
        for second in 1..400 {
            let view = StorageView {
                state_bytes: state_mib * MIB,
                job_bytes: job_mib(second) * MIB,
                log_bytes: 0,
                snapshot_index,
                ..view_at(second, second)
            };
            if policy.should_snapshot(&view) {
                snapshot_index = second;
                steps.push((second, "snapshot"));
            }
            if policy.should_compact(&view) {
                steps.push((second, "compact"));
            }
        }
        steps
    }

    #[test]
    fn the_space_of_a_drained_backlog_is_reclaimed_once() {
        let drained = reclaim_steps(0, |second| if second < 100 { 900 } else { 1 });
        assert_eq!(drained, [(145, "snapshot"), (146, "compact")]);
        let restarted = reclaim_steps(900, |_| 1);
        assert_eq!(restarted, [(46, "snapshot"), (47, "compact")]);
        let recurring = reclaim_steps(0, |second| if second % 30 == 0 { 900 } else { 1 });
        assert_eq!(recurring, []);
        assert_eq!(reclaim_steps(900, |_| 450), [], "half of it is live");
    }

    #[test]
    fn a_low_disk_is_compacted_after_enough_deletions_or_a_minute() {
        let mut policy = SnapshotPolicy::default();
        let mut compacts = |seconds, job_bytes, low_on_disk| {
            policy.should_compact(&StorageView {
                job_bytes,
                low_on_disk,
                ..view_at(seconds, 1)
            })
        };
        assert!(!compacts(1, 800, false));
        assert!(compacts(2, 800, true));
        assert!(!compacts(3, 700, true), "too few jobs were deleted");
        assert!(compacts(4, 699, true));
        assert!(!compacts(63, 690, true));
        assert!(compacts(64, 690, true), "a minute later it may be worth it");
        assert!(compacts(65, 0, true));
        assert!(!compacts(66, 0, true));
    }

    #[test]
    fn garbage_is_compacted_when_a_peer_needs_a_snapshot() {
        let mut policy = SnapshotPolicy::default();
        let mut compacts = |seconds, peer_needs_snapshot, state_bytes: u64| {
            policy.should_compact(&StorageView {
                job_bytes: 100 * 1024 * 1024,
                state_bytes: state_bytes * 1024 * 1024,
                peer_needs_snapshot,
                ..view_at(seconds, 1)
            })
        };
        assert!(!compacts(1, false, 900), "no peer needs a snapshot");
        assert!(!compacts(1, true, 204), "about half of the state is live");
        assert!(compacts(1, true, 205));
        assert!(
            !compacts(2, true, 205),
            "the last compaction may still be running"
        );
        assert!(compacts(3, true, 205));
    }

    #[test]
    fn the_log_is_purged_only_up_to_the_snapshot() {
        let mut policy = SnapshotPolicy::default();
        assert_eq!(policy.next_purge_index(&view_at(1, 900)), None);
        let saved = StorageView {
            snapshot_index: 500,
            ..view_at(2, 900)
        };
        assert_eq!(policy.next_purge_index(&saved), Some(500));
        assert_eq!(
            policy.next_purge_index(&saved),
            None,
            "the same index is not returned twice"
        );
    }

    #[test]
    fn log_is_retained_for_a_lagging_member_up_to_a_limit() {
        let lagging = |min_matched| StorageView {
            snapshot_index: 890,
            min_matched: Some(min_matched),
            ..view_at(2, 900)
        };
        let purge_index =
            |min_matched| SnapshotPolicy::default().next_purge_index(&lagging(min_matched));
        assert_eq!(
            purge_index(800),
            Some(800),
            "the 100 MiB that the member lacks are retained"
        );
        assert_eq!(purge_index(3), Some(644), "at most 256 MiB are retained");
        assert_eq!(purge_index(899), Some(890), "it has caught up");
    }

    #[test]
    fn all_the_log_that_a_member_needs_is_retained_while_it_catches_up() {
        let mut policy = SnapshotPolicy::default();
        let mut purge_index = |catch_up_index| {
            policy.next_purge_index(&StorageView {
                snapshot_index: 890,
                min_matched: Some(0),
                catch_up_index,
                ..view_at(2, 900)
            })
        };
        assert_eq!(purge_index(Some(0)), None, "it is receiving a snapshot");
        assert_eq!(purge_index(Some(100)), Some(100));
        assert_eq!(purge_index(None), Some(644), "it has stopped gaining");
    }

    #[test]
    fn no_log_is_retained_without_other_members() {
        let mut policy = SnapshotPolicy::default();
        let view = StorageView {
            snapshot_index: 890,
            ..view_at(2, 900)
        };
        assert_eq!(policy.next_purge_index(&view), Some(890));
    }
}
