//! The longest-running deliveries of all queues and plain tubes.

use trellis_api::{
    Problem, Request,
    fields::check_range,
    job,
    messages::{InFlight, Message},
    permissions::Permission,
    routes,
    tokens::Access,
};
use trellis_queue::managed::{Phase, RunningJob};
use trellis_types::JobId;

use crate::{
    auth::access::Caller,
    context::Context,
    local::LocalQueues,
    messages::{
        render,
        scan::{examine_bodies, loaded_bytes_max},
    },
    routing::fan_out::GROUP_TIMEOUT,
};

const LIMIT_MAX: usize = 100;
/// The number of messages per read, which limits how long a read blocks `apply`.
pub(super) const EXAMINED_PER_READ: usize = 10_000;
/// The most messages that one request examines.
pub(super) const EXAMINED_MAX: usize = 100_000;

pub(crate) async fn list(
    cx: &Context<'_>,
    request: Request<routes::ListInFlight>,
) -> Result<InFlight, Problem> {
    let Request { query, .. } = request;
    let limit = check_range("limit", query.limit.unwrap_or(LIMIT_MAX), 1..=LIMIT_MAX)?;
    let local_page = list_local(cx.local, cx.caller.clone(), limit);
    let (local_page, (other_pages, silent_groups)) =
        tokio::join!(local_page, cx.query_other_groups::<InFlight>(GROUP_TIMEOUT));
    let mut all = local_page?;
    if !other_pages.is_empty() {
        for other in other_pages {
            all.more |= other.more;
            all.messages.extend(other.messages);
        }
        all.messages.sort_by_cached_key(|message| {
            message.held_since.as_ref()?.parse::<jiff::Timestamp>().ok()
        });
        all.messages.truncate(limit);
    }
    all.silent_groups = silent_groups;
    Ok(all)
}

async fn list_local(
    local: &LocalQueues,
    caller: Caller,
    limit: usize,
) -> Result<InFlight, Problem> {
    let may_read_all = caller.may(Permission::Queue(Access::Read, "*"));
    let mut longest = Vec::new();
    let mut examined = 0;
    let mut next = Some(JobId(0));
    while let Some(from) = next
        && examined < EXAMINED_MAX
    {
        let caller = caller.clone();
        let result = local.read_page(move |replica| {
            let mut reserved = replica.machine.reserved_jobs(from);
            let mut found = Vec::new();
            let mut examined = 0;
            for RunningJob {
                job, queue, since, ..
            } in reserved.by_ref().take(EXAMINED_PER_READ)
            {
                examined += 1;
                if may_read_all || caller.may(Permission::Queue(Access::Read, queue.as_str())) {
                    found.push((since, job));
                }
            }
            (found, examined, reserved.next().map(|running| running.job))
        });
        let (mut found, count, rest) = result.await?;
        examined += count;
        next = rest;
        longest.append(&mut found);
        longest.sort_unstable();
        longest.truncate(limit);
    }
    let messages = local.read_linearizable(move |replica| {
        let views = longest
            .into_iter()
            .filter_map(|(_, job)| replica.machine.message(job));
        // A message may have changed its state or queue since the first read.
        let still_in_flight = views.filter(|view| {
            let may_read = || caller.may(Permission::Queue(Access::Read, view.queue.as_str()));
            view.phase == Phase::InFlight && (may_read_all || may_read())
        });
        (
            replica.with_bodies(still_in_flight.collect()),
            replica.calendar(),
        )
    });
    let (found, calendar) = messages.await?;
    let bytes_max = loaded_bytes_max(&found);
    let messages = examine_bodies(local, found, bytes_max, move |view, content| {
        Some(Message {
            name: content.and_then(|content| job::name_of(content.body)),
            queue: Some(view.queue.to_string()),
            ..render::message(&view, None, calendar)
        })
    })
    .await?;
    Ok(InFlight {
        messages,
        more: next.is_some(),
        silent_groups: Vec::new(),
    })
}
