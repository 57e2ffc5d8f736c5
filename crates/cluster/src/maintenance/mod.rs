//! Background maintenance: snapshots, log purges, low disk space, stalls, scrubs and capacity
//! limits. `task`, `stalls` and `scrubs` are the loops. The other modules hold their rules, except
//! that those of `stalls` are in `health::stall`. `rebuild_source` verifies the other voters before
//! a rebuild. See design 10 and 11.

pub(crate) mod capacity;
pub(crate) mod disk;
mod history_limit;
pub(crate) mod rebuild_source;
mod refusal_log;
pub(crate) mod scrub_schedule;
mod scrubs;
mod snapshot_policy;
pub(crate) mod snapshot_request;
mod stalls;
pub(crate) mod task;
