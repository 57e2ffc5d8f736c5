//! Jobs grouped by name, and the requests that serve beanstalkd applications.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{fields::integer, lenient};

/// The jobs of a queue or plain tube, grouped by the name in their bodies.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct JobNames {
    /// Up to 100 names, those with the most failed jobs and dead letters first.
    pub names: Vec<JobName>,
    /// The number of further names.
    pub other_names: u64,
    /// Whether the counts are lower bounds, because the scan stopped at its limit.
    pub at_least: bool,
    /// The seconds up to now that `done`, `failed` and the run times cover. Omitted without
    /// history.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub history_s: Option<u64>,
}

/// The jobs with one name.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct JobName {
    /// The name, or `(no name)`. The filter `name` selects these jobs.
    pub name: String,
    /// Jobs that are due.
    pub ready: u64,
    /// Jobs that are not yet due.
    pub delayed: u64,
    /// Jobs that a worker has.
    pub in_flight: u64,
    /// Dead letters.
    pub dead: u64,
    /// Attempts in history that succeeded.
    pub done: u64,
    /// Attempts in history that failed, or for which a failure was reported.
    pub failed: u64,
    /// The number of attempts in `failed` in which the worker released the job without an error, in
    /// a queue without a retry limit.
    #[serde(default)]
    pub postponed: u64,
    /// The number of attempts in `failed` in which the worker buried or rejected the job, which
    /// made it a dead letter.
    #[serde(default)]
    pub rejected: u64,
    /// The failed jobs in the whole history that have not been retried, dismissed or superseded.
    #[serde(default)]
    pub failed_jobs: u64,
    /// The median run time of these attempts in milliseconds.
    pub run_p50_ms: Option<u64>,
    /// Their 95th percentile in milliseconds.
    pub run_p95_ms: Option<u64>,
    /// The latest error. Omitted if none is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = JobError, required = false)]
    pub last_error: Option<JobError>,
}

/// The error of a job.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct JobError {
    /// The job's ID.
    pub id: String,
    /// The error.
    pub error: String,
}

/// Why a job failed.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FailureReport {
    /// The error. Lists show 200 bytes of it, and history keeps 8 KiB together with `trace`.
    /// Invalid characters are replaced, and an empty error becomes `(no message)`.
    #[serde(default, deserialize_with = "lenient::text")]
    #[schema(required = false)]
    pub error: String,
    /// The stack trace. Unlike `error`, it is not used to group jobs by cause.
    #[serde(
        default,
        deserialize_with = "lenient::text",
        skip_serializing_if = "String::is_empty"
    )]
    #[schema(required = false)]
    pub trace: String,
    /// Whether the framework retries the job by deleting it and sending a copy. If so, Trellis
    /// counts a failed attempt, but not a failed job.
    #[serde(
        default,
        deserialize_with = "lenient::or_default",
        skip_serializing_if = "std::ops::Not::not"
    )]
    #[schema(required = false)]
    pub will_retry: bool,
    /// Like the query parameter `attempt`.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, minimum = 1, maximum = 4_294_967_295_i64)]
    pub attempt: Option<u32>,
}

/// Names the attempt that has failed. Without a parameter, that is the job's latest one.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ReportQuery {
    /// For a beanstalkd worker: the value of `reserves` in `stats-job`, read right after the
    /// reserve.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[param(minimum = 1, maximum = 4_294_967_295_i64)]
    pub attempt: Option<u32>,
    /// For an SQS worker: the `ReceiptHandle` with which it received the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[param(pattern = "^[0-9]{1,19}-[0-9]{1,9}(-[\\s\\S]*)?$")]
    pub receipt_handle: Option<String>,
}

/// A job with the parameters of beanstalkd's `put`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewJob {
    /// The body, of at most `body_bytes_max` bytes.
    #[schema(format = Byte)]
    pub body_base64: String,
    /// Lower values are delivered first. Default: 1024.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, maximum = 4_294_967_295_i64)]
    pub priority: Option<u32>,
    /// Seconds until the job is ready. Default: 0.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, maximum = 4_294_967_295_i64)]
    pub delay_s: Option<u32>,
    /// The time to run in seconds. Default: 60.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u64, required = false, minimum = 1, maximum = 4_294_967_295_i64)]
    pub ttr_s: Option<u32>,
}

/// A job that was put.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct InsertedJob {
    /// Its ID.
    pub id: String,
}
