//! Raft's progress on this node, for status reports and health checks.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
pub use trellis_rpc::pb::append_reply::SnapshotProgress;
use trellis_types::NodeId;

use crate::{Position, Role};

/// Raft's progress at one point in time. An index is `None` until there is such an entry.
#[derive(Clone, Debug)]
pub struct RaftMetrics {
    /// The highest term that this node has seen.
    pub term: u64,
    pub role: Role,
    /// The index of the last entry in this node's log, which may not be synced yet.
    pub last_log: Option<u64>,
    /// The highest index that this node knows to be committed.
    pub committed: Option<u64>,
    /// The index of the last entry that this node has applied.
    pub applied: Option<u64>,
    /// The last entry that this node's latest snapshot includes.
    pub snapshot: Option<Position>,
    /// The index of the last entry that was purged from this node's log.
    pub purged: Option<u64>,
    /// The progress of the other members. It is empty unless this node is the leader.
    pub peers: Vec<PeerProgress>,
}

/// The leader's view of one member's replication progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    pub node: NodeId,
    /// The index up to which the member's synced log is known to match the leader's.
    pub matched: Option<u64>,
    /// The time since the leader sent the latest message that the member has acknowledged.
    pub ack_age: Option<Duration>,
}

/// A member's latest reply to a heartbeat of this leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// When the heartbeat was sent.
    pub sent_at: Instant,
    pub round_trip: Duration,
    /// The last index in the member's log, which may not be synced yet.
    pub received: u64,
    /// The member's last applied index.
    pub applied: u64,
    /// The member's progress in receiving snapshots.
    pub snapshot: SnapshotProgress,
}

impl RaftMetrics {
    /// Returns whether this node leads, and is not known to have the entries that `node` lacks.
    pub fn needs_snapshot(&self, node: NodeId) -> bool {
        let mut peers = self.peers.iter();
        peers.any(|peer| peer.node == node && peer.matched < self.purged)
    }
}

/// For each member, the latest reply to a heartbeat, if that reported its progress.
pub(crate) type HeartbeatReplies = Arc<Mutex<BTreeMap<NodeId, Option<HeartbeatReply>>>>;
