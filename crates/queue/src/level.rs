//! Feature levels, which keep the replicas identical during a rolling upgrade (design 13).
//!
//! The level is part of the replicated state, and is raised only when all members support the new one. Until then, a
//! newer binary behaves exactly like the older release.

/// The highest feature level that this binary supports.
///
/// A level belongs to a release, not to a feature: all changes to rows, commands or the behavior of `apply` within one
/// release share it. At a lower [`Machine::feature_level`](crate::Machine::feature_level), this binary produces the
/// outcomes, rows and digests of that level. Level 0 means that the cluster is still bootstrapping, and behaves like
/// level 1.
pub const FEATURE_LEVEL: u32 = 5;

/// From this level, managed queues follow ADR 0015 and ADR 0016: a cluster fault costs no attempt, messages with an
/// ordered key are delivered in arrival order, and the state machine completes the deletion of a queue by itself.
pub const LEVEL_3: u32 = 3;

/// From this level, retention is exact, faults can be recorded for one queue, a partly refused send preserves the order
/// of each key's messages, reservations and pauses outlast the sessions that the cluster ends, and a proxy can resume
/// sessions.
pub const LEVEL_4: u32 = 4;

/// From this level, a reservation records its start time, and one that no client received does not count against its
/// job.
pub(crate) const UNDELIVERED_MIN_LEVEL: u32 = 2;
