use std::{collections::BTreeSet, time::Duration};

use serde::Serialize;
use trellis_types::NodeId;

/// Room on the volume of a data folder, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DiskSpace {
    /// What an unprivileged process may still write.
    pub free: u64,
    /// The volume's size; 0 if unknown.
    pub total: u64,
}

impl DiskSpace {
    /// The same, or `None` if nobody has looked or told.
    pub(crate) fn if_known(self) -> Option<Self> {
        (self.total != 0).then_some(self)
    }
}

/// Below how much free space a node counts as short of disk: the smaller of the two. What is left
/// then is for deleting, and for what makes room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskThreshold {
    /// So many bytes.
    pub bytes: u64,
    /// So many hundredths of the volume.
    pub percent: u8,
}

impl Default for DiskThreshold {
    /// 1 GiB, or 10 % of a volume where that is less.
    fn default() -> Self {
        Self {
            bytes: 1024 * 1024 * 1024,
            percent: 10,
        }
    }
}

impl DiskThreshold {
    fn bytes_for(self, space: DiskSpace) -> u64 {
        self.bytes.min(space.total / 100 * u64::from(self.percent))
    }

    /// Bytes of a volume that are not for the mark.
    pub(crate) fn usable_bytes(self, space: DiskSpace) -> u64 {
        space.total - self.bytes_for(space)
    }

    /// From here on a volume has room for whatever comes: a quarter above the mark.
    pub(super) fn recovery_bytes(self, space: DiskSpace) -> u64 {
        let threshold = self.bytes_for(space);
        threshold.saturating_add(threshold / 4)
    }

    /// Whether a volume is short: below the mark, or, once it was (`before`), below 1.25 × mark.
    pub fn is_low(self, space: DiskSpace, was_low: bool) -> bool {
        let bound = if was_low {
            self.recovery_bytes(space)
        } else {
            self.bytes_for(space)
        };
        space.total != 0 && space.free < bound
    }

    /// Whether a volume may be short soon, so that it is to be looked at often.
    pub(crate) fn is_nearly_low(self, space: DiskSpace) -> bool {
        space.total != 0 && space.free < self.bytes_for(space).saturating_mul(4)
    }

    /// Bytes above the mark; as many as there can be if nobody has told of the volume.
    fn headroom(self, space: DiskSpace) -> u64 {
        match space.if_known() {
            Some(space) => space.free.saturating_sub(self.bytes_for(space)),
            None => u64::MAX,
        }
    }
}

/// What of the voters' disks follows for the cluster.
///
/// A voter that is short alone is left out, as if it were down: the others have its jobs, and it
/// must not stop them. Puts are refused when those with room are no majority; then the short ones
/// are needed, and what is left of their disks is for deleting.
///
/// Every node looks for itself, at the same table. Keeps who is short, for the hysteresis and so
/// that status and log can name them.
#[derive(Debug, Default)]
pub(crate) struct DiskMonitor {
    low: BTreeSet<NodeId>,
    refuses_puts: bool,
}

impl DiskMonitor {
    /// Looks at all voters; `None` is one that is not there. True if the list of who is short
    /// changed.
    pub(crate) fn update(
        &mut self,
        threshold: DiskThreshold,
        voters: &[(NodeId, Option<DiskSpace>)],
    ) -> bool {
        let reported = || {
            voters
                .iter()
                .filter_map(|(id, space)| Some((*id, (*space)?)))
        };
        let low: BTreeSet<NodeId> = reported()
            .filter(|(id, space)| threshold.is_low(*space, self.low.contains(id)))
            .map(|(id, _)| id)
            .collect();
        // One that is about to be short is nobody to go on with: all that fill alike cross the mark
        // within moments, and none is to be left out then.
        let with_space = reported().filter(|(_, space)| !threshold.is_low(*space, true));
        self.refuses_puts = !low.is_empty() && with_space.count() <= voters.len() / 2;
        std::mem::replace(&mut self.low, low) != self.low
    }

    /// Who is short.
    pub(crate) fn low_voters(&self) -> &BTreeSet<NodeId> {
        &self.low
    }

    /// Whether puts should be refused.
    pub(crate) fn refuses_puts(&self) -> bool {
        self.refuses_puts
    }

    /// Whether the cluster goes on without this voter.
    pub(crate) fn should_exclude(&self, id: NodeId) -> bool {
        !self.refuses_puts && self.low.contains(&id)
    }
}

/// How many bytes a byte of an entry may take on a disk before it is at rest there: in the log, in
/// the state, and once more while that is compacted.
const WRITE_AMPLIFICATION: u64 = 3;

/// Bytes of entries that a majority has room for above its marks: of each voter its room, and how
/// many bytes of entries it may have taken in since it measured that.
pub(crate) fn write_budget(threshold: DiskThreshold, voters: &[(DiskSpace, u64)]) -> u64 {
    let mut budgets: Vec<u64> = voters
        .iter()
        .map(|(space, accepted)| {
            (threshold.headroom(*space) / WRITE_AMPLIFICATION).saturating_sub(*accepted)
        })
        .collect();
    budgets.sort_unstable_by(|left, right| right.cmp(left));
    budgets.get(budgets.len() / 2).copied().unwrap_or(u64::MAX)
}

