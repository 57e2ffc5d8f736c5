//! Counts and logs the requests that a node refuses for lack of capacity.

use std::{
    fmt,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
};

use trellis_api::{Code, Problem};
use trellis_tls::RateLimitedLog;

static COUNTS: [AtomicU64; Overload::ALL.len()] =
    [const { AtomicU64::new(0) }; Overload::ALL.len()];
static LOG: LazyLock<RateLimitedLog> =
    LazyLock::new(|| RateLimitedLog::new("refused requests because of overload"));

/// The capacity that was exhausted.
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
}

impl Overload {
    /// All kinds.
    pub const ALL: [Self; 4] = [
        Self::Connections,
        Self::Requests,
        Self::Responses,
        Self::Waits,
    ];

    /// The label of the metric.
    pub fn name(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Requests => "requests",
            Self::Responses => "responses",
            Self::Waits => "waits",
        }
    }

    /// The number of refusals since this process started.
    pub fn count(self) -> u64 {
        COUNTS[self as usize].load(Ordering::Relaxed)
    }

    /// Records a refusal. The code tells clients of all releases to retry, on any node.
    pub fn refuse(self, owner: &dyn fmt::Display) -> Problem {
        let reason = match self {
            Self::Connections => "too many open connections",
            Self::Requests => "too many large requests in progress",
            Self::Responses => "too many large responses that clients have not read yet",
            Self::Waits => "too many long polls and subscriptions",
        };
        COUNTS[self as usize].fetch_add(1, Ordering::Relaxed);
        LOG.note(&format_args!("{owner}: {reason}"));
        Problem::new(
            Code::NotServing,
            format!("this node is overloaded ({reason}): retry later or on another node"),
        )
    }
}
