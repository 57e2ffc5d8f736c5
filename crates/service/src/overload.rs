//! Counts and logs the requests that a node refuses for lack of capacity.

use std::{
    fmt,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
};

use trellis_api::{Code, Problem};
use trellis_limits::ClientLog;

static COUNTS: [AtomicU64; Overload::ALL.len()] =
    [const { AtomicU64::new(0) }; Overload::ALL.len()];
static LOG: LazyLock<ClientLog> =
    LazyLock::new(|| ClientLog::new("refused requests because of overload"));

/// The prefix that identifies an overload error. It has no code of its own, because released
/// clients already retry on `not_serving`.
const OVERLOADED: &str = "this node is overloaded";

/// The resource whose limit caused a request to be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overload {
    /// The connections of a port.
    Connections,
    /// The memory for request bodies.
    Requests,
    /// The memory for responses.
    Responses,
    /// The long polls and subscriptions.
    Waits,
    /// The buffer for a request's line and headers.
    Headers,
    /// The concurrent scans, and reads of message history.
    HistoryReads,
}

impl Overload {
    /// All kinds.
    pub const ALL: [Self; 6] = [
        Self::Connections,
        Self::Requests,
        Self::Responses,
        Self::Waits,
        Self::Headers,
        Self::HistoryReads,
    ];

    /// The label of the metric.
    pub fn name(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Requests => "requests",
            Self::Responses => "responses",
            Self::Waits => "waits",
            Self::Headers => "headers",
            Self::HistoryReads => "history",
        }
    }

    /// The number of refusals since this process started.
    pub fn count(self) -> u64 {
        COUNTS[self as usize].load(Ordering::Relaxed)
    }

    /// Whether `problem` was created by [`Self::refuse`].
    pub fn is_overload(problem: &Problem) -> bool {
        problem.code() == Code::NotServing && problem.detail().starts_with(OVERLOADED)
    }

    /// Counts and logs a refusal, and returns its error. The code makes clients of all releases
    /// retry, on any node.
    pub fn refuse(self, owner: &dyn fmt::Display) -> Problem {
        let reason = match self {
            Self::Connections => "too many open connections",
            Self::Requests => "too many large requests in progress",
            Self::Responses => "too many large responses that clients have not read yet",
            Self::Waits => "too many long polls and subscriptions",
            Self::Headers => "the request headers are too large",
            Self::HistoryReads => "too many searches or bulk actions in progress",
        };
        COUNTS[self as usize].fetch_add(1, Ordering::Relaxed);
        // The number of owners is unbounded, so they share one line, which lists each of them.
        LOG.record(&format_args!("{owner}: {reason}"));
        Problem::new(
            Code::NotServing,
            format!("{OVERLOADED} ({reason}): retry later or on another node"),
        )
    }
}
