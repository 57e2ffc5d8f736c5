//! Retrying and dismissing the jobs that their framework has given up on.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    bulk::MessageIdSchema,
    fields::{integer, present},
    search::{Filter, FilterSchema},
};

/// The maximum number of IDs in a [`FailedJobSelection`].
pub const IDS_MAX: usize = 250;
/// The default and maximum number of failed jobs that one request handles.
pub const PAGE_JOBS_MAX: usize = 2_000;

/// The `field` of the error for a job that is not resent, because its deadline has passed.
pub const DEADLINE_FIELD: &str = "retryUntil";
/// Explains why such a job is not sent, and what to do instead.
pub const DEADLINE_ADVICE: &str = "Laravel fails a job without running it once its retryUntil has passed; \
    use `php artisan queue:retry`, which renews the deadline, or dispatch the job again";

/// The unresolved failed jobs, or the finished messages of a resend, that meet all given
/// conditions.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FailedJobSelection {
    /// Only the jobs with these IDs.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Vec<MessageIdSchema>, inline, required = false, max_items = 250)]
    pub ids: Option<Vec<String>>,
    /// Conditions on the jobs.
    #[serde(default)]
    #[schema(value_type = FilterSchema, required = false)]
    pub filter: Filter,
    /// Only jobs that failed at or after this time.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false, format = DateTime)]
    pub since: Option<String>,
    /// As `since`, but before this time.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false, format = DateTime)]
    pub until: Option<String>,
    /// Confirms that a selection without conditions is meant to select all unresolved failed jobs.
    #[serde(default)]
    pub all: bool,
    /// Dismiss only the jobs that `expired_failed_jobs` counts. It cannot be combined with
    /// conditions. A dismissal of all jobs without conditions includes them too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expired: bool,
    /// Only count the jobs.
    #[serde(default)]
    pub dry_run: bool,
    /// Also retry a job if Trellis cannot tell whether it has run again after failing. By default,
    /// such jobs are skipped and counted as `unchecked`.
    #[serde(default)]
    pub force: bool,
    /// The most jobs that this request handles. The response then lists them in `jobs`. It cannot
    /// be combined with `ids`. Default: 2,000.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, minimum = 1, maximum = 2_000)]
    pub limit: Option<usize>,
    /// The `next` or `start` value of an earlier response.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false, pattern = "^[0-9]{1,19}(-[0-9]{1,19}){3,}$")]
    pub cursor: Option<String>,
}

/// What one request has done with failed jobs, or in a dry run would do.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct FailedJobProgress {
    /// The number of jobs that were retried or dismissed.
    pub done: u64,
    /// The number of jobs that were not retried, because a later job does the same work. These jobs
    /// now count as resolved.
    pub superseded: u64,
    /// The number of messages that a resend has skipped, because they already have a copy.
    #[serde(default)]
    pub already_resent: u64,
    /// The number of jobs that were not retried, because Trellis cannot tell whether they have run
    /// again since they failed. With `force`, they are retried and counted in `done` instead.
    pub unchecked: u64,
    /// A human-readable explanation of why jobs were counted as `unchecked`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub unchecked_reason: Option<String>,
    /// The number of jobs that cannot be retried, because history lacks their body.
    pub without_body: u64,
    /// The number of jobs that were not retried, even with `force`, because their `retryUntil` has
    /// passed. Laravel would fail them without running them. `php artisan queue:retry` renews it.
    #[serde(default)]
    pub past_deadline: u64,
    /// The keys whose jobs were not retried, because they are at `per_key.max_messages`. Retry them
    /// again when they have room. A dry run does not check for room.
    #[serde(default)]
    pub full_keys: Vec<FullKey>,
    /// The copies that this request has sent, oldest first.
    pub copies: Vec<JobCopy>,
    /// The jobs that this request has selected, oldest first. Omitted unless it has a `limit`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub jobs: Vec<SelectedJob>,
    /// A `cursor` that restarts this selection from its beginning, and excludes jobs that have
    /// failed or reached `older_s` in the meantime. Pass it after a dry run to act on the jobs that
    /// were counted.
    pub start: String,
    /// The `cursor` of the remaining jobs. Omitted if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub next: Option<String>,
}

/// A failed job that a request has selected.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SelectedJob {
    /// The ID of the job.
    pub id: String,
    /// Its key. Omitted if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub key: Option<String>,
    /// False if history lacks its body, or if its `retryUntil` has passed.
    pub retryable: bool,
}

/// The copy of a failed job.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct JobCopy {
    /// The ID of the failed job.
    pub original: String,
    /// The ID of the copy.
    pub id: String,
}

/// A key that had no room for the copies of its failed jobs.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FullKey {
    /// The key. Omitted for jobs that had none, and whose copies get one from their bodies.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub key: Option<String>,
    /// The number of jobs that were not retried.
    pub jobs: u64,
    /// The ID of the first of them.
    pub first_id: String,
}
