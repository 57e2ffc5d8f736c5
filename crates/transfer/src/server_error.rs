//! The error of a connection to a beanstalkd server or a Trellis node.

use std::fmt;

use trellis_cli::exit::{Exit, Failure};

/// A connection failed, or the server sent an unexpected reply. Requests without a reply may have
/// been executed.
#[derive(Debug)]
pub(crate) struct ServerError {
    message: String,
    /// Whether a retry cannot help, because a permission is missing or a job does not fit.
    pub is_refusal: bool,
}

impl ServerError {
    pub(crate) fn new(message: String) -> Self {
        Self {
            message,
            is_refusal: false,
        }
    }

    /// Creates an error that ends the import without a retry.
    pub(crate) fn refused(message: String) -> Self {
        Self {
            message,
            is_refusal: true,
        }
    }

    /// Combines the errors of two addresses. A retry may help if it may for either.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            message: format!("{self}; {other}"),
            is_refusal: self.is_refusal && other.is_refusal,
        }
    }

    /// Converts an error that is not retried.
    pub(crate) fn into_failure(self) -> Failure {
        let exit = if self.is_refusal {
            Exit::Failed
        } else {
            Exit::Unreachable
        };
        Failure::new(exit, self.message)
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message.fmt(f)
    }
}
