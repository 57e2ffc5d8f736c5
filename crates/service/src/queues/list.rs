//! Listing the queues of all groups.

use trellis_api::{
    Problem, Request,
    fields::within,
    queues::{QueueSummary, QueueTotals, Queues, Sort},
    routes,
    tokens::Access,
};
use trellis_node::upkeep::{QueueFilter, QueueOrder, QueuePage, QueueStatus};

use crate::{auth::permissions::Permission, context::Context, routing::fan_out::GROUP_TIMEOUT};

const LIMIT_MAX: u32 = 100;

pub(crate) async fn list(
    cx: &Context<'_>,
    request: Request<routes::ListQueues>,
) -> Result<Queues, Problem> {
    let Request { query, .. } = request;
    let limit = within("limit", query.limit.unwrap_or(LIMIT_MAX), 1..=LIMIT_MAX)?;
    let order = match query.sort {
        None | Some(Sort::Name) => QueueOrder::Name,
        Some(Sort::Backlog) => QueueOrder::Backlog,
        Some(Sort::Oldest) => QueueOrder::Oldest,
        Some(Sort::Failures) => QueueOrder::Failures,
    };
    let limit = limit as usize;
    let node = cx.local.node()?;
    let own = async {
        cx.local.catch_up().await?;
        let (members, caller) = (node.members().clone(), cx.caller.clone());
        let reading = tokio::task::spawn_blocking(move || {
            let may_read = |queue: &str| caller.may(Permission::Queue(Access::Read, queue));
            let filter = QueueFilter {
                prefix: &query.prefix,
                after: &query.cursor,
                seen: (!may_read("*")).then_some(&may_read as &dyn Fn(&str) -> bool),
            };
            members.queues(filter, order, limit)
        });
        reading.await.map_err(|_| Problem::unexpected())
    };
    let (own, (found, silent_groups)) = tokio::join!(own, cx.other_groups(GROUP_TIMEOUT));
    let mut all = own?;
    found
        .into_iter()
        .for_each(|page| all.add(page, order, limit));
    let QueuePage {
        totals,
        queues,
        next,
    } = all;
    Ok(Queues {
        totals: QueueTotals {
            queues: totals.queues,
            ready: totals.ready,
            delayed: totals.delayed,
            in_flight: totals.in_flight,
            buried: totals.buried,
            waiting: totals.waiting,
            sent: totals.sent,
        },
        queues: queues.into_iter().map(summary).collect(),
        next,
        silent_groups,
    })
}

fn summary(queue: QueueStatus) -> QueueSummary {
    QueueSummary {
        name: queue.name,
        managed: queue.managed,
        ready: queue.ready,
        delayed: queue.delayed,
        in_flight: queue.in_flight,
        buried: queue.buried,
        waiting: queue.waiting,
        oldest_age_s: queue.oldest_age_s,
        pause_left_s: queue.pause_left_s,
        failures_last_hour: queue.failures_last_hour,
    }
}
