//! Message counters and their time series.

use serde::{Deserialize, Serialize};
use trellis_queue::managed::Totals;
use utoipa::{IntoParams, ToSchema};

use crate::fields::present;

/// Message counters.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Counts {
    /// Messages accepted.
    pub sent: u64,
    /// Messages moved in, or present when the tube became a queue.
    pub moved_in: u64,
    /// Deliveries, including redeliveries.
    pub delivered: u64,
    /// Messages acknowledged.
    pub done: u64,
    /// Failed deliveries.
    pub failed: u64,
    /// Messages that exhausted their retries or were rejected.
    pub died: u64,
    /// The part of `died` that was discarded.
    pub dropped: u64,
    /// Messages discarded by retention.
    pub expired: u64,
    /// Messages deleted by an operator.
    pub deleted: u64,
    /// Messages moved to another queue.
    pub moved_out: u64,
    /// Sends ignored as duplicates.
    pub duplicates: u64,
    /// Metered operations: one per started 64 KiB of each message sent, delivered or settled.
    pub operations: u64,
    /// Failed jobs: the messages in `done` that were deleted because their framework gave up.
    #[serde(default)]
    pub given_up: u64,
    /// The messages in `done` that failed, and that their framework retried by sending a copy. The
    /// number of successes is `done` minus `given_up` minus `retried_as_copy`.
    #[serde(default)]
    pub retried_as_copy: u64,
    /// The deliveries in `failed` in which the worker released the job without an error, in a queue
    /// without a retry limit.
    #[serde(default)]
    pub postponed: u64,
}

impl Counts {
    /// See [`Totals::succeeded`].
    pub fn succeeded(self) -> u64 {
        Totals::from(self).succeeded()
    }

    /// See [`Totals::failed_attempts`].
    pub fn failed_attempts(self) -> u64 {
        Totals::from(self).failed_attempts()
    }
}

impl From<Totals> for Counts {
    fn from(totals: Totals) -> Self {
        Self {
            sent: totals.sent,
            moved_in: totals.moved_in,
            delivered: totals.delivered,
            done: totals.done,
            failed: totals.failed,
            died: totals.died,
            dropped: totals.dropped,
            expired: totals.expired,
            deleted: totals.deleted,
            moved_out: totals.moved_out,
            duplicates: totals.duplicates,
            operations: totals.operations,
            given_up: totals.given_up,
            retried_as_copy: totals.retried_as_copy,
            postponed: totals.postponed,
        }
    }
}

impl From<Counts> for Totals {
    fn from(counts: Counts) -> Self {
        Self {
            sent: counts.sent,
            moved_in: counts.moved_in,
            delivered: counts.delivered,
            done: counts.done,
            failed: counts.failed,
            died: counts.died,
            dropped: counts.dropped,
            expired: counts.expired,
            deleted: counts.deleted,
            moved_out: counts.moved_out,
            duplicates: counts.duplicates,
            operations: counts.operations,
            given_up: counts.given_up,
            retried_as_copy: counts.retried_as_copy,
            postponed: counts.postponed,
        }
    }
}

/// The query of a time series.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct SeriesQuery {
    /// `1h` has one-minute steps; `24h` and `7d` have one-hour steps. Default: `1h`.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = Range, required = false, inline)]
    pub range: Option<Range>,
}

/// The length of a time series.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum Range {
    /// One hour.
    #[serde(rename = "1h")]
    Hour,
    /// One day.
    #[serde(rename = "24h")]
    Day,
    /// One week.
    #[serde(rename = "7d")]
    Week,
}

/// A time series.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Series {
    /// The length of a step in seconds.
    pub step_s: u64,
    /// Oldest first. The last step is incomplete.
    pub steps: Vec<Step>,
}

/// One step of a time series.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Step {
    /// The start of the step.
    #[schema(format = DateTime)]
    pub at: String,
    /// The events in it.
    #[serde(flatten)]
    pub counts: Counts,
    /// The part of `done` that was deleted from plain tubes. These jobs may have succeeded or
    /// failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub done_in_plain_tubes: Option<u64>,
    /// The most ready messages that the responding node has sampled in it.
    #[serde(default)]
    pub ready: u64,
    /// The longest wait of a ready message in those samples, in seconds.
    #[serde(default)]
    pub oldest_age_s: u64,
}
