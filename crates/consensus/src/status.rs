//! The gRPC statuses with which a node rejects Raft messages.

use openraft::errors::Fatal;
use tonic::Status;

use crate::raft::TypeConfig;

pub(crate) fn missing_field(field: &str) -> Status {
    Status::invalid_argument(format!("the request lacks {field}"))
}

pub(crate) fn stopped_status(error: impl Into<StopReason>) -> Status {
    Status::unavailable(format!("raft has stopped: {}", error.into().0))
}

/// The text of an error that means that Raft has stopped. openraft has several types for this.
pub(crate) struct StopReason(String);

impl From<Fatal<TypeConfig>> for StopReason {
    fn from(error: Fatal<TypeConfig>) -> Self {
        Self(error.to_string())
    }
}

impl From<openraft::errors::RaftError<TypeConfig>> for StopReason {
    fn from(error: openraft::errors::RaftError<TypeConfig>) -> Self {
        Self(error.to_string())
    }
}
