use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits;

/// Names one job for the life of the cluster: 1, 2, 3 … in commit order. Never reused, not even
/// after `delete`, and always below 2^53 so that JavaScript clients read it exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JobId(pub u64);

impl JobId {
    /// The group in which it was given. Nothing says that there is one of that number.
    pub fn group(self) -> GroupId {
        GroupId(u16::try_from(self.0 >> limits::JOB_SEQUENCE_BITS).unwrap_or(u16::MAX))
    }
}

/// Names one group of nodes among those that share their tubes: 0, 1, 2 …, never used twice. A cluster
/// that has no others is group 0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct GroupId(pub u16);

/// Names one node: random at its first start, never used again once the node is removed.
/// 0 is nobody.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u64);

/// Counts the origins that one node has opened; raised and fsynced before each is used.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Epoch(pub u64);

/// Numbers the connections of one origin: 1, 2, 3 …, never reused within it. 0 is nobody.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct ConnectionId(pub u64);

/// One run of one node: the unit that holds sessions, dedupes batches and is leased.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IncarnationId {
    /// The node.
    pub node: NodeId,
    /// Which of its runs.
    pub epoch: Epoch,
}

/// A client as the cluster knows it. Its socket is a connection of the origin's node.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct SessionId {
    /// Where its socket is.
    pub incarnation: IncarnationId,
    /// Which socket.
    pub connection: ConnectionId,
}

impl SessionId {
    /// The holder of an orphaned reservation, whose session the cluster has ended. No node has this origin.
    pub const ORPHAN: Self = Self {
        incarnation: IncarnationId {
            node: NodeId(0),
            epoch: Epoch(0),
        },
        connection: ConnectionId(1),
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

/// Sixteen lower-case hexadecimal digits, as in logs, folders and the admin API.
impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// As people see it everywhere else.
impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// As people see it everywhere else.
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