/// How long a voter may be short of disk before it is left out. Its log takes up to an eighth of the volume, so a
/// snapshot and a purge usually end the shortage within seconds, and its clients need not be disconnected.
pub(crate) const RECLAIM_GRACE: Duration = Duration::from_secs(10);

/// Bytes of entries that such a voter may still accept, `elapsed` into its grace period and with `taken` bytes accepted
/// since. 0 ends the period. That is enough for deletes, but puts cannot use up the reserve.
pub(crate) fn grace_budget(
    threshold: DiskThreshold,
    space: DiskSpace,
    elapsed: Duration,
    accepted: u64,
) -> u64 {
    let reserve = threshold.bytes_for(space);
    if elapsed >= RECLAIM_GRACE || space.free < reserve / 2 {
        return 0;
    }
    (reserve / 4 / WRITE_AMPLIFICATION).saturating_sub(accepted)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    const THRESHOLD: DiskThreshold = DiskThreshold {
        bytes: 1_024 * MIB,
        percent: 10,
    };

    fn space(free_mib: u64) -> DiskSpace {
        DiskSpace {
            free: free_mib * MIB,
            total: 100_000 * MIB,
        }
    }

    /// Three voters with so many MiB; 0 is one that is not there.
    fn voters(free: [u64; 3]) -> Vec<(NodeId, Option<DiskSpace>)> {
        let voter = |(id, free)| (NodeId(id), (free > 0).then(|| space(free)));
        (1..).zip(free).map(voter).collect()
    }

    #[test]
    fn a_low_voter_is_excluded_until_it_is_a_quarter_above_the_threshold() {
        let mut monitor = DiskMonitor::default();
        assert!(!monitor.update(THRESHOLD, &voters([1_024, 9_000, 9_000])));
        assert!(monitor.update(THRESHOLD, &voters([1_023, 9_000, 9_000])));
        assert_eq!(monitor.low_voters(), &[NodeId(1)].into());
        assert!(monitor.should_exclude(NodeId(1)) && !monitor.refuses_puts());
        assert!(!monitor.update(THRESHOLD, &voters([1_279, 9_000, 9_000])));
        assert!(
            monitor.should_exclude(NodeId(1)),
            "being just above the threshold is not enough"
        );
        assert!(monitor.update(THRESHOLD, &voters([1_280, 9_000, 9_000])));
        assert!(!monitor.should_exclude(NodeId(1)));
    }

    #[test]
    fn puts_are_refused_when_no_majority_has_space() {
        let evaluate = |free| {
            let mut monitor = DiskMonitor::default();
            monitor.update(THRESHOLD, &voters(free));
            let excluded = (1..=3).map(NodeId).filter(|id| monitor.should_exclude(*id));
            (monitor.refuses_puts(), excluded.count())
        };
        assert_eq!(evaluate([9_000, 9_000, 9_000]), (false, 0));
        assert_eq!(evaluate([9_000, 9_000, 0]), (false, 0), "no voter is low");
        assert_eq!(evaluate([1_000, 9_000, 9_000]), (false, 1));
        assert_eq!(evaluate([1_000, 1_000, 9_000]), (true, 0));
        assert_eq!(
            evaluate([1_000, 9_000, 0]),
            (true, 0),
            "the low voter is needed for a majority"
        );
        assert_eq!(
            evaluate([1_000, 1_100, 1_100]),
            (true, 0),
            "the disks fill at the same rate"
        );
    }

    #[test]
    fn the_grace_period_is_bounded_by_time_free_space_and_writes() {
        let budget = |free, seconds, accepted| {
            grace_budget(
                THRESHOLD,
                space(free),
                Duration::from_secs(seconds),
                accepted * MIB,
            ) / MIB
        };
        assert_eq!(budget(1_000, 0, 0), 85);
        assert_eq!(budget(512, 9, 80), 5);
        assert_eq!(
            [
                budget(1_000, 10, 0),
                budget(511, 0, 0),
                budget(1_000, 0, 86)
            ],
            [0; 3]
        );
    }

    #[test]
    fn a_small_volume_has_a_lower_threshold_and_an_unknown_one_is_not_low() {
        let small = |free| DiskSpace {
            free: free * MIB,
            total: 1_000 * MIB,
        };
        assert!(!THRESHOLD.is_low(small(100), false));
        assert!(THRESHOLD.is_low(small(99), false));
        assert!(!THRESHOLD.is_low(DiskSpace::default(), false));
    }

    #[test]
    fn the_write_budget_is_what_a_majority_can_store() {
        let above_threshold = |free: u64| space(1_024 + free);
        let budget = |voters: &[(DiskSpace, u64)]| write_budget(THRESHOLD, voters) / MIB;
        assert_eq!(budget(&[(above_threshold(300), 0)]), 100);
        assert_eq!(
            budget(&[
                (above_threshold(3), 0),
                (above_threshold(300), 0),
                (above_threshold(600), 0)
            ]),
            100
        );
        assert_eq!(
            budget(&[(above_threshold(300), 0), (above_threshold(600), 0)]),
            100,
            "both are needed"
        );
        assert_eq!(
            budget(&[(above_threshold(300), 40 * MIB)]),
            60,
            "it has accepted entries since the measurement"
        );
        assert_eq!(budget(&[(above_threshold(300), 400 * MIB)]), 0);
    }
}
