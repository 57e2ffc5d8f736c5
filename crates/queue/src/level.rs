//! Feature levels, which keep the replicas identical during a rolling upgrade (design 13).
//!
//! The level is part of the replicated state, and is raised only when all members support the new
//! one. Until then, a newer binary behaves exactly like the older release.

use crate::machine::apply::earlier_levels::features::with_earlier_features;

/// The highest feature level that this binary supports.
///
/// A level belongs to a release, not to a feature: all changes to rows, commands or the behavior of
/// `apply` within one release share it. At a lower
/// [`Machine::feature_level`](crate::Machine::feature_level), this binary produces the outcomes,
/// rows and digests of that level. Level 0 means that the cluster is still bootstrapping, and
/// behaves like level 1.
pub const FEATURE_LEVEL: u32 = 9;

/// The lowest feature level at which a node serves clients. A cluster raises itself to it (design
/// 13.5), so only `apply` and the store need to ask for a feature at or below it. It never exceeds
/// the highest level of the previous release.
pub const SERVING_LEVEL: u32 = 7;

const _: () = assert!(SERVING_LEVEL <= FEATURE_LEVEL);

macro_rules! features {
    ($($(#[$sentence:meta])+ $name:ident = $level:literal,)+) => {
        /// A behavior that begins at a feature level. Code asks for the feature, never for a level.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($(#[$sentence])+ $name,)+
        }

        impl Feature {
            /// Returns the first level that has this feature.
            pub const fn level(self) -> u32 {
                match self {
                    $(Self::$name => $level,)+
                }
            }
        }

        $(const _: () = assert!($level <= FEATURE_LEVEL);)+
    };
}

// The rows of the levels above `SERVING_LEVEL` go between these braces. Those of a released level
// never change, because the logs of every release must replay.
with_earlier_features!(features {
    /// A failure report that names its attempt is ignored once another attempt has begun.
    ConditionalReports = 8,
    /// Orphaned reservations can last for their whole TTR: those that no client may have received
    /// end sooner, a lost connection still counts as a failure, and an operator can release them.
    LongOrphans = 9,
    /// A reservation that would have ended during an outage gets one more period.
    OutageGrace = 9,
    /// An unresolved failed job outlasts the disk budget, and has no period unless its queue sets
    /// one. A resolved job leaves its retained segment.
    LastingFailedJobs = 9,
    /// A send resolves the failed jobs whose copies it stores.
    ResolvingCopies = 9,
});

impl Feature {
    /// Returns whether a cluster at `level` has this feature.
    pub const fn is_enabled_at(self, level: u32) -> bool {
        level >= self.level()
    }
}
