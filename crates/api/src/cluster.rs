//! The state of the cluster.

use serde::{Deserialize, Serialize};
use trellis_types::{DiskSpace, GroupId};
use utoipa::ToSchema;

use crate::assessment::Assessment;

/// The cluster as one node sees it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Cluster {
    /// The setting `cluster_name`, or else the start of the cluster's ID.
    #[serde(default)]
    pub name: String,
    /// The node that responded.
    pub node: String,
    /// Its version.
    pub version: String,
    /// Whether it is ready for requests.
    pub ready: bool,
    /// Why it is not ready.
    pub not_ready: Vec<String>,
    /// The leader, if known.
    pub leader: Option<String>,
    /// The nodes of its shard.
    pub members: Vec<Member>,
    /// The memory of its shard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Memory, required = false)]
    pub memory: Option<Memory>,
    /// The bytes of job bodies that the shard can still store, or 0 while it refuses puts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub job_bytes_free: Option<u64>,
    /// Whether its shard can lose a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Assessment, required = false)]
    pub assessment: Option<Assessment>,
    /// All shards, by number. Omitted if there is only one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub groups: Vec<Group>,
}

/// A shard.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Group {
    /// The shard number.
    #[schema(value_type = u16)]
    pub group: GroupId,
    /// The queue names and prefix patterns assigned to it. Shard 0 owns all others.
    pub queues: Vec<String>,
    /// Whether the shard did not respond.
    pub silent: bool,
    /// Its leader, if known.
    pub leader: Option<String>,
    /// Its memory. Omitted if it did not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Memory, required = false)]
    pub memory: Option<Memory>,
    /// The bytes of job bodies that the shard can still store, or 0 while it refuses puts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub job_bytes_free: Option<u64>,
    /// Whether it can lose a node. Omitted if it did not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Assessment, required = false)]
    pub assessment: Option<Assessment>,
    /// Its nodes.
    pub members: Vec<Member>,
}

/// A node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Member {
    /// The name.
    pub name: String,
    /// The ID, as used in `held_by`.
    pub id: String,
    /// The peer address.
    pub address: String,
    /// Whether it is the leader.
    pub leader: bool,
    /// Whether it is a voter.
    pub voter: bool,
    /// Whether it has responded recently.
    pub present: bool,
    /// Why it is unreachable.
    pub why_absent: Option<String>,
    /// Its part in a join or replacement, as a phrase that follows its name.
    #[serde(default)]
    pub activity: Option<String>,
    /// The evidence that it is slower than its peers, if it is.
    #[serde(default)]
    pub slow: Option<String>,
    /// Its version.
    pub version: Option<String>,
    /// The number of log entries that it is behind. Only the leader reports this.
    pub lag: Option<u64>,
    /// Its disk space, if known.
    pub disk: Option<Disk>,
}

/// The memory of a shard's jobs, messages and queues, in bytes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
pub struct Memory {
    /// The memory in use.
    pub used: u64,
    /// The value of `used` at which new jobs and messages are refused.
    pub allowed: u64,
}

/// Disk space in bytes.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Disk {
    /// Free space.
    pub free: u64,
    /// Capacity.
    pub total: u64,
}

impl From<DiskSpace> for Disk {
    fn from(DiskSpace { free, total }: DiskSpace) -> Self {
        Self { free, total }
    }
}

/// The state of webhooks and schedules.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Outgoing {
    /// `on` only if they are active in all shards that responded.
    pub state: OutgoingState,
    /// Shards that did not respond, whose data is missing. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<u16>, required = false)]
    pub silent_groups: Vec<GroupId>,
}

/// Whether webhooks and schedules are active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OutgoingState {
    /// They are active.
    On,
    /// An operator paused them.
    Paused,
    /// They are paused after a restore or recovery, until an operator resumes them.
    Restored,
}
