//! The two counters in the version of a routing table (ADR 0011).
//!
//! The low 32 bits are the *revision*, which only a group 0 with the current rules increases. The
//! high bits count *amendments*: the changes that `group replace` makes to a table whose rules may
//! be outdated. A restored table of revision 3 therefore stays older than one of revision 5,
//! however often it is amended.

/// What an amendment adds to the version.
pub(super) const AMENDMENT: u64 = 1 << 32;

pub(super) fn revision(version: u64) -> u64 {
    version % AMENDMENT
}

/// Returns the version that has the higher value of each counter.
pub(super) fn upper_bound(left: u64, right: u64) -> u64 {
    let highest = left.max(right);
    highest - revision(highest) + revision(left).max(revision(right))
}
