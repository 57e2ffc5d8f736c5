//! Counts the metered operations of all groups, by day and by queue.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use trellis_api::{
    Problem, Request,
    fields::check_range,
    permissions::Permission,
    routes,
    stats::{Usage, UsedDay, UsedQueue},
    tokens::Access,
};
use trellis_queue::managed::Resolution;
use trellis_types::TubeName;

use super::counters::queue_steps;
use crate::{auth::access::Caller, calendar::format_day, context::Context, local::LocalQueues};

/// The number of queues per read, which limits how long a read blocks `apply`.
const QUEUES_PER_READ: usize = 5_000;
/// Only this many queues are listed, those with the most operations.
const QUEUES_LISTED_MAX: usize = 1_000;
/// How long to wait for another group. It exceeds the timeout for lists, because counting many
/// queues takes longer than listing a page of them.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn show(
    cx: &Context<'_>,
    request: Request<routes::ShowUsage>,
) -> Result<Usage, Problem> {
    let Request { query, .. } = request;
    let count = check_range("days", query.days.unwrap_or(30), 1..=35)?;
    let local_part = local_usage(cx.local, cx.caller, count);
    let (local_part, (other_parts, silent_groups)) =
        tokio::join!(local_part, cx.query_other_groups::<Usage>(COUNT_TIMEOUT));
    let (mut by_day, mut queues) = local_part?;
    for other in other_parts {
        for UsedDay {
            day, operations, ..
        } in other.days
        {
            *by_day.entry(day).or_default() += operations;
        }
        let used = other.queues.into_iter();
        queues.extend(used.map(|queue| (queue.name, queue.operations)));
    }
    queues.sort_by_key(|(_, operations)| Reverse(*operations));
    queues.truncate(QUEUES_LISTED_MAX);
    let price_per_million = cx.local.price_per_million();
    let price = |operations: u64| price_per_million.map(|price| price * operations as f64 / 1e6);
    let days = by_day.into_iter().map(|(day, operations)| UsedDay {
        day,
        operations,
        price: price(operations),
    });
    let queues = queues.into_iter().map(|(name, operations)| UsedQueue {
        name,
        operations,
        price: price(operations),
    });
    Ok(Usage {
        days: days.collect(),
        queues: queues.collect(),
        price_per_million,
        silent_groups,
    })
}

/// Returns this group's operations in the last `count` days, by day and by queue.
async fn local_usage(
    local: &LocalQueues,
    caller: &Caller,
    count: u64,
) -> Result<(BTreeMap<String, u64>, Vec<(String, u64)>), Problem> {
    let mut by_day = BTreeMap::new();
    let mut queues = Vec::new();
    for offset in (0..).step_by(QUEUES_PER_READ) {
        let caller = caller.clone();
        // The sums are computed inside the read, because returning the daily totals of all its
        // queues would take 25 MB.
        let result = local.read_page(move |replica| {
            let queues = replica.machine.queues().skip(offset).take(QUEUES_PER_READ);
            let mut tubes = queues.map(|(name, _)| name).peekable();
            tubes.peek()?;
            let may_read =
                |name: &&TubeName| caller.may(Permission::Queue(Access::Read, name.as_str()));
            let (mut days, mut used) = (BTreeMap::<u64, u64>::new(), Vec::new());
            let calendar = replica.calendar();
            for name in tubes.filter(may_read) {
                let mut operations = 0;
                for (number, totals) in
                    queue_steps(replica, name, Resolution::Day, count).unwrap_or_default()
                {
                    operations += totals.operations;
                    *days.entry(calendar.day(number)).or_default() += totals.operations;
                }
                if operations > 0 {
                    used.push((name.clone(), operations));
                }
            }
            Some((days, used))
        });
        let Some((days, used)) = result.await? else {
            break;
        };
        for (number, operations) in days {
            *by_day.entry(format_day(number)).or_default() += operations;
        }
        queues.extend(used);
        queues.sort_by_key(|(_, operations)| Reverse(*operations));
        queues.truncate(QUEUES_LISTED_MAX);
    }
    let queues = queues
        .into_iter()
        .map(|(name, operations)| (name.to_string(), operations));
    Ok((by_day, queues.collect()))
}
