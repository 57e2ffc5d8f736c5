//! The error for stored data that cannot be decoded.

/// A stored row or history record cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid row: {0}")]
pub struct RowError(pub(super) String);
