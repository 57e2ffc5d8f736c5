use std::{collections::BTreeMap, time::Duration};

/// Log bytes since the last snapshot that call for the next, at least.
pub(super) const SNAPSHOT_LOG_BYTES_MIN: u64 = 256 * 1024 * 1024;

/// Two snapshots are at least this far apart.
pub(super) const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// Unless the volume asks for it: the log has outgrown its share of it, or the disk is short.
pub(super) const SNAPSHOT_INTERVAL_HURRIED: Duration = Duration::from_secs(2);

/// Bytes of deleted jobs in a snapshot that are no reason to make another one for who needs it.
const WASTE_BEARABLE: u64 = 4 * 1024 * 1024;

/// The share of the volume, one in so many, that the log may take before a snapshot is made whatever
/// else is so.
const LOG_SHARE: u64 = 8;

/// Bytes of log kept behind a snapshot for live members that lack them, so that they need no
/// snapshot themselves.
pub(crate) const LOG_KEPT_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Decides when to take a snapshot and how far to purge the log behind it: by bytes, because
/// entries differ in size by four orders of magnitude.
///
/// Moments are durations since the node's start. Source: design 10.3 (the log is purged only up to
/// a durable snapshot), 10.10 and 11.5.
#[derive(Debug, Default)]
pub(crate) struct SnapshotPolicy {
    begun: Option<Duration>,
    /// At which index each was asked for that is not older than the newest, and the bytes of jobs then.
    /// Not all are made: while one is, nobody begins a second.
    asked: BTreeMap<u64, u64>,
    /// When the last compaction began, and the bytes of jobs then.
    compacted: Option<(Duration, u64)>,
    purged: u64,
}

/// What the policy looks at.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogView {
    /// Since the node's start.
    pub(crate) now: Duration,
    /// Bytes of log behind the newest durable snapshot.
    pub(crate) grown: u64,
    /// Bytes of the state on disk.
    pub(crate) state: u64,
    /// The last applied index.
    pub(crate) applied: u64,
    /// The last index of the newest durable snapshot; 0 if there is none.
    pub(crate) snapshot: u64,
    /// The last index on all members for which the log is kept; `None` if there are none.
    pub(crate) matched: Option<u64>,
    /// The greatest index behind which [`LogView::kept`] bytes are left; `None` if the log has no more
    /// than that.
    pub(crate) keeping: Option<u64>,
    /// Bytes of the volume; 0 if unknown.
    pub(crate) volume: u64,
    /// Whether the disk is below its mark: then the size of the log does not matter.
    pub(crate) short_of_disk: bool,
    /// Whether message history is being deleted for lack of disk space, or soon will be.
    pub(crate) limits_history: bool,
    /// About how many bytes of jobs there are.
    pub(crate) jobs: u64,
    /// Whether this node leads and a member that is there needs a snapshot, or will: it is left out. Its disk may have no room for
    /// the newest, and for one without the jobs that are gone since.
    pub(crate) feeds_laggard: bool,
}

impl LogView {
    /// Bytes of log that the volume bears.
    fn log_max(&self) -> u64 {
        match self.volume {
            0 => u64::MAX,
            volume => volume / LOG_SHARE,
        }
    }

    /// Bytes of log that are kept for live members that lack them.
    pub(crate) fn kept(volume: u64, short_of_disk: bool) -> u64 {
        let share = if short_of_disk {
            8 * LOG_SHARE
        } else {
            2 * LOG_SHARE
        };
        match volume {
            0 => LOG_KEPT_BYTES_MAX,
            volume => LOG_KEPT_BYTES_MAX.min(volume / share),
        }
    }
}

