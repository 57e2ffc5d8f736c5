//! Identifiers of jobs, groups, nodes, incarnations and sessions.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits;

/// A job's ID. The high bits are the number of its group, and the low 44 bits count up from 1 in
/// commit order.
///
/// An ID is never reused, even after `delete`. It stays below 2^53, so that JavaScript clients read
/// it exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JobId(pub u64);

impl JobId {
    /// Returns the group number in the ID. The ID may come from a client, so that group need not
    /// exist.
    pub fn group(self) -> GroupId {
        GroupId(u16::try_from(self.0 >> limits::JOB_SEQUENCE_BITS).unwrap_or(u16::MAX))
    }
}

/// The number of a Raft group (a shard). Numbers start at 0 and are never reused. An unsharded
/// cluster is group 0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct GroupId(pub u16);

/// A node's ID. It is chosen at random on the first start, and is never reused after the node is
/// removed. 0 means no node.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u64);

/// Numbers the incarnations of one node. The node increments it and syncs it to disk before it
/// opens an incarnation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Epoch(pub u64);

/// Numbers the connections of one process, from 1 and without reuse across its incarnations. 0
/// means no connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// Identifies an *incarnation*: the period of a node between two restarts or fencings (design 7.2).
///
/// An incarnation owns client sessions, numbers its batches so that duplicates can be skipped, and
/// holds the node lease.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct IncarnationId {
    pub node: NodeId,
    pub epoch: Epoch,
}

/// Identifies a client session across the cluster (design 7.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId {
    /// The incarnation of the node that the client is connected to.
    pub incarnation: IncarnationId,
    pub connection: ConnectionId,
}

impl SessionId {
    /// The holder of an orphaned reservation, whose session the cluster has ended. No node has this
    /// incarnation.
    pub const ORPHAN: Self = Self {
        incarnation: IncarnationId {
            node: NodeId(0),
            epoch: Epoch(0),
        },
        connection: ConnectionId(1),
    };

    /// The holder of a message lease that has not been confirmed yet (ADR 0025).
    pub const PROVISIONAL: Self = Self {
        connection: ConnectionId(2),
        ..Self::ORPHAN
    };
}

impl From<u64> for NodeId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Formats the ID as 16 lowercase hexadecimal digits, as it appears in logs, data directories and
/// the admin API.
impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Uses the `Display` format, so that an ID looks the same in all output.
impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Uses the `Display` format, so that an ID looks the same in all output.
impl fmt::Debug for IncarnationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for IncarnationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.node, self.epoch)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.incarnation, self.connection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_id_is_displayed_as_node_epoch_connection() {
        let incarnation = IncarnationId {
            node: NodeId(0xab),
            epoch: Epoch(3),
        };
        let session = SessionId {
            incarnation,
            connection: ConnectionId(7),
        };
        assert_eq!(session.to_string(), "00000000000000ab/3/7");
        assert_eq!(
            format!("{:?}", Some(incarnation)),
            "Some(00000000000000ab/3)"
        );
    }
}
