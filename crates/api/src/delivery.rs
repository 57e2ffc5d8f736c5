//! Pulling and settling messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trellis_queue::managed;
use utoipa::ToSchema;

use crate::{
    fields::{LeaseId, optional_integer},
    lenient::{objects, or_default, text},
    messages::Message,
};

/// A request for messages.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Pull {
    /// Maximum number of messages. Default: 1.
    #[serde(
        default,
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, minimum = 1, maximum = 100)]
    pub max: Option<u32>,
    /// The visibility timeout in seconds: a message that is not settled by then is delivered again.
    /// Default: the queue's `processing_timeout_s`.
    #[serde(
        default,
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, minimum = 1, maximum = 43_200)]
    pub timeout_s: Option<u32>,
    /// Seconds to wait for the first message (long polling). Default: 0.
    #[serde(
        default,
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, maximum = 60)]
    pub wait_s: Option<u32>,
}

/// Delivered messages.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PulledMessages {
    /// In delivery order. May be empty.
    pub messages: Vec<Message>,
    /// Whether the queue is paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub paused: bool,
    /// Whether these are the unexpired leases of an earlier request with the same Idempotency-Key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub replayed: bool,
}

/// The outcomes of up to 100 deliveries.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Settle {
    /// Acknowledge: delete the messages.
    #[serde(default, deserialize_with = "or_default")]
    #[schema(max_items = 100, required = false, inline)]
    pub ack: Vec<Lease>,
    /// Report failures: the messages are retried or, without retries left, dead-lettered, buried or
    /// dropped.
    #[serde(default, deserialize_with = "objects")]
    #[schema(max_items = 100, required = false)]
    pub fail: Vec<Fail>,
    /// Return the messages without counting a failure.
    #[serde(default, deserialize_with = "objects")]
    #[schema(max_items = 100, required = false)]
    pub release: Vec<Release>,
    /// Extend the leases.
    #[serde(default, deserialize_with = "objects")]
    #[schema(max_items = 100, required = false)]
    pub extend: Vec<Extend>,
    /// Reject: the messages are dead-lettered, buried or dropped without further retries.
    #[serde(default, deserialize_with = "objects")]
    #[schema(max_items = 100, required = false)]
    pub dead: Vec<Reject>,
}

/// The `lease_id` of a delivery.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(pattern = "^[1-9][0-9]{0,13}\\.[1-9][0-9]{0,8}$")]
pub struct Lease(pub String);

/// A failed delivery.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Fail {
    #[expect(missing_docs, reason = "utoipa would wrap the schema in `oneOf`")]
    #[schema(inline)]
    pub lease_id: Lease,
    /// The minimum retry delay in seconds. The queue's backoff may be longer.
    #[serde(
        default,
        alias = "delay_seconds",
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, maximum = 604_800)]
    pub delay_s: Option<u32>,
    /// The error. Up to 200 bytes are stored; a longer text loses its middle.
    #[serde(default, deserialize_with = "text")]
    pub error: String,
}

/// A delivery to return to the queue.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Release {
    #[expect(missing_docs, reason = "utoipa would wrap the schema in `oneOf`")]
    #[schema(inline)]
    pub lease_id: Lease,
    /// Seconds before the message becomes ready again.
    #[serde(
        default,
        alias = "delay_seconds",
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, maximum = 604_800)]
    pub delay_s: Option<u32>,
}

/// A lease to extend.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Extend {
    #[expect(missing_docs, reason = "utoipa would wrap the schema in `oneOf`")]
    #[schema(inline)]
    pub lease_id: Lease,
    /// The new timeout in seconds from now. Default: the original length of the lease.
    #[serde(
        default,
        deserialize_with = "optional_integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, minimum = 1, maximum = 43_200)]
    pub timeout_s: Option<u32>,
}

/// A rejected delivery.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Reject {
    #[expect(missing_docs, reason = "utoipa would wrap the schema in `oneOf`")]
    #[schema(inline)]
    pub lease_id: Lease,
    /// The error. Up to 200 bytes are stored; a longer text loses its middle.
    #[serde(default, deserialize_with = "text")]
    pub error: String,
}

/// The result of a settlement.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Settled {
    /// Results by `lease_id`.
    pub results: BTreeMap<String, SettleResult>,
}

/// The result for one delivery.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SettleResult {
    /// Whether the settlement took effect.
    pub status: SettleStatus,
    /// The lease had expired, but the message was acknowledged because no other worker had it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = bool, required = false)]
    pub late: Option<bool>,
    /// For a stale lease, the number of the latest delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u32, required = false)]
    pub attempt: Option<u32>,
}

/// Whether a settlement took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettleStatus {
    /// It took effect.
    Done,
    /// The lease has ended, and the message was or will be delivered again, unless it is dead.
    Stale,
    /// The message does not exist; it may have been acknowledged or deleted.
    Unknown,
}

impl Settled {
    /// Pairs each lease with the outcome at the same position.
    pub fn new(
        leases: impl Iterator<Item = LeaseId>,
        settled: Vec<managed::SettleOutcome>,
    ) -> Self {
        let leases = leases.map(|lease| lease.to_string());
        let results = leases
            .zip(settled.into_iter().map(SettleResult::from))
            .collect();
        Self { results }
    }
}

impl From<managed::SettleOutcome> for SettleResult {
    fn from(settled: managed::SettleOutcome) -> Self {
        let (status, late, attempt) = match settled {
            managed::SettleOutcome::Applied => (SettleStatus::Done, None, None),
            managed::SettleOutcome::Late => (SettleStatus::Done, Some(true), None),
            managed::SettleOutcome::Stale(attempt) => (SettleStatus::Stale, None, Some(attempt)),
            managed::SettleOutcome::Unknown => (SettleStatus::Unknown, None, None),
        };
        Self {
            status,
            late,
            attempt,
        }
    }
}
