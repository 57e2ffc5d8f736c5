//! Cron and one-time schedules.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use trellis_types::{GroupId, SCHEDULE_QUEUE_PREFIX, TubeName, limits};
use utoipa::{IntoParams, ToSchema};

use crate::{
    error::Problem,
    fields::{integer, present},
    operation::PathParams,
    raw::Params,
};

/// The path parameter `{schedule}`.
#[derive(Clone, Debug)]
pub struct ScheduleName(pub String);

impl PathParams for ScheduleName {
    fn values(&self) -> Vec<&str> {
        vec![&self.0]
    }

    fn decode(params: &Params<'_>) -> Result<Self, Problem> {
        let name = params.get("schedule")?;
        // Any schedule may later get a URL, and with it a queue of its own, so its name must be
        // valid as part of a queue name.
        schedule_queue_name(&name)?;
        Ok(Self(name))
    }
}

/// Returns the name of the queue through which the schedule `name` sends webhooks. Fails if `name`
/// is not a valid schedule name.
pub fn schedule_queue_name(name: &str) -> Result<TubeName, Problem> {
    let queue = TubeName::parse(format!("{SCHEDULE_QUEUE_PREFIX}{name}").as_bytes());
    let max = limits::TUBE_NAME_BYTES_MAX - SCHEDULE_QUEUE_PREFIX.len();
    let detail = match queue {
        _ if name.is_empty() => "the schedule name must not be empty".to_owned(),
        Ok(queue) => return Ok(queue),
        Err(_) if name.len() > max => {
            format!(
                "a schedule name must not exceed {max} bytes, but this one has {}",
                name.len()
            )
        }
        Err(_) => {
            "a schedule name may contain only letters, digits and - + / ; . $ _ ( )".to_owned()
        }
    };
    Err(Problem::malformed("schedule", detail))
}

/// A schedule to create or replace.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSchedule {
    /// A cron expression with five fields (minute, hour, day of month, month, day of week), or an
    /// alias such as `@daily`.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false, max_length = 200)]
    pub cron: Option<String>,
    /// The time zone of `cron`, or of an `at` without an offset, such as `Europe/Berlin`. The
    /// default for `cron` is the node's `schedule_zone`, normally UTC.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false, max_length = 100)]
    pub zone: Option<String>,
    /// The time of a one-time schedule.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false, format = DateTime)]
    pub at: Option<String>,
    /// The target queue.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false, min_length = 1, max_length = 200)]
    pub queue: Option<String>,
    /// Instead of `queue`: a URL that receives the messages as webhooks, through a queue that
    /// belongs to the schedule.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = String, required = false, max_length = 2048, format = "uri")]
    pub url: Option<String>,
    /// The message body: any JSON value. Default: `null`.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Value, required = false)]
    pub body: Option<Box<RawValue>>,
    /// Lower values are delivered first. Default: 1024.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, maximum = 4_294_967_295_i64)]
    pub priority: Option<u32>,
    /// What happens to missed runs.
    #[serde(default)]
    pub missed: Missed,
    /// Whether the schedule is paused. If omitted, an existing schedule keeps its state, and a new
    /// one is not paused.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = bool, required = false)]
    pub paused: Option<bool>,
}

/// What happens to missed runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Missed {
    /// One message is sent for all missed runs.
    #[default]
    Once,
    /// They are skipped.
    Skip,
}

/// A schedule.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Schedule {
    /// The name.
    pub name: String,
    /// The version, also sent as the ETag. It changes with the settings, the URL and `paused`, but
    /// not with a run. Versions have no order.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u64, required = false)]
    pub version: Option<u64>,
    /// The cron expression.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub cron: Option<String>,
    /// The time zone of `cron`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub zone: Option<String>,
    /// The time of a one-time schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, format = DateTime)]
    pub at: Option<String>,
    /// The target queue.
    pub queue: String,
    /// The message body. Half of a surrogate pair is replaced with U+FFFD, and a body with more
    /// than 500 levels of nesting with a note. Sending that text back keeps the stored body.
    #[schema(value_type = Value)]
    pub body: Box<RawValue>,
    /// The exact bytes of the body, if `body` was altered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub body_base64: Option<String>,
    /// The message priority.
    pub priority: u32,
    /// What happens to missed runs.
    pub missed: Missed,
    /// Whether the schedule is paused.
    pub paused: bool,
    /// The next run times. Empty if the schedule is finished or paused.
    pub next: Vec<String>,
    /// The same times with the UTC offset of `zone`. Omitted if the zone is UTC.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub next_local: Vec<String>,
    /// Probable mistakes in the schedule.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub warnings: Vec<String>,
    /// The time of the last run.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false, format = DateTime)]
    pub last_at: Option<String>,
    /// The result of the last run.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = LastStatus, required = false)]
    pub last_status: Option<LastStatus>,
    /// The number of runs missed before it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u32, required = false)]
    pub last_missed: Option<u32>,
    /// Why it cannot send, or why its webhook was not delivered.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub error: Option<String>,
    /// The webhook signing secret. Returned only when it is generated.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub secret: Option<String>,
}

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum LastStatus {
    /// A message was sent.
    Sent,
    /// The run was skipped.
    Skipped,
    /// The queue refuses the message, or the webhook was not delivered: see `error`.
    Failed,
}

/// The query of a list of schedules.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ScheduleQuery {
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

/// A page of schedules.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Schedules {
    /// Sorted by name.
    pub schedules: Vec<Schedule>,
    /// The `cursor` of the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub next: Option<String>,
    /// Shards that did not respond, whose data is missing. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<u16>, required = false)]
    pub silent_groups: Vec<GroupId>,
}

/// The unfinished schedules that send to a queue.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct QueueSchedules {
    /// Their number.
    pub count: u64,
    /// The names of the first ten. Empty unless the client may list all schedules.
    pub names: Vec<String>,
}

/// The query of a request that saves a schedule.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DryRun {
    /// Return the next run times without saving the schedule.
    #[serde(default)]
    #[param(required = false)]
    pub dry_run: bool,
}

/// The result of a manual run.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Run {
    /// The ID of the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub id: Option<String>,
}
