//! The jobs that an import is transferring.

use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, TubeName};

use crate::client::{JobStats, State};

/// A job that was read from the source, to be put into the target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Job {
    /// The ID in the source. The target assigns a new one.
    pub id: JobId,
    pub tube: TubeName,
    pub priority: Priority,
    /// The remaining delay.
    pub delay: Seconds,
    pub ttr: Seconds,
    pub buried: bool,
    pub body: Bytes,
}

impl Job {
    pub(crate) fn new(id: JobId, stats: &JobStats, delay: Seconds, body: Bytes) -> Self {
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

/// A job that was copied to the target, and whose original may still be in the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingMove {
    pub source_id: JobId,
    pub target_id: JobId,
    pub tube: TubeName,
}
