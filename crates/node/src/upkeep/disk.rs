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
    pub(crate) fn known(self) -> Option<Self> {
        (self.total != 0).then_some(self)
    }
}

/// Below how much free space a node counts as short of disk: the smaller of the two. What is left
/// then is for deleting, and for what makes room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskMark {
    /// So many bytes.
    pub bytes: u64,
    /// So many hundredths of the volume.
    pub percent: u8,
}

impl Default for DiskMark {
    /// 1 GiB, or 10 % of a volume where that is less.
    fn default() -> Self {
        Self {
            bytes: 1024 * 1024 * 1024,
            percent: 10,
        }
    }
}

impl DiskMark {
    fn of(self, space: DiskSpace) -> u64 {
        self.bytes.min(space.total / 100 * u64::from(self.percent))
    }

    /// Bytes of a volume that are not for the mark.
    pub(crate) fn above(self, space: DiskSpace) -> u64 {
        space.total - self.of(space)
    }

    /// From here on a volume has room for whatever comes: a quarter above the mark.
    pub(super) fn clear(self, space: DiskSpace) -> u64 {
        let mark = self.of(space);
        mark.saturating_add(mark / 4)
    }

    /// Whether a volume is short: below the mark, or, once it was (`before`), below 1.25 × mark.
    pub fn is_short(self, space: DiskSpace, before: bool) -> bool {
        let bound = if before {
            self.clear(space)
        } else {
            self.of(space)
        };
        space.total != 0 && space.free < bound
    }

    /// Whether a volume may be short soon, so that it is to be looked at often.
    pub(crate) fn is_near(self, space: DiskSpace) -> bool {
        space.total != 0 && space.free < self.of(space).saturating_mul(4)
    }

