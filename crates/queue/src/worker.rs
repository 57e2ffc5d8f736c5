//! Descriptions of workers, which let operators see which client holds or waits for a job.

use std::sync::Arc;

use trellis_types::SessionId;

/// Describes a worker to operators. It has no effect on delivery. Unknown fields are empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkerInfo {
    pub protocol: Protocol,
    /// The worker's IP address, or the host of a webhook receiver.
    pub address: String,
    /// The name that the worker reported for itself.
    pub name: String,
    /// The name of the access token that the worker used.
    pub token: String,
}

impl WorkerInfo {
    /// Describes a worker that has no name and no token.
    pub fn from_address(protocol: Protocol, address: String) -> Arc<Self> {
        Arc::new(Self {
            protocol,
            address,
            name: String::new(),
            token: String::new(),
        })
    }
}

/// How a worker receives messages. The numbers are part of the stored format and of the digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Beanstalk = 1,
    /// Pulls through the HTTP API.
    Http = 2,
    WebSocket = 3,
    Webhook = 4,
    Sqs = 5,
}

/// The stored form of the worker that a session has described with
/// [`Command::Identify`](crate::Command::Identify).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerRow {
    pub session: SessionId,
    pub worker: Arc<WorkerInfo>,
}
