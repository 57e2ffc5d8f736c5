//! Queues and lists of queues.

use serde::{Deserialize, Serialize};
use trellis_types::GroupId;
use utoipa::{IntoParams, ToSchema};

use crate::{
    consumer::{Consumer, ConsumerKind, NewConsumer},
    fields::{integer, present},
    from_body::BodySample,
    lenient::{object, present_object},
    series::{Range, Series},
    settings::{ChangedSettings, Settings},
    sqs::SqsSettings,
    status::{LastFailure, QueueStatus},
};

/// A managed queue or a plain tube.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Queue {
    /// The name.
    pub name: String,
    /// False for a plain tube, which has no settings and does not count `failed_jobs`.
    pub managed: bool,
    /// The version of the settings, also sent as the ETag.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub version: Option<u64>,
    /// The settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Settings, required = false)]
    pub settings: Option<Settings>,
    /// The approximate number of messages and keys that a new retention or per-key setting has not
    /// reached yet. Omitted once the change is complete. A request that changes settings waits up
    /// to 45 s for that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub settings_pending: Option<u64>,
    /// The consumer. Omitted if any worker may pull.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Consumer, required = false)]
    pub consumer: Option<Consumer>,
    /// Present if the queue was configured for SQS clients and neither drops nor reorders their
    /// messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = SqsSettings, required = false)]
    pub sqs: Option<SqsSettings>,
    /// The number of queues that use this one as their dead-letter queue.
    #[schema(value_type = u32, required = true)]
    pub dead_letter_sources: Option<u32>,
    /// Messages that are due, including those held back by their key, a pause or a limit.
    pub ready: u64,
    /// Messages that are not yet due.
    pub delayed: u64,
    /// Messages delivered and not yet settled.
    pub in_flight: u64,
    /// Buried messages.
    pub buried: u64,
    /// Workers and webhook senders waiting for a message.
    pub waiting: u64,
    /// Its workers on all nodes, whether they wait, poll, work or are busy with another queue.
    /// `null` if that is unknown, as while a node is unreachable.
    pub workers: Option<u64>,
    /// The workers that were found. It equals `workers` unless that is `null`.
    #[serde(default)]
    pub workers_found: u64,
    /// The number of workers that it can keep busy: its messages in flight, and the ready ones that
    /// its pause and its limits would let start.
    #[serde(default)]
    pub workers_wanted: u64,
    /// The total size of the bodies.
    pub bytes: u64,
    /// The longest wait of a ready message in seconds, since it last became ready or a pause ended.
    pub oldest_age_s: Option<u64>,
    /// Seconds until its pause ends; 0 if it is not paused.
    pub pause_left_s: u64,
    /// Its dead letters: buried messages, and those in dead-letter queues.
    #[serde(default)]
    pub dead: u64,
    /// The part of `ready` that is dead letters of other queues. A lower bound if the queue also
    /// has messages of its own.
    #[serde(default)]
    pub ready_dead_letters: u64,
    /// The dead letters of other queues that it holds, in any state.
    #[serde(default)]
    pub held_dead_letters: u64,
    /// The failed jobs in history that have not been retried, dismissed or superseded.
    #[serde(default)]
    pub failed_jobs: u64,
    /// The failed jobs that have left history without a resolution, until they are dismissed.
    #[serde(default)]
    pub expired_failed_jobs: u64,
    /// Its latest failed delivery. Omitted if none is recorded, as in a plain tube.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = LastFailure, required = false)]
    pub last_failure: Option<LastFailure>,
    /// Whether it is delivering, and if not, why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = QueueStatus, required = false)]
    pub status: Option<QueueStatus>,
}

