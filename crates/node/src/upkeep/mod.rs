//! Health reporting and background maintenance.
//!
//! Every node sends the leader a report twice a second, and receives the table of all members' reports in return
//! (`reports`, `member_table`). The rest builds on that table:
//!
//! - `checks` and `status` describe the node to probes and operators.
//! - `digests` and `divergence` detect replicas whose states differ.
//! - `maintenance_task` takes snapshots, purges the log, reacts to low disk space and stalls, and sets the capacity
//!   limits.
//! - `drain` and `upgrade` support planned restarts and raising the feature level.
//!
//! This module depends on [`membership`](crate::membership). See design 10, 11 and 13.

pub(crate) mod capacity;
pub(crate) mod checks;
pub(crate) mod digests;
pub(crate) mod disk;
pub(crate) mod divergence;
pub(crate) mod drain;
mod history_limit;
pub(crate) mod maintenance_task;
pub(crate) mod member_table;
pub(crate) mod observer;
pub(crate) mod queues;
pub(crate) mod reports;
mod snapshot_policy;
pub(crate) mod stall;
pub(crate) mod status;
pub(crate) mod tls;
pub(crate) mod upgrade;

pub(crate) use capacity::CapacityLimits;
pub use checks::{CHECKS, Check, Health};
pub(crate) use digests::{DigestSample, RecentDigests};
pub(crate) use disk::{DiskMonitor, RECLAIM_GRACE, grace_budget, write_budget};
pub use disk::{DiskSpace, DiskThreshold};
pub(crate) use divergence::{Consistency, DigestMismatch, DivergenceDetector};
pub use drain::DRAINED;
pub(crate) use drain::DrainProgress;
pub(crate) use maintenance_task::run_maintenance;
pub(crate) use member_table::{MemberReport, MemberTable};
pub(crate) use observer::{AppliedInfo, EntryObserver};
pub use queues::{QueueFilter, QueueOrder, QueuePage};
pub(crate) use reports::report_periodically;
pub(crate) use snapshot_policy::{SnapshotPolicy, StorageView};
pub(crate) use stall::{ProgressSample, StallDetector, StallStatus};
pub use status::{Digest, MemberStatus, Status};
pub use upgrade::UpgradeStatus;
pub(crate) use upgrade::UpgradeTracker;
