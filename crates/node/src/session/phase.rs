//! The phases of this node's incarnation.

use trellis_types::IncarnationId;

/// The state of this node's current incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The node has no incarnation. It must sync a new epoch to disk before it can open one.
    Fenced,
    /// The node is waiting to apply the `OpenIncarnation` command for this incarnation.
    Opening(IncarnationId),
    /// The incarnation is open, so the node can serve clients.
    Open(IncarnationId),
}
