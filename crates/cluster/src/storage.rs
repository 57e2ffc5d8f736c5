//! The storage interfaces that membership and maintenance depend on.

use std::{io, time::Duration};

use futures::future::BoxFuture;
use trellis_consensus::{Member, Membership};
use trellis_rpc::{ClusterId, KnownPeer, NodeSecret, pb::ClockCheckpoint};
use trellis_types::{Epoch, NodeId};

use crate::DiskSpace;

/// The node's durable identity. See design 12.
pub trait Identity: Send + Sync + 'static {
    /// Returns the current record.
    fn get(&self) -> IdentityRecord;

    /// Applies `change` and returns the record that it has produced. It syncs before it returns, so
    /// call it only where blocking is allowed.
    ///
    /// # Errors
    ///
    /// Fails if the write does, or if the change is not allowed. The changed value must then not be
    /// used.
    fn update(&self, change: IdentityChange) -> io::Result<IdentityRecord>;
}

/// What a node's data directory records about the node.
#[derive(Clone, Debug, Default)]
pub struct IdentityRecord {
    /// The node's ID. It is random, and is synced before any peer learns of it.
    pub node: NodeId,
    /// The node's stable name, or an empty string if none has been set.
    pub name: String,
    /// The cluster that the node is bound to.
    pub cluster: Option<ClusterId>,
    /// The last epoch that the node used, or 0 if it has used none.
    pub epoch: Epoch,
    /// The node's address before it moved, where a duplicate of it may still be running.
    pub former_address: Option<String>,
    /// Whether this node started a restored or recovered cluster alone, and still waits for the
    /// other initial members to join.
    pub awaits_initial_members: bool,
    /// The other members of the cluster from which this node was recovered that it still awaits.
    pub former_members: Vec<Member>,
    /// The cluster that this one replaced, if it was created by a restore or recovery.
    pub replaced_cluster: Option<ClusterId>,
    /// Whether the node has recorded a run in which its configuration listed no other node.
    pub has_run_without_peers: bool,
    /// The secret that the node's requests carry, or `None` if the directory has none yet.
    pub secret: Option<NodeSecret>,
    /// The nodes whose calls this one admits.
    pub known_peers: Vec<KnownPeer>,
}

/// A change to an [`IdentityRecord`].
#[derive(Clone, Debug)]
pub enum IdentityChange {
    /// Increments the epoch.
    NextEpoch,
    /// Binds the node to a cluster. Not allowed if it is bound to another one.
    Bind(ClusterId),
    /// Clears the binding. Not allowed once the node has a log entry.
    Unbind,
    /// Stores the node's name.
    Name(String),
    /// Sets or clears the former address.
    FormerAddress(Option<String>),
    /// Clears [`IdentityRecord::awaits_initial_members`].
    InitialMembersJoined,
    /// Removes this name from [`IdentityRecord::former_members`].
    ForgetFormerMember(String),
    /// Sets [`IdentityRecord::has_run_without_peers`].
    RanWithoutPeers,
    /// Stores the secret and the known peers.
    Admission(NodeSecret, Vec<KnownPeer>),
}

/// What a node's storage knows about its scrubs.
#[derive(Clone, Debug, Default)]
pub struct ScrubRecord {
    /// When the last scrub reached a result or, before the first one, when the schedule began. It
    /// is in seconds since 1970, or 0 if there is no schedule yet.
    pub scheduled_from_s: u64,
    /// The damage that a scrub, or sending a snapshot, has found in data that the node has not
    /// needed yet. It survives a restart.
    pub damage: Option<String>,
    /// The number of snapshots that this process has installed. Each may have repaired the damage.
    pub installs: u64,
}

/// The result of one scrub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubOutcome {
    Intact,
    /// Describes the damage.
    Damaged(String),
    /// Says why the scrub could not read everything.
    Incomplete(String),
}

/// The storage measurements and operations that maintenance needs.
pub trait Disk: Send + Sync + 'static {
    /// Returns the free and total space on the data directory's volume. It may block briefly.
    fn space(&self) -> io::Result<DiskSpace>;
    /// The approximate size in bytes of the log entries after `index`, or of the whole log for
    /// `None`.
    fn log_bytes_after(&self, index: Option<u64>) -> u64;
    /// A running total of the bytes appended to the log, for measuring the writes between two
    /// times. A truncation may lower it, but a purge does not.
    fn log_bytes_appended(&self) -> u64;
    /// The highest index up to which the log can be purged while `bytes` of it remain. Returns
    /// `None` if the log is no larger than that.
    fn log_index_keeping(&self, bytes: u64) -> Option<u64>;
    /// The approximate size in bytes of the stored state.
    fn state_bytes(&self) -> u64;
    /// Whether the state keeps the bodies of deleted jobs, until it has copied them into history.
    fn has_deferred_copies(&self) -> bool {
        false
    }
    /// Returns what is known about scrubs and damage, without reading the disk.
    fn scrub_record(&self) -> ScrubRecord;
    /// Stores [`ScrubRecord::scheduled_from_s`]. It may block briefly.
    fn schedule_scrubs_from(&self, seconds: u64);
    /// Reads all stored data, and updates [`ScrubRecord::damage`] unless it cannot complete.
    fn scrub(&self) -> BoxFuture<'static, ScrubOutcome>;
    /// How long the oldest pending log write has been waiting, or `None` if no write is pending.
    fn oldest_write_age(&self) -> Option<Duration>;
    /// Reclaims the space of deleted data. It blocks until the compaction has finished.
    fn compact(&self) -> io::Result<()>;
    /// Durably records that the state must no longer be trusted, and why.
    fn quarantine(&self, reason: &str) -> io::Result<()>;
    /// The reason for a quarantine that was recorded before this start, if any.
    fn quarantine_reason(&self) -> Option<String>;
    /// Reads the stored clock checkpoint, from which the node measures its downtime. It may block
    /// briefly.
    fn clock_checkpoint(&self) -> Option<ClockCheckpoint>;
    /// Durably replaces the clock checkpoint.
    fn write_clock_checkpoint(&self, checkpoint: ClockCheckpoint) -> io::Result<()>;
    /// Writes the member list to the data directory, for operators and tools that are about to
    /// clear it. Correctness does not depend on the list, so the default implementation does
    /// nothing.
    fn write_member_list(&self, _membership: &Membership, _local_id: NodeId) -> io::Result<()> {
        Ok(())
    }
}
