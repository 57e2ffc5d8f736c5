//! Routes requests for schedules. A schedule is stored in the group that owns its queue, so its
//! name alone does not identify the group, and the groups have to be searched.

use serde::Deserialize;
use tokio::time::timeout;
use trellis_api::{
    Code, Problem, QueryParams as _, RawRequest, RawResponse,
    fields::parse_queue,
    routes::OperationId,
    schedules::{DryRun, schedule_queue_name},
};
use trellis_types::{GroupId, TubeName};

use super::{fan_out::GROUP_TIMEOUT, forward::AuthorizedRequest, link};
use crate::schedules::read::find;

/// Executes a request in the group that has the schedule, or that will have it.
pub(crate) async fn route(call: &AuthorizedRequest<'_>, name: &str) -> RawResponse {
    let Some((home, table)) = call.cx.local.routing() else {
        return call.execute().await;
    };
    let others = table
        .groups
        .iter()
        .filter(|group| group.number != home && !group.addresses.is_empty());
    let groups: Vec<_> = [home]
        .into_iter()
        .chain(others.map(|group| group.number))
        .collect();
    if call.id != OperationId::PutSchedule {
        return search(call, &groups).await;
    }

    let target = serde_json::from_slice::<ScheduleTarget>(&call.cx.raw.body);
    let Some(queue) = target.ok().and_then(|target| target.queue(name)) else {
        // Executing the request reports why it is invalid.
        return call.execute().await;
    };
    match check_unique(call, name, &queue, table.owner(&queue), &groups).await {
        Ok(()) => call.at_owner(&queue).await,
        Err(problem) => problem.into(),
    }
}

/// Tries each group until one has the schedule.
async fn search(call: &AuthorizedRequest<'_>, groups: &[GroupId]) -> RawResponse {
    let (mut missing, mut unavailable) = (None, None);
    for group in groups {
        let (response, _) = call.at_group(*group).await;
        match link::error_code(&response) {
            Some(Code::ScheduleNotFound) => missing = Some(response),
            // This takes precedence over the errors below, which would tell the client that nothing
            // changed.
            Some(Code::OutcomeUnknown) => unavailable = Some(response),
            Some(Code::NoMajority | Code::NotServing | Code::UpgradeUnfinished) => {
                unavailable = unavailable.or(Some(response))
            }
            _ => return response,
        }
    }
    // An unavailable group may have the schedule, so its error takes precedence over "not found".
    unavailable
        .or(missing)
        .unwrap_or_else(|| Problem::unexpected().into())
}

/// Checks that no group other than `owner` has a schedule of this name. Two of them would send
/// every message twice.
async fn check_unique(
    call: &AuthorizedRequest<'_>,
    name: &str,
    queue: &TubeName,
    owner: GroupId,
    groups: &[GroupId],
) -> Result<(), Problem> {
    let mut unavailable = None;
    for group in groups.iter().filter(|group| **group != owner) {
        match exists_in(call, name, *group).await {
            Some(false) => {}
            None => unavailable = Some(group),
            Some(true) => {
                let detail = format!(
                    "schedule {name:?} already exists in shard {group}, but {queue} belongs to shard {owner}: \
                     delete the existing schedule first"
                );
                return Err(Problem::new(Code::Conflict, detail).with_field("queue"));
            }
        }
    }
    let is_dry_run = DryRun::decode(call.cx.raw.query()).is_ok_and(|query| query.dry_run);
    // An unavailable group blocks only the creation of a schedule. An existing one passed this
    // check when it was created.
    if let Some(group) = unavailable.filter(|_| !is_dry_run)
        && exists_in(call, name, owner).await != Some(true)
    {
        let detail = format!(
            "shard {group} is unreachable and may have a schedule {name:?}: nothing was changed; retry when the \
             shard is available"
        );
        return Err(Problem::new(Code::NoMajority, detail));
    }
    Ok(())
}

/// Whether a group has the schedule; `None` if the group is unavailable.
async fn exists_in(call: &AuthorizedRequest<'_>, name: &str, group: GroupId) -> Option<bool> {
    let cx = &call.cx;
    if cx.local.routing()?.0 == group {
        return match find(cx.local, name).await {
            Ok(_) => Some(true),
            Err(problem) => (problem.code() == Code::ScheduleNotFound).then_some(false),
        };
    }
    let request = link::encode_request(cx.caller, &RawRequest::get(cx.raw.path()));
    let response = cx.local.node().ok()?.groups().forward(group, request);
    match timeout(GROUP_TIMEOUT, response)
        .await
        .ok()?
        .ok()?
        .head()
        .status
    {
        200 => Some(true),
        404 => Some(false),
        _ => None,
    }
}

/// The fields of a schedule request that determine its queue. Other fields are ignored, because the
/// owning group may run a release that knows more of them.
#[derive(Deserialize)]
struct ScheduleTarget {
    queue: Option<String>,
    url: Option<String>,
}

impl ScheduleTarget {
    fn queue(self, name: &str) -> Option<TubeName> {
        match (self.queue, self.url) {
            (Some(queue), None) => parse_queue("queue", &queue).ok(),
            (None, Some(_)) => schedule_queue_name(name).ok(),
            _ => None,
        }
    }
}
