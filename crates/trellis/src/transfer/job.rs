use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, TubeName};

use super::client::{JobStats, State};

/// A job on its way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Job {
    /// Where it comes from; where it goes it gets a new one.
    pub id: JobId,
    pub tube: TubeName,
    pub priority: Priority,
    /// What is left of it.
    pub delay: Seconds,
    pub ttr: Seconds,
    pub buried: bool,
    pub body: Bytes,
}

impl Job {
    pub(super) fn new(id: JobId, stats: &JobStats, delay: Seconds, body: Bytes) -> Self {
        Self {
            id,
            tube: stats.tube.clone(),
            priority: stats.priority,
            delay,
            ttr: stats.ttr,
            buried: stats.state == State::Buried,
            body,
        }
    }
}

/// A job that is in both places until the first of them is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PendingMove {
    pub source_id: JobId,
    pub target_id: JobId,
    pub tube: TubeName,
}