    /// Bytes above the mark; as many as there can be if nobody has told of the volume.
    fn room(self, space: DiskSpace) -> u64 {
        match space.known() {
            Some(space) => space.free.saturating_sub(self.of(space)),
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
pub(crate) struct DiskWatch {
    short: BTreeSet<NodeId>,
    refuse: bool,
}

impl DiskWatch {
    /// Looks at all voters; `None` is one that is not there. True if the list of who is short
    /// changed.
    pub(crate) fn look(&mut self, mark: DiskMark, voters: &[(NodeId, Option<DiskSpace>)]) -> bool {
        let there = || {
            voters
                .iter()
                .filter_map(|(id, space)| Some((*id, (*space)?)))
        };
        let short: BTreeSet<NodeId> = there()
            .filter(|(id, space)| mark.is_short(*space, self.short.contains(id)))
            .map(|(id, _)| id)
            .collect();
        // One that is about to be short is nobody to go on with: all that fill alike cross the mark
        // within moments, and none is to be left out then.
        let with_room = there().filter(|(_, space)| !mark.is_short(*space, true));
        self.refuse = !short.is_empty() && with_room.count() <= voters.len() / 2;
        std::mem::replace(&mut self.short, short) != self.short
    }

    /// Who is short.
    pub(crate) fn short(&self) -> &BTreeSet<NodeId> {
        &self.short
    }

    /// Whether puts should be refused.
    pub(crate) fn refuse(&self) -> bool {
        self.refuse
    }

    /// Whether the cluster goes on without this voter.
    pub(crate) fn leaves_out(&self, id: NodeId) -> bool {
        !self.refuse && self.short.contains(&id)
    }
}

/// How many bytes a byte of an entry may take on a disk before it is at rest there: in the log, in
/// the state, and once more while that is compacted.
const BYTES_EACH: u64 = 3;

/// Bytes of entries that a majority has room for above its marks: of each voter its room, and how
/// many bytes of entries it may have taken in since it measured that.
pub(crate) fn entries_room(mark: DiskMark, voters: &[(DiskSpace, u64)]) -> u64 {
    let mut rooms: Vec<u64> = voters
        .iter()
        .map(|(space, since)| (mark.room(*space) / BYTES_EACH).saturating_sub(*since))
        .collect();
    rooms.sort_unstable_by(|one, other| other.cmp(one));
    rooms.get(rooms.len() / 2).copied().unwrap_or(u64::MAX)
}

/// How long a voter may be short of disk before it is left out. Its log takes up to an eighth of the volume, so a
/// snapshot and a purge usually end the shortage within seconds, and its clients need not be disconnected.
pub(crate) const RECLAIM_GRACE: Duration = Duration::from_secs(10);

/// Bytes of entries that such a voter may still accept, `elapsed` into its grace period and with `taken` bytes accepted
/// since. 0 ends the period. That is enough for deletes, but puts cannot use up the reserve.
pub(crate) fn grace_room(mark: DiskMark, space: DiskSpace, elapsed: Duration, taken: u64) -> u64 {
    let reserve = mark.of(space);
    if elapsed >= RECLAIM_GRACE || space.free < reserve / 2 {
        return 0;
    }
    (reserve / 4 / BYTES_EACH).saturating_sub(taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    const MARK: DiskMark = DiskMark {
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
    fn one_short_disk_is_left_out_until_it_has_a_quarter_more() {
        let mut watch = DiskWatch::default();
        assert!(!watch.look(MARK, &voters([1_024, 9_000, 9_000])));
        assert!(watch.look(MARK, &voters([1_023, 9_000, 9_000])));
        assert_eq!(watch.short(), &[NodeId(1)].into());
        assert!(watch.leaves_out(NodeId(1)) && !watch.refuse());
        assert!(!watch.look(MARK, &voters([1_279, 9_000, 9_000])));
        assert!(
            watch.leaves_out(NodeId(1)),
            "just above the mark is not enough"
        );
        assert!(watch.look(MARK, &voters([1_280, 9_000, 9_000])));
        assert!(!watch.leaves_out(NodeId(1)));
    }

    #[test]
    fn puts_are_refused_when_those_with_room_are_no_majority() {
        let looked = |free| {
            let mut watch = DiskWatch::default();
            watch.look(MARK, &voters(free));
            let out = (1..=3).map(NodeId).filter(|id| watch.leaves_out(*id));
            (watch.refuse(), out.count())
        };
        assert_eq!(looked([9_000, 9_000, 9_000]), (false, 0));
        assert_eq!(looked([9_000, 9_000, 0]), (false, 0), "nobody is short");
        assert_eq!(looked([1_000, 9_000, 9_000]), (false, 1));
        assert_eq!(looked([1_000, 1_000, 9_000]), (true, 0));
        assert_eq!(
            looked([1_000, 9_000, 0]),
            (true, 0),
            "the short one is needed"
        );
        assert_eq!(looked([1_000, 1_100, 1_100]), (true, 0), "they fill alike");
    }

    #[test]
    fn the_grace_period_is_bounded_by_time_free_space_and_writes() {
        let room = |free, seconds, taken| {
            grace_room(MARK, space(free), Duration::from_secs(seconds), taken * MIB) / MIB
        };
        assert_eq!(room(1_000, 0, 0), 85);
        assert_eq!(room(512, 9, 80), 5);
        assert_eq!(
            [room(1_000, 10, 0), room(511, 0, 0), room(1_000, 0, 86)],
            [0; 3]
        );
    }

    #[test]
    fn small_volumes_have_a_small_mark_and_unknown_ones_none() {
        let small = |free| DiskSpace {
            free: free * MIB,
            total: 1_000 * MIB,
        };
        assert!(!MARK.is_short(small(100), false));
        assert!(MARK.is_short(small(99), false));
        assert!(!MARK.is_short(DiskSpace::default(), false));
    }

    #[test]
    fn entries_have_the_room_that_a_majority_has() {
        let at = |free: u64| space(1_024 + free);
        let room = |voters: &[(DiskSpace, u64)]| entries_room(MARK, voters) / MIB;
        assert_eq!(room(&[(at(300), 0)]), 100);
        assert_eq!(room(&[(at(3), 0), (at(300), 0), (at(600), 0)]), 100);
        assert_eq!(room(&[(at(300), 0), (at(600), 0)]), 100, "both are needed");
        assert_eq!(
            room(&[(at(300), 40 * MIB)]),
            60,
            "it has taken some in since"
        );
        assert_eq!(room(&[(at(300), 400 * MIB)]), 0);
    }
}
