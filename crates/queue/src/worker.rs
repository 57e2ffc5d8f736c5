//! Who holds a job or waits for one.

use std::sync::Arc;

use trellis_types::SessionId;

/// Describes a worker to operators. It has no effect on delivery. Fields that are unknown are empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkerInfo {
    /// How it receives messages.
    pub protocol: Protocol,
    /// Its IP address, or the host of a webhook receiver.
    pub address: String,
    /// The name that it gave itself.
    pub name: String,
    /// The name of its token.
    pub token: String,
}

impl WorkerInfo {
    /// A worker of which only the address is known.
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
    /// The beanstalkd protocol.
    Beanstalk = 1,
    /// HTTP pulls.
    Http = 2,
    /// A WebSocket.
    WebSocket = 3,
    /// Webhooks.
    Webhook = 4,
    /// The Amazon SQS protocol.
    Sqs = 5,
}

/// The worker of a session that has identified itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerRow {
    /// Its key.
    pub session: SessionId,
    /// The worker.
    pub worker: Arc<WorkerInfo>,
}
