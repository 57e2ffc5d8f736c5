//! Feature levels, which keep the replicas identical during a rolling upgrade (design 13).
//!
//! The level is part of the replicated state, and is raised only when all members support the new one. Until then, a
//! newer binary behaves exactly like the older release.

use crate::{
    Command,
    managed::{DocumentKind, Message},
};

/// The highest feature level that this binary supports.
///
/// A level belongs to a release, not to a feature: all changes to rows, commands or the behavior of `apply` within one
/// release share it. At a lower [`Machine::feature_level`](crate::Machine::feature_level), this binary produces the
/// outcomes, rows and digests of that level. Level 0 means that the cluster is still bootstrapping, and behaves like
/// level 1.
pub const FEATURE_LEVEL: u32 = 4;

/// From this level, managed queues follow ADR 0015 and ADR 0016: a cluster fault costs no attempt, messages with an
/// ordered key are delivered in arrival order, and the state machine completes the deletion of a queue by itself.
pub const LEVEL_3: u32 = 3;

/// From this level, retention is exact, faults can be recorded for one queue, a partly refused send preserves the order
/// of each key's messages, and reservations and pauses outlast the sessions that the cluster ends.
pub const LEVEL_4: u32 = 4;

/// From this level, a reservation records its start time, and one that no client received does not count against its
/// job.
pub(crate) const UNDELIVERED_MIN_LEVEL: u32 = 2;

impl Command {
    /// Returns the feature level that the command requires. It must not enter the log before the state machine has
    /// reached that level.
    pub fn level(&self) -> u32 {
        match self {
            Self::Send(send) => send.messages.iter().map(Message::level).fold(2, u32::max),
            Self::DropQueue(drop) if drop.purge.is_some() => LEVEL_3,
            Self::Pull(pull) if pull.only_message.is_some() || pull.consecutive => LEVEL_3,
            Self::ReplaceDocument(replace) if replace.kind == DocumentKind::Task => LEVEL_3,
            Self::SetQueue(set) if set.policy.level() >= LEVEL_3 => LEVEL_3,
            Self::Identify(_) => LEVEL_3,
            Self::Claim(_) | Self::KeepPause(_) => LEVEL_4,
            Self::Put { .. }
            | Self::Reserve { .. }
            | Self::ReserveJob { .. }
            | Self::Delete { .. }
            | Self::Release { .. }
            | Self::Bury { .. }
            | Self::Touch { .. }
            | Self::Kick { .. }
            | Self::KickChunk { .. }
            | Self::KickJob { .. }
            | Self::PauseTube { .. }
            | Self::CancelReserve
            // An older release ignores the fields of `CloseSession` that it does not know.
            | Self::CloseSession { .. }
            | Self::TubeRef { .. }
            | Self::Undecodable => 1,
            Self::SetQueue(_)
            | Self::DropQueue(_)
            | Self::Pull(_)
            | Self::Settle(_)
            | Self::Bulk(_)
            | Self::ReplaceDocument(_) => 2,
        }
    }

    /// Returns the number of messages that the command may affect, and at least 1. Limits that count commands in order
    /// to bound the work of `apply` use this weight.
    pub fn weight(&self) -> usize {
        match self {
            Self::Send(send) => send.messages.len().max(1),
            Self::Settle(settle) => settle.items.len().max(1),
            Self::Bulk(bulk) => bulk.jobs.len().max(1),
            Self::Pull(pull) => usize::try_from(pull.messages_max)
                .unwrap_or(usize::MAX)
                .max(1),
            _ => 1,
        }
    }
}
