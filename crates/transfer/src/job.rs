//! The jobs that an import is transferring.

use bytes::Bytes;
use trellis_types::{JobId, Priority, Seconds, TubeName};

use crate::{
    client::{JobStats, State},
    server_error::ServerError,
};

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

/// Fails if a job's body exceeds `bytes_max`, the size limit of the target.
pub(crate) fn check_size(
    job: JobId,
    tube: &TubeName,
    body: &[u8],
    bytes_max: u64,
) -> Result<(), ServerError> {
    let bytes = body.len() as u64;
    if bytes <= bytes_max {
        return Ok(());
    }
    Err(ServerError::refused(format!(
        "job {job} of {tube} has {bytes} bytes, but the target accepts only {bytes_max}: raise body_bytes_max on \
         all target nodes (beanstalkd: -z) and run the import again"
    )))
}

/// A job that was copied to the target, and whose original may still be in the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingMove {
    pub source_id: JobId,
    pub target_id: JobId,
    pub tube: TubeName,
}
