//! Layer 0: the identifiers, units and limits that all other layers share.
//!
//! This crate uses no clock, I/O or other Trellis crate. Its checked types are validated on
//! construction, so every value is valid.

pub mod limits;

mod allow_list;
mod disk_space;
mod id;
mod manual;
mod queue_pattern;
mod resumable;
mod shell;
mod time;
mod tube_name;

pub use allow_list::{AllowList, Network, ParseNetworkError};
pub use disk_space::DiskSpace;
pub use id::{ConnectionId, Epoch, GroupId, IncarnationId, JobId, NodeId, SessionId};
pub use manual::{MANUAL_URL, manual_link};
pub use queue_pattern::QueuePattern;
pub use resumable::{ResumeRefusal, ResumeRequest, SessionKey, WriteNumber};
pub use shell::{is_unprintable, shell_word};
pub use time::{Seconds, Timestamp};
pub use tube_name::{TubeName, TubeNameError};

use serde::{Deserialize, Serialize};

/// The priority of a job ("pri" in protocol 4.1). 0 is served first, and `u32::MAX` last.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Priority(pub u32);

impl Priority {
    /// Statistics count a ready job as urgent if its priority is below this value (protocol 4.6).
    pub const URGENT_BELOW: u32 = 1024;

    pub fn is_urgent(self) -> bool {
        self.0 < Self::URGENT_BELOW
    }
}

/// A schedule that calls a URL has its own queue, whose name is this prefix followed by the
/// schedule's name.
pub const SCHEDULE_QUEUE_PREFIX: &str = "schedule/";
