//! Listing and showing schedules.

use trellis_api::{
    Code, Problem, Request,
    fields::check_range,
    permissions::Permission,
    routes,
    schedules::{QueueSchedules, Schedule, ScheduleName, ScheduleQuery, Schedules},
    tokens::Access,
};
use trellis_push::Schedule as StoredSchedule;
use trellis_queue::managed::DocumentKind;

use super::render;
use crate::{
    budget::Permit,
    context::{Context, Reply},
    local::{LocalQueues, StateView},
    routing::fan_out::query_other_lists,
};

const LIMIT_MAX: u32 = 100;
/// The number of names in [`QueueSchedules`].
const NAMES_MAX: usize = 10;

pub(crate) async fn list(
    cx: &Context<'_>,
    request: Request<routes::ListSchedules>,
) -> Result<Reply<Schedules>, Problem> {
    let Request { query, .. } = request;
    let limit = check_range("limit", query.limit.unwrap_or(LIMIT_MAX), 1..=LIMIT_MAX)? as usize;
    // The other groups come first. Two groups that held their permits would wait for each other.
    let (other_pages, remote_permit) =
        query_other_lists::<Schedules>(cx.local, cx.caller, cx.raw).await?;
    let (mut all, permit) = list_local(cx.local, query, limit).await?;
    for (group, other) in other_pages {
        let Some(other) = other else {
            all.silent_groups.push(group);
            continue;
        };
        all.schedules.extend(other.schedules);
        all.schedules.sort_by(|a, b| a.name.cmp(&b.name));
        let more = all.next.is_some() || other.next.is_some() || all.schedules.len() > limit;
        all.schedules.truncate(limit);
        let last = all.schedules.last().map(|last| last.name.clone());
        all.next = last.filter(|_| more);
    }
    let reply = Reply::from(all).with_permit(permit);
    Ok(reply.with_permit(remote_permit.unwrap_or_default()))
}

async fn list_local(
    local: &LocalQueues,
    query: ScheduleQuery,
    limit: usize,
) -> Result<(Schedules, Permit), Problem> {
    let push = local.push()?;
    let now = push.unix_time();
    let found = local.read_page(move |replica| {
        replica
            .machine
            .documents_by_name(DocumentKind::Schedule, &query.cursor)
            .take(limit + 1)
            .map(|document| (document.name.clone(), document.value.clone()))
            .collect::<Vec<_>>()
    });
    let found = found.await?;
    let bytes: usize = found.iter().map(|(_, value)| value.len()).sum();
    let permit = local
        .reserve_list_memory("the list of schedules", bytes)
        .await?;
    let more = found.len() > limit;
    let mut schedules = Vec::new();
    for (name, value) in found.iter().take(limit) {
        schedules.extend(
            StoredSchedule::read(value)
                .map(|stored| render::schedule(local, push, name, &stored, now)),
        );
        // Yield to other tasks. Each schedule contains a whole message, so parsing a page is slow.
        tokio::task::yield_now().await;
    }
    let last = found
        .get(limit.saturating_sub(1))
        .map(|(name, _)| name.clone());
    let page = Schedules {
        schedules,
        next: last.filter(|_| more),
        silent_groups: Vec::new(),
    };
    Ok((page, permit))
}

pub(crate) async fn show(
    cx: &Context<'_>,
    request: Request<routes::ShowSchedule>,
) -> Result<Reply<Schedule>, Problem> {
    let Request {
        path: ScheduleName(name),
        ..
    } = request;
    let (schedule, _) = find(cx.local, &name).await?;
    let push = cx.local.push()?;
    let shown = render::schedule(cx.local, push, &name, &schedule, push.unix_time());
    Ok(render::reply(shown))
}

pub(crate) async fn count(
    cx: &Context<'_>,
    request: Request<routes::CountSchedules>,
) -> Result<QueueSchedules, Problem> {
    let _slot = cx.local.read_slot().await?;
    cx.local.catch_up().await?;
    let mut names = cx.local.push()?.schedules_sending_to(&request.path).await;
    let count = names.len() as u64;
    if !cx.caller.may(Permission::Queue(Access::Read, "*")) {
        names.clear();
    }
    names.truncate(NAMES_MAX);
    Ok(QueueSchedules { count, names })
}

/// Returns a schedule of this group, with the version of its document.
pub(crate) async fn find(
    local: &LocalQueues,
    name: &str,
) -> Result<(StoredSchedule, u64), Problem> {
    let owned_name = name.to_owned();
    let read = move |replica: &StateView<'_>| {
        let document = replica
            .machine
            .document(DocumentKind::Schedule, &owned_name)?;
        Some((StoredSchedule::read(&document.value)?, document.version))
    };
    let missing = || {
        Problem::new(
            Code::ScheduleNotFound,
            format!("schedule {name:?} does not exist"),
        )
    };
    local.read_linearizable(read).await?.ok_or_else(missing)
}