/// The query of a list of queues.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct QueueQuery {
    /// Only queues whose name starts with this prefix.
    #[serde(default)]
    #[param(required = false)]
    pub prefix: String,
    /// Only queues whose `status.needs_attention` is true.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[param(required = false)]
    pub needs_attention: bool,
    /// Only queues that have `failed_jobs`, `expired_failed_jobs`, `unrecorded_failures`, `dead` or
    /// `held_dead_letters`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[param(required = false)]
    pub has_failures: bool,
    /// The sort order. Default: `name`.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = Sort, required = false, inline)]
    pub sort: Option<Sort>,
    /// Adds `series`, which covers this period.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = Range, required = false, inline)]
    pub range: Option<Range>,
    /// The `next` value of the previous page.
    #[serde(default)]
    #[param(required = false)]
    pub cursor: String,
    /// Maximum number of results. Default: 100.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = u32, required = false, minimum = 1, maximum = 100)]
    pub limit: Option<u32>,
}

/// The sort order of queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Sort {
    /// By name. Only this order supports pagination.
    Name,
    /// Most ready messages first.
    Backlog,
    /// Oldest ready message first.
    Oldest,
    /// Most failures within the last hour first.
    Failures,
    /// Most recent `last_failure` first.
    LastFailure,
    /// Most dead letters first.
    Dead,
    /// Most `failed_jobs` first.
    FailedJobs,
}

/// A page of queues.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Queues {
    /// Totals of all queues that the token may read, not only of this page. In a shard with more
    /// than 1,000 queues and tubes, those of a request with `cursor` may be up to 2 s old.
    pub totals: QueueTotals,
    /// The events in all queues and plain tubes that the token may read, over time. Present if the
    /// query has `range`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Series, required = false)]
    pub series: Option<Series>,
    /// The queues in the requested order.
    pub queues: Vec<QueueSummary>,
    /// The `cursor` of the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub next: Option<String>,
    /// Shards that did not respond, whose data is missing. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<u16>, required = false)]
    pub silent_groups: Vec<GroupId>,
}

/// Totals of all queues and plain tubes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct QueueTotals {
    /// The number of queues and tubes.
    pub queues: u64,
    /// Messages that are due, including those held back by their key, a pause or a limit.
    pub ready: u64,
    /// Messages that are not yet due.
    pub delayed: u64,
    /// Messages delivered and not yet settled.
    pub in_flight: u64,
    /// Buried messages.
    pub buried: u64,
    /// Workers and webhook senders waiting for a message.
    pub waiting: u64,
    /// Messages sent since the cluster was created.
    pub sent: u64,
    /// The part of `ready` that is dead letters in dead-letter queues.
    #[serde(default)]
    pub ready_dead_letters: u64,
    /// The failed jobs in history that have not been retried, dismissed or superseded.
    #[serde(default)]
    pub failed_jobs: u64,
    /// The failed jobs that have left history without a resolution, until they are dismissed.
    #[serde(default)]
    pub expired_failed_jobs: u64,
}

