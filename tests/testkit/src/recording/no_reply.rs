//! The error of a beanstalkd request that got no usable reply.

use trellis_checker::history::ClosedBy;

/// The reason why a request got no usable reply. The caller must abandon the connection.
#[derive(Debug)]
pub(super) enum NoReplyError {
    /// The time limit passed.
    TimedOut,
    /// The connection was closed or failed, or the server violated the protocol. The string gives
    /// the cause.
    Closed(String),
}

impl NoReplyError {
    /// Returns the reason as the history records it.
    pub(super) fn description(&self) -> String {
        match self {
            Self::TimedOut => "timeout".to_owned(),
            Self::Closed(reason) => format!("closed: {reason}"),
        }
    }

    /// Returns which side the history blames for closing the connection.
    pub(super) fn close_side(&self) -> ClosedBy {
        match self {
            Self::TimedOut => ClosedBy::Timeout,
            Self::Closed(_) => ClosedBy::Server,
        }
    }
}