impl SnapshotPolicy {
    /// Whether to take a snapshot now. Saying so counts as having begun one.
    pub(crate) fn due(&mut self, view: &LogView) -> bool {
        let log_max = view.log_max();
        let enough = view.grown > SNAPSHOT_LOG_BYTES_MIN.max(view.state / 2).min(log_max);
        let new = view.applied > view.snapshot;
        let newest = self.asked.range(..=view.snapshot).next_back();
        let newest = newest.map(|(index, jobs)| (*index, *jobs));
        if let Some((index, _)) = newest {
            self.asked = self.asked.split_off(&index);
        }
        // Of one from before this process nothing is known.
        let is_smaller = newest.is_none_or(|(_, jobs)| view.jobs < jobs / 2);
        let feeds = view.feeds_laggard && new && is_smaller;
        let hurried = view.grown > log_max || (view.short_of_disk && new) || feeds;
        let interval = match hurried {
            true => SNAPSHOT_INTERVAL_HURRIED,
            false => SNAPSHOT_INTERVAL_MIN,
        };
        if self.begun.is_some_and(|begun| view.now < begun + interval) {
            return false;
        }
        // The wish for room is granted even if nothing new is to be saved: what may be purged
        // meanwhile is not known here.
        let due = (enough && new) || feeds || view.short_of_disk;
        if due {
            self.begun = Some(view.now);
            self.asked.insert(view.applied, view.jobs);
        }
        due
    }

    /// Whether to give the room of deleted jobs back now, and so to make the newest snapshot smaller: the
    /// disk is short, and either an eighth of what there was the last time is gone, or that is a while
    /// ago; or a member needs the snapshot or history needs the space, and most of it is deleted jobs. Returning true
    /// counts as starting the compaction.
    pub(crate) fn should_compact(&mut self, view: &LogView) -> bool {
        let is_worth_it = self.compacted.is_none_or(|(begun, jobs)| {
            view.jobs < jobs - jobs / 8 || view.now >= begun + SNAPSHOT_INTERVAL_MIN
        });
        let is_waste = view.state > 2 * view.jobs + WASTE_BEARABLE
            && self
                .compacted
                .is_none_or(|(begun, _)| view.now >= begun + SNAPSHOT_INTERVAL_HURRIED);
        let needs_room = view.short_of_disk || (view.limits_history && is_waste);
        let due = (needs_room && is_worth_it) || (view.feeds_laggard && is_waste);
        if due {
            self.compacted = Some((view.now, view.jobs));
        }
        due
    }

