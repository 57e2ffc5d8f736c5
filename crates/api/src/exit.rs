//! How a message left a queue.

use serde::{Deserialize, Serialize};
use trellis_queue::managed::FailureResolution;
use utoipa::ToSchema;

/// How and when a message left a queue.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Exit {
    /// The queue.
    pub queue: String,
    /// When it left.
    #[schema(format = DateTime)]
    pub at: String,
    /// How it left.
    pub outcome: ExitOutcome,
    /// Whether the worker deleted the job because its framework gave up on it. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub failed: bool,
    /// How a failed job was dealt with. Omitted while it is unresolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Resolution, required = false)]
    pub resolution: Option<Resolution>,
    /// Whether the attempt failed and the framework retried the job by sending a copy. The outcome
    /// is then `done`, because the worker deleted the original. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub retried_as_copy: bool,
    /// Its deliveries until then.
    pub attempts: u32,
    /// The queue or tube to which it moved.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub moved_to: Option<String>,
    /// The ID of the message that replaced it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub replaced_by: Option<String>,
    /// Whether history has the body.
    pub has_body: bool,
}

/// How a message left a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExitOutcome {
    /// A worker acknowledged it.
    Done,
    /// It failed for the last time and was discarded.
    Dropped,
    /// It exceeded the retention period.
    Expired,
    /// An operator deleted it.
    Deleted,
    /// It went to another queue, as a dead letter or by an operator's action.
    Moved,
    /// A later message with the same deduplication ID took its place.
    Replaced,
}

/// How a failed job was dealt with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Resolution {
    /// Trellis has retried the job by sending a copy of it.
    Retried,
    /// An operator has decided against a retry.
    Dismissed,
    /// A later job does the same work, as after a retry by the framework.
    Superseded,
}

impl From<FailureResolution> for Resolution {
    fn from(resolution: FailureResolution) -> Self {
        match resolution {
            FailureResolution::Resent => Self::Retried,
            FailureResolution::Dismissed => Self::Dismissed,
            FailureResolution::Superseded => Self::Superseded,
        }
    }
}
