//! Decides how the cluster responds to low disk space. This module does no I/O.
//!
//! One full disk should not stop all puts, and a fast producer must not fill a disk between two
//! checks. A voter becomes *low* when its free space falls below the [`DiskThreshold`], and
//! recovers at 1.25 times the threshold.
//!
//! - While a majority of voters has space, a low voter is *excluded*: it accepts no entries or
//!   clients, as if it were down, but still votes. It first gets a grace period to reclaim space
//!   ([`grace_budget`]).
//! - If no majority has space, the low voters are needed. They keep participating, and the cluster
//!   refuses puts, so that the remaining space is left for deletes.
//! - Between checks, a [`write_budget`] limits the bytes of entries that may be written.
//!
//! Each node decides for itself from the table of member reports, so an exclusion is not
//! replicated. See design 11.5 and ADR 0009.

use std::{collections::BTreeSet, time::Duration};

pub use trellis_types::DiskSpace;
use trellis_types::NodeId;

/// With less free space than this above the threshold, the [`write_budget`] may be too small for a
/// single put. It covers an entry of 8 MiB, and the error of 1 MiB in the count of accepted bytes.
const HEADROOM_BYTES_MIN: u64 = 32 * 1024 * 1024;

/// The free space below which a node is low on disk space. The smaller of the two values applies.
/// The remaining space is a reserve for deletes, snapshots and compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskThreshold {
    /// The threshold in bytes.
    pub bytes: u64,
    /// The threshold as a percentage of the volume's size.
    pub percent: u8,
}

impl Default for DiskThreshold {
    /// Returns 1 GiB, or 10% of the volume if that is less.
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

    /// The size of the volume minus the threshold.
    pub(crate) fn usable_bytes(self, space: DiskSpace) -> u64 {
        space.total - self.bytes_for(space)
    }

    /// The free space at which a low volume has recovered: 1.25 times the threshold.
    pub(crate) fn recovery_bytes(self, space: DiskSpace) -> u64 {
        let threshold = self.bytes_for(space);
        threshold.saturating_add(threshold / 4)
    }

    /// Whether the free space is below the threshold or, if the volume `was_low`, still below 1.25
    /// times the threshold. An unknown volume is not low.
    pub fn is_low(self, space: DiskSpace, was_low: bool) -> bool {
        let bound = if was_low {
            self.recovery_bytes(space)
        } else {
            self.bytes_for(space)
        };
        space.total != 0 && space.free < bound
    }

    /// Whether the free space is so close to the threshold, or below it, that no put may fit.
    pub(crate) fn lacks_headroom(self, space: DiskSpace) -> bool {
        self.headroom(space) < HEADROOM_BYTES_MIN
    }

    /// Whether the free space is below four times the threshold, so that it should be measured more
    /// often.
    pub(crate) fn is_nearly_low(self, space: DiskSpace) -> bool {
        space.total != 0 && space.free < self.bytes_for(space).saturating_mul(4)
    }

    /// The free space above the threshold, or `u64::MAX` if the volume is unknown.
    fn headroom(self, space: DiskSpace) -> u64 {
        match space.if_known() {
            Some(space) => space.free.saturating_sub(self.bytes_for(space)),
            None => u64::MAX,
        }
    }
}

/// Tracks which voters are low on disk space, and whether to exclude them or to refuse puts.
///
/// Every node runs its own monitor on the same member table. The set of low voters is kept for
/// hysteresis, and so that the status and log can name them.
#[derive(Debug, Default)]
pub(crate) struct DiskMonitor {
    low: BTreeSet<NodeId>,
    refuses_puts: bool,
}

impl DiskMonitor {
    /// Updates the monitor with every voter's disk space, which is `None` without a recent report.
    /// Returns whether the set of low voters changed.
    ///
    /// While puts are refused, a voter that lacks headroom is also low. For example, a leader
    /// with 1 MiB above the threshold has no write budget. It would otherwise refuse all puts, and
    /// so never become low, reclaim space or hand over. A voter with 200 MiB above the threshold
    /// does not become low, because one brief refusal would then exclude it or stop all puts until
    /// space is freed.
    pub(crate) fn update(
        &mut self,
        threshold: DiskThreshold,
        voters: &[(NodeId, Option<DiskSpace>)],
        are_puts_refused: bool,
    ) -> bool {
        let reported = || {
            voters
                .iter()
                .filter_map(|(id, space)| Some((*id, (*space)?)))
        };
        let low: BTreeSet<NodeId> = reported()
            .filter(|(id, space)| {
                let blocks_puts = are_puts_refused && threshold.lacks_headroom(*space);
                threshold.is_low(*space, blocks_puts || self.low.contains(id))
            })
            .map(|(id, _)| id)
            .collect();
        // A voter just above the threshold does not count as having space. Disks that fill at the
        // same rate cross it within moments of each other, and none should be excluded then.
        let with_space = reported().filter(|(_, space)| !threshold.is_low(*space, true));
        self.refuses_puts = !low.is_empty() && with_space.count() <= voters.len() / 2;
        std::mem::replace(&mut self.low, low) != self.low
    }

    pub(crate) fn low_voters(&self) -> &BTreeSet<NodeId> {
        &self.low
    }

    /// Whether puts should be refused, because a voter is low and no majority has space.
    pub(crate) fn refuses_puts(&self) -> bool {
        self.refuses_puts
    }

    /// Whether a node with this much `space` should reclaim what it can. If no majority has space,
    /// any node that reaches 1.25 times the threshold may complete one, so it reclaims space even
    /// if it is not low.
    pub(crate) fn should_reclaim(
        &self,
        threshold: DiskThreshold,
        space: DiskSpace,
        was_reclaiming: bool,
        are_puts_refused: bool,
    ) -> bool {
        let blocks_puts = are_puts_refused && threshold.lacks_headroom(space);
        threshold.is_low(space, was_reclaiming || self.refuses_puts || blocks_puts)
    }

