//! Counting messages by the cause of their last failure.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use tokio::time::Instant;
use trellis_api::{
    Problem, Request,
    causes::{Cause, Causes, cause_of},
    fields::message_id,
    job::NO_NAME,
    messages::MessageState,
    routes,
};
use trellis_types::JobId;

use super::{
    render::{BODIES_PER_READ, read_name},
    search::{EXAMINED_MAX, SearchPosition, search},
};
use crate::context::Context;

/// After this time, the counts are reported as lower bounds.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);
const CAUSES_COUNTED_MAX: usize = 5_000;
const CAUSES_RETURNED_MAX: usize = 100;

pub(crate) async fn list(
    cx: &Context<'_>,
    request: Request<routes::ListCauses>,
) -> Result<Causes, Problem> {
    let Request {
        path: queue, query, ..
    } = request;
    let state = query.state.unwrap_or(MessageState::Dead);
    let (mut counts, mut next) = (CauseCounts::default(), Some(SearchPosition::default()));
    let deadline = Instant::now() + COUNT_TIMEOUT;
    while let Some(position) = next.filter(|_| Instant::now() < deadline) {
        let name = queue.clone();
        let read = cx.local.read_queue(&queue, move |replica| {
            let bounds = (BODIES_PER_READ, EXAMINED_MAX);
            let found = search(replica, &name, state, position, bounds, |_| true)?;
            Some((replica.with_bodies(found.messages), found.next))
        });
        let messages;
        (messages, next) = read.await?;
        for (message, body) in messages {
            let name = match message.error.trim() {
                "" => Some(read_name(body).await?.unwrap_or_else(|| NO_NAME.to_owned())),
                _ => None,
            };
            counts.add(message.job, message.error, name);
        }
    }
    Ok(counts.finish(next.is_some()))
}

/// Counts messages by cause, in bounded memory. Once there are [`CAUSES_COUNTED_MAX`] causes, a
/// message with a new one is counted only in the total.
#[derive(Default)]
pub(crate) struct CauseCounts {
    causes: BTreeMap<String, Cause>,
    total: u64,
}

impl CauseCounts {
    pub(crate) fn add(&mut self, job: JobId, error: String, name: Option<String>) {
        self.total += 1;
        let cause = cause_of(&error);
        if self.causes.len() >= CAUSES_COUNTED_MAX && !self.causes.contains_key(&cause) {
            return;
        }
        let counted = self.causes.entry(cause.clone()).or_insert_with(|| Cause {
            cause,
            names: BTreeMap::new(),
            count: 0,
            example_id: message_id(job),
            example_error: error,
        });
        counted.count += 1;
        let names = &mut counted.names;
        if let Some(name) =
            name.filter(|name| names.len() < CAUSES_RETURNED_MAX || names.contains_key(name))
        {
            *names.entry(name).or_default() += 1;
        }
    }

    pub(crate) fn finish(self, at_least: bool) -> Causes {
        let mut causes: Vec<_> = self.causes.into_values().collect();
        causes.sort_by_key(|cause| Reverse(cause.count));
        causes.truncate(CAUSES_RETURNED_MAX);
        for cause in &mut causes {
            if cause.names.keys().all(|name| name == NO_NAME) {
                cause.names.clear();
            }
        }
        Causes {
            other: self.total - causes.iter().map(|cause| cause.count).sum::<u64>(),
            causes,
            at_least,
        }
    }
}
