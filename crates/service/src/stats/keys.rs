//! Lists the keys of a queue.

use std::cmp::Reverse;

use trellis_api::{
    Problem, Request,
    fields::check_range,
    routes,
    stats::{Key, KeyLimit, KeySort, Keys},
};
use trellis_queue::managed::{KeyBlocker, KeyView};

use crate::context::Context;

const KEYS_MAX: usize = 100;
/// The number of keys per read, which limits how long a read blocks `apply`.
const KEYS_PER_READ: usize = 2_000;
/// The number of keys of which one page by backlog lists the largest.
const SORTED_KEYS_MAX: usize = 200_000;

pub(crate) async fn list(
    cx: &Context<'_>,
    request: Request<routes::ListKeys>,
) -> Result<Keys, Problem> {
    let Request {
        path: queue, query, ..
    } = request;
    let limit = check_range("limit", query.limit.unwrap_or(KEYS_MAX), 1..=KEYS_MAX)?;
    let is_by_backlog = query.sort == Some(KeySort::Backlog);
    let mut left = if is_by_backlog {
        SORTED_KEYS_MAX
    } else {
        limit
    };
    let (mut keys, mut next) = (Vec::new(), Some(query.cursor));
    let started = cx.local.catch_up().await?;
    while let Some(after) = next.take_if(|_| left > 0) {
        let (name, count) = (queue.clone(), left.min(KEYS_PER_READ));
        let read = cx.local.read_page_after(started, move |replica| {
            replica.machine.keys(&name, &after, count + 1)
        });
        let mut found = (read.await?).ok_or_else(|| Problem::no_queue(queue.as_str()))?;
        if found.len() > count {
            found.truncate(count);
            next = found.last().map(|last| last.key.clone());
        }
        left -= count;
        keys.append(&mut found);
        if is_by_backlog {
            keep_largest_and_full(&mut keys, limit);
        }
    }
    let keys = keys.into_iter().map(render).collect();
    Ok(Keys { keys, next })
}

/// Truncates `keys` to `limit`, sorted by backlog. Keys at their message limit are kept in
/// preference to others, because such a key refuses sends even if it has no ready message. The key
/// with the largest backlog is always kept, because the dashboard checks whether it dominates the
/// queue.
fn keep_largest_and_full(keys: &mut Vec<KeyView>, limit: usize) {
    let by_backlog = |key: &KeyView| Reverse((key.waiting, key.is_full));
    keys.sort_by_key(by_backlog);
    if let Some((_, others)) = keys.split_first_mut() {
        others.sort_by_key(|key| !key.is_full);
    }
    keys.truncate(limit);
    keys.sort_by_key(by_backlog);
}

fn render(key: KeyView) -> Key {
    Key {
        key: key.key,
        waiting: key.waiting,
        in_flight: key.in_flight,
        messages: key.messages,
        full: key.is_full,
        blocked: key.blocker.is_some(),
        blocked_by: key.blocker.map(|blocker| match blocker {
            KeyBlocker::Order => KeyLimit::Ordered,
            KeyBlocker::Concurrency => KeyLimit::Concurrency,
            KeyBlocker::Rate => KeyLimit::Rate,
        }),
    }
}