    /// Whether the cluster should continue without this voter, because it is low while a majority
    /// has space.
    pub(crate) fn should_exclude(&self, id: NodeId) -> bool {
        !self.refuses_puts && self.low.contains(&id)
    }
}

/// The bytes of disk that one byte of an entry may temporarily take: one in the log, one in the
/// state, and one more during compaction.
pub const WRITE_AMPLIFICATION: u64 = 3;

/// The approximate disk space that a job takes in addition to its body.
pub const JOB_OVERHEAD_BYTES: u64 = 128;

/// Returns the bytes of entries that a majority of `voters` can store without falling below the
/// threshold. Each item is a voter's disk space, and the bytes of entries that it may have accepted
/// since that was measured.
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

/// How long a voter may be low before it is excluded. Its log takes up to an eighth of the volume,
/// so a snapshot and a purge usually free enough space within seconds, and its clients need not be
/// disconnected.
pub(crate) const RECLAIM_GRACE: Duration = Duration::from_secs(10);

/// Returns the bytes of entries that a low voter may still accept, `elapsed` into its grace period
/// and after accepting `accepted` bytes in it. A result of 0 ends the period. The budget is enough
/// for deletes, but too small for puts to use up the reserve.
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

    /// Returns three voters with this much free space, in MiB. 0 stands for a voter without a
    /// report.
    fn voters(free: [u64; 3]) -> Vec<(NodeId, Option<DiskSpace>)> {
        let voter = |(id, free)| (NodeId(id), (free > 0).then(|| space(free)));
        (1..).zip(free).map(voter).collect()
    }

    #[test]
    fn a_low_voter_is_excluded_until_it_is_a_quarter_above_the_threshold() {
        let mut monitor = DiskMonitor::default();
        assert!(!monitor.update(THRESHOLD, &voters([1_024, 9_000, 9_000]), false));
        assert!(monitor.update(THRESHOLD, &voters([1_023, 9_000, 9_000]), false));
        assert_eq!(monitor.low_voters(), &[NodeId(1)].into());
        assert!(monitor.should_exclude(NodeId(1)) && !monitor.refuses_puts());
        assert!(!monitor.update(THRESHOLD, &voters([1_279, 9_000, 9_000]), false));
        assert!(
            monitor.should_exclude(NodeId(1)),
            "being just above the threshold is not enough"
        );
        assert!(monitor.update(THRESHOLD, &voters([1_280, 9_000, 9_000]), false));
        assert!(!monitor.should_exclude(NodeId(1)));
    }

    #[test]
    fn a_voter_just_above_the_threshold_is_low_once_puts_are_refused() {
        let mut monitor = DiskMonitor::default();
        let voters = voters([1_025, 1_280, 9_000]);
        assert!(!monitor.update(THRESHOLD, &voters, false));
        assert!(monitor.update(THRESHOLD, &voters, true));
        assert_eq!(monitor.low_voters(), &[NodeId(1)].into());
        assert!(monitor.should_exclude(NodeId(1)) && !monitor.refuses_puts());
        assert!(!monitor.update(THRESHOLD, &voters, false), "it stays low");
    }

    #[test]
    fn a_brief_refusal_does_not_affect_voters_with_headroom() {
        for free in [[1_056, 9_000, 9_000], [1_200, 1_200, 1_200]] {
            let mut monitor = DiskMonitor::default();
            assert!(!monitor.update(THRESHOLD, &voters(free), true), "{free:?}");
            assert!(!monitor.should_exclude(NodeId(1)) && !monitor.refuses_puts());
        }
    }

    #[test]
    fn a_voter_is_not_excluded_after_the_shortage_of_another() {
        let mut monitor = DiskMonitor::default();
        monitor.update(THRESHOLD, &voters([1_000, 1_200, 9_000]), true);
        assert!(monitor.refuses_puts());
        monitor.update(THRESHOLD, &voters([9_000, 1_200, 9_000]), true);
        assert!(monitor.low_voters().is_empty() && !monitor.refuses_puts());
    }

    #[test]
    fn a_node_reclaims_space_if_it_is_low_or_blocks_puts() {
        for (free, was_reclaiming, are_puts_refused, expected) in [
            ([1_023, 9_000, 9_000], false, false, true),
            // Just above the threshold, it reclaims only if no put may fit.
            ([1_025, 9_000, 9_000], false, false, false),
            ([1_025, 9_000, 9_000], false, true, true),
            ([1_200, 9_000, 9_000], false, true, false),
            // Another voter is low, so this one must recover to complete a majority.
            ([1_200, 1_000, 9_000], false, true, true),
            ([1_280, 1_000, 1_000], false, true, false),
            // Once it has started, it continues until it has recovered.
            ([1_279, 9_000, 9_000], true, false, true),
            ([1_280, 9_000, 9_000], true, false, false),
        ] {
            let mut monitor = DiskMonitor::default();
            monitor.update(THRESHOLD, &voters(free), are_puts_refused);
            let reclaims =
                monitor.should_reclaim(THRESHOLD, space(free[0]), was_reclaiming, are_puts_refused);
            assert_eq!(reclaims, expected, "{free:?}, refused: {are_puts_refused}");
        }
    }

    #[test]
    fn puts_are_refused_when_no_majority_has_space() {
        let evaluate = |free| {
            let mut monitor = DiskMonitor::default();
            monitor.update(THRESHOLD, &voters(free), false);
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
