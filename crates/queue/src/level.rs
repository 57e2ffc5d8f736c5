use crate::{
    Command,
    managed::{DocumentKind, Message},
};

/// The highest feature level that this binary understands: of rows, commands and what apply makes of
/// them. A level belongs to a release, not to a feature: all that changes any of these before the next
/// release is of this one. Below it everything gives the outcomes, rows and digests of the level that
/// the machine is at ([`Machine::feature_level`](crate::Machine::feature_level)); 0 is a cluster that is
/// being formed, and works as 1.
pub const FEATURE_LEVEL: u32 = 4;

/// The level from which managed queues follow the rules of docs/adr/0015 and 0016: cluster faults cost no
/// attempt, ordered keys go by arrival, and the cluster finishes the deletion of a queue by itself.
pub const LEVEL_3: u32 = 3;

/// The level from which retention is exact, faults can be recorded for one queue, a partly refused send keeps the
/// order of its keys, and reservations and pauses outlast the sessions that the cluster ends.
pub const LEVEL_4: u32 = 4;

/// From this level on a hold has a moment at which it began, and a reservation that no client was told of
/// is not counted against its job.
pub(crate) const UNDELIVERED_MIN_LEVEL: u32 = 2;

impl Command {
    /// The level from which on every member understands this command. It must not enter the log
    /// before the machine is at that level.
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
            // Older versions skip what they do not know of it.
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

    /// How many messages it may move: what it counts for wherever commands are counted because each
    /// takes its time.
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
