//! The state that tells the frontends whether to accept clients.

use std::fmt;

use trellis_types::IncarnationId;

/// Whether this node serves clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServingState {
    /// The node accepts sessions, so the frontends should listen.
    Open {
        /// The incarnation that owns the sessions.
        incarnation: IncarnationId,
    },
    /// The frontends should close their listeners. All sessions have been closed or are being
    /// closed.
    Closed {
        /// An explanation for clients and operators.
        reason: &'static str,
    },
}

impl fmt::Display for ServingState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open { incarnation } => write!(f, "serving clients as incarnation {incarnation}"),
            Self::Closed { reason } => write!(f, "not serving clients: {reason}"),
        }
    }
}
