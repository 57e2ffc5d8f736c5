//! Layer 0: the identifiers, units and limits that all other layers share.
//!
//! This crate uses no clock, I/O or other Trellis crate. Its checked types are validated on construction, so every
//! value is valid.

pub mod limits;
pub mod seeded;

mod allow_list;
mod id;
mod time;
mod tube_name;

pub use allow_list::{AllowList, Network, ParseNetworkError};
pub use id::{ConnectionId, Epoch, GroupId, IncarnationId, JobId, NodeId, SessionId};
pub use time::{Seconds, Timestamp};
pub use tube_name::{TubeName, TubeNameError};

use serde::{Deserialize, Serialize};

/// Urgency of a job. 0 is served first, `u32::MAX` last.
///
/// Source: protocol 4.1 ("pri").
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Priority(pub u32);

impl Priority {
    /// Ready jobs with a priority value below this count as urgent in the statistics
    /// (protocol 4.6).
    pub const URGENT_BELOW: u32 = 1024;

    /// Whether a ready job of this priority counts as urgent.
    pub fn is_urgent(self) -> bool {
        self.0 < Self::URGENT_BELOW
    }
}

/// The queue of a URL schedule has the schedule's name after this prefix.
pub const SCHEDULE_QUEUE_PREFIX: &str = "schedule/";
