//! The client operations of a run, and the connections that carried them.

use std::collections::BTreeMap;

use trellis_types::GroupId;

use crate::history::{BALANCER, Call, ClosedBy, Nanos, PROXY, Reply};

/// A client request and its outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation {
    /// The ID from the history, which is unique in the run.
    pub id: u64,
    /// The ID of the connection that sent the request.
    pub connection: u64,
    pub invoked_at: Nanos,
    /// When the reply arrived or the client gave up. `Nanos::MAX` if the history ends first.
    pub completed_at: Nanos,
    pub call: Call,
    pub outcome: Outcome,
    /// Whether the connection has reserved a job that it has not settled yet.
    pub(crate) has_jobs: bool,
    /// Whether the operation needs the reservation of a job that is not one of those (ADR 0021).
    pub(crate) is_claim: bool,
}

impl Operation {
    /// Returns the reply, or `None` if the outcome is unknown. `INTERNAL_ERROR` counts as unknown,
    /// because the command may still be applied.
    pub fn reply(&self) -> Option<&Reply> {
        match &self.outcome {
            Outcome::Replied(Reply::InternalError) | Outcome::Unknown(_) => None,
            Outcome::Replied(reply) => Some(reply),
        }
    }

    /// The latest time at which the operation can have taken effect. It is `Nanos::MAX` if the
    /// outcome is unknown.
    pub fn latest_effect(&self) -> Nanos {
        if self.reply().is_some() {
            self.completed_at
        } else {
            Nanos::MAX
        }
    }

    /// Whether the operation has a known outcome other than a refusal (see [`Reply::is_refusal`]).
    pub fn is_acknowledged(&self) -> bool {
        self.reply().is_some_and(|reply| !reply.is_refusal())
    }
}

/// What the client learned about its request.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Replied(Reply),
    /// No reply arrived, for the given reason. The request may have taken effect, may do so later,
    /// or may never.
    Unknown(String),
}

/// A client connection, which corresponds to one session in each group that it uses (design 17.3).
#[derive(Clone, Debug)]
pub struct Connection {
    /// The number of the workload client that opened the connection.
    pub client: u32,
    /// The name of the node that the client connected to.
    pub node: String,
    pub opened_at: Nanos,
    /// When and by whom the connection was closed, if it was.
    pub closed: Option<(Nanos, ClosedBy)>,
    /// The earliest end of its session in each group.
    pub(crate) ends: BTreeMap<GroupId, SessionEnd>,
}

impl Connection {
    /// Returns the connection's node, unless a proxy or load balancer hides it.
    pub(crate) fn direct_node(&self) -> Option<&str> {
        Some(self.node.as_str()).filter(|node| ![PROXY, BALANCER].contains(node))
    }
}

/// The earliest times at which the end of a session can affect its reservations. `Nanos::MAX` means
/// never.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SessionEnd {
    /// When the cluster may have ended the session.
    pub(crate) orphaned_at: Nanos,
    /// When its jobs may be ready again, because their time as orphans is over or the client has
    /// closed the connection.
    pub(crate) released_at: Nanos,
}

impl SessionEnd {
    pub(crate) fn earliest(self, other: Self) -> Self {
        Self {
            orphaned_at: self.orphaned_at.min(other.orphaned_at),
            released_at: self.released_at.min(other.released_at),
        }
    }

    /// When the session may have ended in either way.
    pub(crate) fn ended_at(self) -> Nanos {
        self.orphaned_at.min(self.released_at)
    }
}
