//! How far a node's startup, drain and transfer of leadership have progressed.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::FatalError;

/// How far the node's startup has progressed. The strings say what it is waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The node has no log entry, and is creating or looking for a cluster.
    Bootstrapping(String),
    /// The node is asking its peers whether it may participate.
    Hello(String),
    /// The node participates in Raft.
    Running,
    /// The node must stop. This stage is final.
    Stopped(FatalError),
}

/// The progress of a graceful drain.
#[derive(Clone, Debug, Default)]
pub(crate) struct DrainProgress {
    /// A description of the current step, or `None` if no graceful drain has started.
    pub(crate) step: Option<String>,
    /// Whether the other voters would have no majority without this node. It then remains eligible
    /// as the leader.
    pub(crate) is_needed: bool,
    /// Whether a graceful drain is running or complete. One that has failed can be repeated.
    pub(crate) is_started: bool,
    /// Whether the node has been told to stop or to drain at once. A graceful drain that fails then
    /// does not return it to service.
    pub(crate) is_irrevocable: bool,
    /// How long the drain that has started waits for running jobs.
    pub(crate) job_limit: Duration,
}

impl DrainProgress {
    /// Marks the drain as started. Returns `false` if it had already started.
    pub(crate) fn try_start(&mut self, job_limit: Duration) -> bool {
        let first = !std::mem::replace(&mut self.is_started, true);
        if first {
            self.step = Some("starting the drain".to_owned());
            self.is_needed = true;
            self.job_limit = job_limit;
        }
        first
    }
}

/// Coordinates the transfers of leadership from this node.
#[derive(Default)]
pub(crate) struct HandoverState {
    /// Held during a hand-over, so that a drain and the periodic check do not both start one.
    pub(crate) turn: tokio::sync::Mutex<()>,
    /// Ends the wait for the next periodic check.
    pub(crate) wakeup: Notify,
    /// When a transfer last failed.
    pub(crate) failed_at: Mutex<Option<Instant>>,
}
