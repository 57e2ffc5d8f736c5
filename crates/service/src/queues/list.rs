//! Listing the queues of all groups.

use std::collections::BTreeSet;

use crate::{QueueFilter, QueueOrder, QueuePage, TubeScope, list_page, pool::Work};
use trellis_api::{
    Problem, Request,
    fields::check_range,
    permissions::Permission,
    queues::{QueueSummary, Queues, Sort},
    routes,
    tokens::Access,
};
use trellis_types::TubeName;

use super::status::add_statuses;
use crate::{context::Context, routing::fan_out::GROUP_TIMEOUT, stats::series};

const LIMIT_MAX: u32 = 100;

pub(crate) async fn list(
    cx: &Context<'_>,
    request: Request<routes::ListQueues>,
) -> Result<Queues, Problem> {
    let Request { query, .. } = request;
    let limit = check_range("limit", query.limit.unwrap_or(LIMIT_MAX), 1..=LIMIT_MAX)?;
    let order = match query.sort {
        None | Some(Sort::Name) => QueueOrder::Name,
        Some(Sort::Backlog) => QueueOrder::Backlog,
        Some(Sort::Oldest) => QueueOrder::Oldest,
        Some(Sort::Failures) => QueueOrder::Failures,
        Some(Sort::FailedJobs) => QueueOrder::FailedJobs,
        Some(Sort::Dead) => QueueOrder::Dead,
        Some(Sort::LastFailure) => QueueOrder::LastFailure,
    };
    let limit = limit as usize;
    let node = cx.local.node()?;
    let local_page = async {
        cx.local.catch_up().await?;
        let data_plane = node.data_plane();
        let (unused, census) =
            tokio::join!(data_plane.unused_tubes(None), data_plane.count_workers());
        let node = node.clone();
        let caller = cx.caller.clone();
        let local = cx.local.clone();
        let reading = cx.local.slot(Work::Page).await?.run(move |_slot| {
            let may_read = |queue: &str| caller.may(Permission::Queue(Access::Read, queue));
            let reported = node.data_plane().tubes_with_refused_reports();
            let reported: BTreeSet<_> = reported.iter().map(TubeName::as_str).collect();
            let retain = |queues: &mut Vec<QueueSummary>| {
                for queue in &mut *queues {
                    queue.unrecorded_failures =
                        !queue.managed && reported.contains(queue.name.as_str());
                }
                if query.has_failures {
                    queues.retain(has_failures);
                }
                if query.needs_attention {
                    queues.retain(may_need_attention);
                    add_statuses(&node, &census, &caller, queues);
                    queues.retain(needs_attention);
                }
            };
            let scope = TubeScope {
                visible: (!may_read("*")).then_some(&may_read as &dyn Fn(&str) -> bool),
                unused: &unused,
            };
            let totals = local
                .recent_totals()
                .of_page(&node, &caller, scope, &query.cursor);
            let filter = QueueFilter {
                prefix: &query.prefix,
                after: &query.cursor,
                scope,
                retain: Some(&retain),
            };
            let mut page = list_page(&node, filter, order, limit, totals);
            if !query.needs_attention {
                add_statuses(&node, &census, &caller, &mut page.queues);
            }
            let series = query
                .range
                .map(|range| series::of_all_queues(&node, range, may_read));
            Ok((page, series))
        });
        reading.await
    };
    let (local_page, (found, silent_groups)) =
        tokio::join!(local_page, cx.query_other_groups::<Queues>(GROUP_TIMEOUT));
    let (mut all, mut series) = local_page?;
    for other in found {
        if let (Some(series), Some(other)) = (&mut series, &other.series) {
            series::add(series, other);
        }
        let page = QueuePage {
            totals: other.totals,
            queues: other.queues,
            next: other.next,
        };
        all.merge(page, order, limit);
    }
    let QueuePage {
        totals,
        queues,
        next,
    } = all;
    Ok(Queues {
        totals,
        series,
        queues,
        next,
        silent_groups,
    })
}

fn has_failures(queue: &QueueSummary) -> bool {
    queue.unrecorded_failures
        || queue.failed_jobs + queue.expired_failed_jobs + queue.dead + queue.held_dead_letters > 0
}

/// Excludes empty plain tubes, so that their statuses need not be computed.
fn may_need_attention(queue: &QueueSummary) -> bool {
    queue.managed
        || queue.ready + queue.delayed + queue.in_flight + queue.buried > 0
        || queue.unrecorded_failures
}

fn needs_attention(queue: &QueueSummary) -> bool {
    let status = queue.status.as_ref();
    status.is_some_and(|status| status.needs_attention)
}
