use std::fmt;

use trellis_types::IncarnationId;

/// Whether clients are served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServingState {
    /// Listen and connect.
    Open {
        /// Under which origin.
        incarnation: IncarnationId,
    },
    /// Close listeners; every session's sink has been or is being closed.
    Closed {
        /// What clients and operators may be told.
        reason: &'static str,
    },
}

impl fmt::Display for ServingState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open { incarnation } => write!(f, "serving clients as origin {incarnation}"),
            Self::Closed { reason } => write!(f, "not serving clients: {reason}"),
        }
    }
}
