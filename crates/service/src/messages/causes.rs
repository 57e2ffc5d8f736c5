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
    search::Filter,
};
use trellis_types::JobId;

use super::{
    scan::{BODIES_PER_READ, Scan, with_names},
    search::EXAMINED_MAX,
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
    let mut scan = Scan::start(cx.local, &queue, state).await?;
    let mut counts = CauseCounts::default();
    let mut cache = cx.local.scan_cache().lock(&queue).await;
    cache.names_without_error.start_scan();
    let deadline = Instant::now() + COUNT_TIMEOUT;
    loop {
        let page = scan
            .next_page(&Filter::default(), (BODIES_PER_READ, EXAMINED_MAX))
            .await?;
        // Messages without an error text are grouped by their job name instead.
        let (without_error, with_error): (Vec<_>, Vec<_>) = page
            .into_iter()
            .partition(|(message, _)| message.error.trim().is_empty());
        for (message, _) in with_error {
            counts.add(message.job, message.error, None);
        }
        for (message, name) in
            with_names(cx.local, without_error, &mut cache.names_without_error).await?
        {
            counts.add(message.job, message.error, Some(name.to_string()));
        }
        if scan.next.is_none() || Instant::now() >= deadline {
            return Ok(counts.finish(scan.next.is_some()));
        }
    }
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
