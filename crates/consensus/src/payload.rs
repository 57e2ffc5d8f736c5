//! The content of a log entry that carries commands.

use std::fmt;

use bytes::Bytes;
use trellis_types::Timestamp;

/// What the leader proposes as one log entry. Clones share the encoded bytes, and this crate does
/// not decode the batches until it applies them.
#[derive(Clone, Default, PartialEq)]
pub struct Payload {
    /// The entry's cluster time, which the leader assigns.
    pub timestamp: Timestamp,
    /// The encoded batches of client commands, in the order in which the leader accepted them. The
    /// leader has validated each with [`check_batch`](trellis_rpc::codec::check_batch).
    pub batches: Vec<Bytes>,
    /// The leader's own commands, encoded by
    /// [`encode_leader_command`](trellis_rpc::codec::encode_leader_command). They are applied
    /// before the batches.
    pub leader_commands: Vec<Bytes>,
}

impl Payload {
    /// Returns the total size of the batches and leader commands.
    pub fn bytes(&self) -> usize {
        self.batches
            .iter()
            .chain(&self.leader_commands)
            .map(Bytes::len)
            .sum()
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            timestamp,
            batches,
            leader_commands,
        } = self;
        let (batches, leader_commands) = (batches.len(), leader_commands.len());
        write!(
            f,
            "{batches} batches and {leader_commands} leader commands at {} ms",
            timestamp.0
        )
    }
}

/// Omits the content, because entries appear in traces.
impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
