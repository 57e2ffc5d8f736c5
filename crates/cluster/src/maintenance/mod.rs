//! Background maintenance: snapshots, log purges, low disk space, stalls and capacity limits.
//! `task` and `stalls` are the loops. The other modules hold the rules of `task`, and
//! `health::stall` holds those of `stalls`. `rebuild_source` verifies the other voters before a
//! rebuild. See design 10 and 11.

pub(crate) mod capacity;
pub(crate) mod disk;
mod history_limit;
pub(crate) mod rebuild_source;
mod refusal_log;
mod snapshot_policy;
mod stalls;
pub(crate) mod task;
