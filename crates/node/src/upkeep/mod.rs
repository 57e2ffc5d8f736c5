//! How the members are: reports, health and status, stalls, room on disk and in memory, digests and what to
//! make of a difference, snapshots, upgrades. It stands on [`membership`](crate::membership).
//!
//! Source: design 10, 11 and 13.

mod archive;
pub(crate) mod bounds;
pub(crate) mod digests;
pub(crate) mod disk;
pub(crate) mod divergence;
pub(crate) mod health;
pub(crate) mod leaving;
pub(crate) mod observer;
pub(crate) mod queues;
pub(crate) mod reports;
pub(crate) mod security;
mod snapshots;
pub(crate) mod stall;
pub(crate) mod status;
pub(crate) mod table;
pub(crate) mod tasks;
pub(crate) mod upgrade;

pub(crate) use bounds::Bounds;
pub(crate) use digests::{DigestSample, Digests};
pub use disk::{DiskMark, DiskSpace};
pub(crate) use disk::{DiskWatch, RECLAIM_GRACE, entries_room, grace_room};
pub(crate) use divergence::{Difference, DivergenceDetector, Judgement};
pub use health::{CHECKS, Check, Health};
pub use leaving::DRAINED;
pub(crate) use leaving::Leaving;
pub(crate) use observer::{EntryObserver, Observed};
pub use queues::{QueueFilter, QueueOrder, QueuePage};
pub(crate) use reports::report;
pub(crate) use snapshots::{LogView, SnapshotPolicy};
pub(crate) use stall::{Progress, StallVerdict, StallWatch};
pub use status::{Digest, MemberStatus, Status};
pub(crate) use table::{MemberTable, Seen};
pub(crate) use tasks::keep_up;
pub(crate) use upgrade::Upgrade;
pub use upgrade::UpgradeStatus;
