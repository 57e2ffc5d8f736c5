use trellis_checker::history::ClosedBy;

/// Why there is no answer.
#[derive(Debug)]
pub(super) enum NoReplyError {
    /// Not within the time given.
    TimedOut,
    /// The connection is over.
    Closed(String),
}

impl NoReplyError {
    /// As it is recorded.
    pub(super) fn description(&self) -> String {
        match self {
            Self::TimedOut => "timeout".to_owned(),
            Self::Closed(reason) => format!("closed: {reason}"),
        }
    }

    /// Who ends the connection by it.
    pub(super) fn close_side(&self) -> ClosedBy {
        match self {
            Self::TimedOut => ClosedBy::Impatience,
            Self::Closed(_) => ClosedBy::Server,
        }
    }
}