/// A summary of a queue or plain tube.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct QueueSummary {
    /// The name.
    pub name: String,
    /// False for a plain tube, which does not count `failed_jobs`.
    pub managed: bool,
    /// How its messages are delivered. Omitted for a plain tube.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = ConsumerKind, required = false)]
    pub consumer_kind: Option<ConsumerKind>,
    /// The name of its dead-letter queue. Omitted if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub dead_letter_queue: Option<String>,
    /// Whether it keeps history. If not, `failed_jobs` is 0 even if jobs have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = bool, required = false)]
    pub keeps_history: Option<bool>,
    /// The period that its history covers. Omitted without history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = crate::history::Coverage, required = false)]
    pub history: Option<crate::history::Coverage>,
    /// Whether `failed_jobs` covers all of its history. It does not if history is suspended, or has
    /// records from below feature level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = bool, required = false)]
    pub counts_all_failed_jobs: Option<bool>,
    /// Messages that are due, including those held back by their key, a pause or a limit.
    pub ready: u64,
    /// Messages that are not yet due.
    pub delayed: u64,
    /// Messages delivered and not yet settled.
    pub in_flight: u64,
    /// Buried messages.
    pub buried: u64,
    /// Workers and webhook senders waiting for a message.
    pub waiting: u64,
    /// Its workers on all nodes, whether they wait, poll, work or are busy with another queue.
    /// `null` if that is unknown, as while a node is unreachable.
    pub workers: Option<u64>,
    /// The workers that were found. It equals `workers` unless that is `null`.
    #[serde(default)]
    pub workers_found: u64,
    /// The longest wait of a ready message in seconds, since it last became ready or a pause ended.
    pub oldest_age_s: Option<u64>,
    /// Seconds until its pause ends; 0 if it is not paused.
    pub pause_left_s: u64,
    /// Failures within the last hour; `null` for a plain tube, which does not count them.
    pub failures_last_hour: Option<u64>,
    /// The number of attempts that failed within the last hour. Unlike `failures_last_hour`, it
    /// includes the last attempt of a failed job, and excludes releases that only postponed a job.
    /// Omitted for a plain tube.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub failed_attempts_last_hour: Option<u64>,
    /// Messages dropped within the last hour. Omitted for a plain tube.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub dropped_last_hour: Option<u64>,
    /// Whether it is a plain tube, which cannot record failures, and a worker has reported one
    /// within the last hour. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub unrecorded_failures: bool,
    /// Its dead letters: buried messages, and those in dead-letter queues.
    #[serde(default)]
    pub dead: u64,
    /// The part of `ready` that is dead letters of other queues. A lower bound if the queue also
    /// has messages of its own.
    #[serde(default)]
    pub ready_dead_letters: u64,
    /// The dead letters of other queues that it holds, in any state.
    #[serde(default)]
    pub held_dead_letters: u64,
    /// The failed jobs in history that have not been retried, dismissed or superseded.
    #[serde(default)]
    pub failed_jobs: u64,
    /// The failed jobs that have left history without a resolution, until they are dismissed.
    #[serde(default)]
    pub expired_failed_jobs: u64,
    /// Its latest failed delivery. Omitted if none is recorded, as in a plain tube.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = LastFailure, required = false)]
    pub last_failure: Option<LastFailure>,
    /// Whether it is delivering, and if not, why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = QueueStatus, required = false)]
    pub status: Option<QueueStatus>,
}

/// The length of a pause.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Pause {
    /// Seconds. Default: until resumed.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, minimum = 1, maximum = 4_294_967_295_i64)]
    pub for_s: Option<u32>,
}

/// The query of a queue deletion.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeleteQuery {
    /// A selection of all its messages. Required unless the queue is empty.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[param(value_type = String, required = false)]
    pub selection: Option<String>,
    /// Delete its unresolved failed jobs too. Required if it has any.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[param(required = false)]
    pub failed_jobs: bool,
}

/// The `field` of the error for a queue that was not deleted, because it has failed jobs.
pub const FAILED_JOBS_FIELD: &str = "failed_jobs";

/// A change to validate.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProposedChange {
    /// The settings to change.
    #[serde(default, deserialize_with = "object")]
    pub settings: ChangedSettings,
    /// The consumer to set.
    #[serde(
        default,
        deserialize_with = "present_object",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = NewConsumer, required = false)]
    pub consumer: Option<NewConsumer>,
}

/// The effect of a change on existing messages.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Preview {
    /// Messages that a shorter retention would discard immediately.
    pub discards: u64,
    /// Additional messages that it would discard within a minute unless they are delivered.
    pub discards_soon: u64,
    /// The most history records that a shorter or smaller history would delete, now or within a
    /// minute.
    #[serde(default)]
    pub discards_history: u64,
    /// Whether the queue keeps messages that exhaust their retries or are rejected now, and would
    /// drop them.
    #[serde(default)]
    pub starts_dropping: bool,
    /// Whether the proposed consumer has `headers` and they equal the current ones, whose values
    /// cannot be read.
    #[serde(default)]
    pub same_headers: bool,
    /// Whether the queue would keep its failed jobs until they are resolved.
    #[serde(default)]
    pub keeps_failed_jobs: bool,
    /// If the change has `from_body`, what that finds in up to ten of the newest messages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub samples: Vec<BodySample>,
    /// All settings after the change, including the defaults that a new queue gets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Settings, required = false)]
    pub settings: Option<Settings>,
}
