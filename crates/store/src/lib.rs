//! Layer 4: a node's persistent storage, and the only user of RocksDB.
//!
//! [`Store::open`] opens a data directory, which contains:
//!
//! - `LOCK`, `FORMAT`, `members`, `clock` and `pid`
//! - `log/`: the Raft log and the node's identity, in segment files that are synced on every write
//!   ([`LogStore`])
//! - `state/CURRENT` and `state/<generation>/`: a copy of the state machine in RocksDB, written
//!   asynchronously ([`RocksStateStore`])
//! - `snapshots/<id>/`: the current Raft snapshot, and any that are still being built, received or
//!   read
//! - `quarantine`, while the node is quarantined ([`Quarantine`])
//! - `evidence/<time>/`: the contents of the directory before a rebuild
//!
//! The log is the source of truth. After a restart, the node loads the stored state and replays the
//! log from that state's applied index. This crate stores data in order, reports when it is
//! durable, and stops the process if the disk fails. It also reads and writes backups.
//!
//! See design 10 to 12. A citation such as "fault 33" refers to the table in
//! `docs/internals/fault-report.md`.

mod backup;
mod clock_file;
mod codec;
mod data_dir;
mod error;
mod failure;
mod free_space;
mod id_gap;
mod identity;
mod inspect;
mod location;
mod log;
mod member_list;
mod metrics;
mod options;
mod owner;
mod page_cache;
mod permissions;
mod quarantine;
mod recover;
mod rocks;
mod rocksdb_manifest;
mod salvage;
mod scrub;
mod scrub_file;
mod snapshot;
mod state;
mod store;
#[cfg(feature = "tamper")]
pub mod tamper;
mod watermarks;

pub use backup::{
    BackupError, BackupLineage, BackupReader, NewNode, RestoreError, RestoreSummary,
    compose_backup, contains_node, find_trailer, load_backup, restore,
};
pub use clock_file::{read_clock_checkpoint, write_clock_checkpoint};
pub use error::{IdentityError, OpenError};
pub use free_space::free_space;
pub use identity::{IdentityStore, StoredIdentity};
pub use inspect::{has_no_entries, read_identity};
pub use log::{LogEngine, LogOp, LogReader, LogStore};
pub use member_list::{
    ListedMember, is_only_voter, local_name, other_voters, write_local_name, write_member_list,
};
pub use metrics::{LogMetrics, StateMetrics};
pub use options::{FailStop, LogOptions, StateOptions, StoreOptions};
pub use owner::{check_new_owner, check_owner};
pub use quarantine::{
    Quarantine, QuarantineKind, check_rebuildable, has_evidence, is_being_rebuilt, moved_nodes,
    rebuild, rebuild_at_next_start,
};
pub use recover::OfflineReplica;
pub use salvage::salvage;
pub use scrub::scrub;
pub use scrub_file::{ScrubFile, ScrubRecord};
pub use state::{BackupMetadata, BackupPoint, RocksStateStore, SalvageSummary};
pub use store::{OpenStore, Store, bind_copy};

#[cfg(test)]
mod tests;
