//! The decoded form of a log entry, which is the input of the state machine.

use trellis_types::{ConnectionId, IncarnationId, Timestamp};

use crate::{Command, LeaderCommand};

/// One committed entry of the replicated log (design 3).
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The cluster time, assigned by the leader that proposed the entry.
    pub timestamp: Timestamp,
    pub content: EntryContent,
}

/// The commands of an entry. An entry never mixes client commands with leader commands.
#[derive(Clone, Debug, PartialEq)]
pub enum EntryContent {
    /// Batches of any nodes, in the order in which the leader accepted them.
    Batches(Vec<Batch>),
    Leader(Vec<LeaderCommand>),
}

/// The commands that one incarnation submits together. A batch is applied completely and once, or
/// not at all.
///
/// Once any leader has received a batch, its sequence number and bytes never change (design 5).
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    pub incarnation: IncarnationId,
    /// The batch's sequence number. Each incarnation counts from 1, without gaps.
    pub seq: u64,
    /// The commands, in the order in which they are applied.
    pub items: Vec<BatchItem>,
}

/// One command of a batch, and the connection that submitted it.
#[derive(Clone, Debug, PartialEq)]
pub struct BatchItem {
    /// 0 for a command that the node submits on its own behalf, such as `TubeRef`.
    pub connection: ConnectionId,
    pub command: Command,
}