    /// Up to which index the log may be purged now, if further than before.
    pub(crate) fn purge_to(&mut self, view: &LogView) -> Option<u64> {
        let kept = match view.matched {
            // What is behind the kept bytes goes, whoever lacks it.
            Some(matched) => matched.max(view.keeping.unwrap_or(0)),
            None => u64::MAX,
        };
        let upto = view.snapshot.min(kept);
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

    /// Entries of 1 MiB each, none of them in a snapshot.
    fn at(seconds: u64, entries: u64) -> LogView {
        LogView {
            now: Duration::from_secs(seconds),
            grown: entries * MIB,
            applied: entries,
            keeping: entries.checked_sub(256).filter(|index| *index > 0),
            ..LogView::default()
        }
    }

    #[test]
    fn a_quarter_gibibyte_of_log_calls_for_a_snapshot() {
        let mut policy = SnapshotPolicy::default();
        assert!(!policy.due(&at(1, 256)));
        assert!(policy.due(&at(2, 257)));
        assert!(!policy.due(&at(3, 257)), "it is being taken");
        let taken = |view: LogView| LogView {
            snapshot: 257,
            grown: view.grown - 257 * MIB,
            ..view
        };
        assert!(!policy.due(&taken(at(100, 513))));
        assert!(policy.due(&taken(at(101, 514))), "and again after as much");
    }

    #[test]
    fn a_large_state_is_saved_less_often() {
        let mut policy = SnapshotPolicy::default();
        let large = |view: LogView| LogView {
            state: 2_000 * MIB,
            ..view
        };
        assert!(!policy.due(&large(at(1, 1_000))));
        assert!(policy.due(&large(at(2, 1_001))));
    }

    #[test]
    fn snapshots_are_a_minute_apart() {
        let mut policy = SnapshotPolicy::default();
        assert!(policy.due(&at(1, 300)));
        assert!(!policy.due(&at(60, 3_000)));
        assert!(policy.due(&at(61, 3_000)));
    }

    #[test]
    fn below_the_disk_mark_the_size_of_the_log_does_not_matter() {
        let mut policy = SnapshotPolicy::default();
        let short = |view| LogView {
            short_of_disk: true,
            ..view
        };
        assert!(policy.due(&short(at(1, 1))));
        assert!(!policy.due(&short(at(2, 1))), "it is being taken");
        assert!(policy.due(&short(at(3, 2))), "what is new frees what was");
        let saved = |view| LogView {
            snapshot: 2,
            ..short(view)
        };
        assert!(!policy.due(&saved(at(62, 2))), "nothing new: once a minute");
        assert!(policy.due(&saved(at(63, 2))));
    }

    #[test]
    fn who_needs_a_snapshot_is_offered_a_smaller_one_when_jobs_are_gone() {
        let mut policy = SnapshotPolicy::default();
        let mut offers = |seconds, jobs, snapshot| {
            policy.due(&LogView {
                feeds_laggard: true,
                jobs,
                snapshot,
                ..at(seconds, seconds)
            })
        };
        assert!(offers(1, 800, 0), "what is in the old one is not known");
        assert!(
            !offers(3, 400, 1),
            "it may be on its way with the one there is"
        );
        assert!(offers(4, 399, 1));
        assert!(!offers(5, 0, 1), "at most every other second");
        assert!(offers(6, 0, 1), "the last one was not made");
        assert!(!offers(100, 0, 6));
    }

    #[test]
    fn a_small_volume_bears_a_short_log() {
        let mut policy = SnapshotPolicy::default();
        let small = |view| LogView {
            volume: 1_024 * MIB,
            ..view
        };
        assert!(!policy.due(&small(at(1, 128))));
        assert!(policy.due(&small(at(1, 129))));
        assert!(!policy.due(&small(at(2, 200))));
        assert!(
            policy.due(&small(at(3, 200))),
            "whoever writes fast waits for no minute"
        );
        assert_eq!(LogView::kept(1_024 * MIB, false), 64 * MIB);
        assert_eq!(LogView::kept(1 << 40, true), LOG_KEPT_BYTES_MAX);
    }

    #[test]
    fn the_room_of_deleted_jobs_is_given_back_when_it_is_worth_it() {
        let mut policy = SnapshotPolicy::default();
        let mut compacts = |seconds, jobs, short_of_disk| {
            policy.should_compact(&LogView {
                jobs,
                short_of_disk,
                ..at(seconds, 1)
            })
        };
        assert!(!compacts(1, 800, false));
        assert!(compacts(2, 800, true));
        assert!(!compacts(3, 700, true), "not enough is gone");
        assert!(compacts(4, 699, true));
        assert!(!compacts(63, 690, true));
        assert!(compacts(64, 690, true), "a minute later it may be worth it");
        assert!(compacts(65, 0, true));
        assert!(!compacts(66, 0, true));
    }

    #[test]
    fn a_snapshot_that_somebody_needs_is_rid_of_deleted_jobs() {
        let mut policy = SnapshotPolicy::default();
        let mut compacts = |seconds, feeds_laggard, state: u64| {
            policy.should_compact(&LogView {
                jobs: 100 * 1024 * 1024,
                state: state * 1024 * 1024,
                feeds_laggard,
                ..at(seconds, 1)
            })
        };
        assert!(!compacts(1, false, 900), "nobody needs it");
        assert!(!compacts(1, true, 204), "half of it are jobs");
        assert!(compacts(1, true, 205));
        assert!(!compacts(2, true, 205), "it may be under way");
        assert!(compacts(3, true, 205));
    }

    #[test]
    fn nothing_is_purged_that_no_snapshot_holds() {
        let mut policy = SnapshotPolicy::default();
        assert_eq!(policy.purge_to(&at(1, 900)), None);
        let saved = LogView {
            snapshot: 500,
            ..at(2, 900)
        };
        assert_eq!(policy.purge_to(&saved), Some(500));
        assert_eq!(policy.purge_to(&saved), None, "not twice");
    }

    #[test]
    fn what_a_live_member_lacks_is_kept_up_to_a_bound() {
        let behind = |matched| LogView {
            snapshot: 890,
            matched: Some(matched),
            ..at(2, 900)
        };
        let first = |matched| SnapshotPolicy::default().purge_to(&behind(matched));
        assert_eq!(first(800), Some(800), "it lacks 100 MiB: they stay");
        assert_eq!(first(3), Some(644), "it lacks too much: 256 MiB stay");
        assert_eq!(first(899), Some(890), "it has caught up");
    }

    #[test]
    fn nothing_is_kept_for_those_who_are_gone() {
        let mut policy = SnapshotPolicy::default();
        let view = LogView {
            snapshot: 890,
            ..at(2, 900)
        };
        assert_eq!(policy.purge_to(&view), Some(890));
    }
}
