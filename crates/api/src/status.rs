//! Whether a queue is delivering, and if not, why.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whether a queue or plain tube is delivering, and if not, why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueStatus {
    /// The first condition that applies.
    pub code: QueueCondition,
    /// An explanation for people. Its wording may change.
    pub detail: String,
    /// Whether messages are stuck or refused for a reason that an operator should look at.
    pub needs_attention: bool,
}

/// The condition of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum QueueCondition {
    /// It is being deleted.
    Deleting,
    /// It is paused.
    Paused,
    /// It has a webhook, and all webhooks are paused, as after a restore.
    OutgoingPaused,
    /// Its webhook is stopped until the consumer is set again.
    ReceiverStopped,
    /// The latest webhook delivery of the responding node failed.
    ReceiverFailing,
    /// As many messages are in flight as `concurrency` allows.
    ConcurrencyLimited,
    /// It is at its rate limit.
    RateLimited,
    /// Every ready message waits for an earlier message of its key.
    BlockedByKey,
    /// Its ready messages are dead letters of other queues, and no worker takes them.
    HoldsDeadLetters,
    /// Messages are ready, and no worker takes them.
    NoWorkers,
    /// It refuses new messages because of a limit.
    Full,
    /// It refuses new messages because of the setting `closed`.
    Closed,
    /// Messages are being delivered.
    Active,
    /// No message is ready or in flight.
    Idle,
    /// A condition that only a later release knows.
    #[serde(other)]
    Unknown,
}

impl QueueCondition {
    /// All conditions of this release.
    pub const ALL: [Self; 14] = [
        Self::Deleting,
        Self::Paused,
        Self::OutgoingPaused,
        Self::ReceiverStopped,
        Self::ReceiverFailing,
        Self::ConcurrencyLimited,
        Self::RateLimited,
        Self::BlockedByKey,
        Self::HoldsDeadLetters,
        Self::NoWorkers,
        Self::Full,
        Self::Closed,
        Self::Active,
        Self::Idle,
    ];

    /// The name in JSON and in metrics.
    pub fn name(self) -> String {
        let value = serde_json::to_value(self).unwrap_or_default();
        value.as_str().unwrap_or_default().to_owned()
    }
}
