//! Counting messages by the cause of their last failure.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use tokio::time::Instant;
use trellis_api::{
    Problem, Request,
    causes::{Cause, Causes, cause_of, group_similar, without_query},
    fields::message_id,
    job::NO_NAME,
    messages::MessageState,
    routes,
    search::Filter,
};
use trellis_queue::managed::MessageView;
use trellis_types::{JobId, Timestamp};

use super::{
    scan::{BODIES_PER_READ, Scan, with_names},
    search::EXAMINED_MAX,
};
use crate::{calendar::Calendar, context::Context};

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
    let mut held_states = Vec::new();
    if query.held && state == MessageState::Dead {
        held_states = vec![MessageState::Ready, MessageState::Delayed];
    }
    let filter = Filter {
        except_sources: query.except_sources,
        ..Filter::default()
    };
    let mut scan = Scan::start(cx.local, &queue, state).await?;
    let mut is_held_only = false;
    let mut counts = CauseCounts::default();
    let mut cache = cx.local.scan_cache().lock(&queue).await;
    cache.names_without_error.start_scan();
    let deadline = Instant::now() + COUNT_TIMEOUT;
    loop {
        let mut page = scan
            .next_page(&filter, (BODIES_PER_READ, EXAMINED_MAX))
            .await?;
        if is_held_only {
            page.retain(|(message, _)| message.dead_letter.is_some());
        }
        // Messages without an error text are grouped by their job name instead.
        let (without_error, with_error): (Vec<_>, Vec<_>) = page
            .into_iter()
            .partition(|(message, _)| message.error.trim().is_empty());
        for (message, _) in with_error {
            counts.add_message(message, None);
        }
        for (message, name) in
            with_names(cx.local, without_error, &mut cache.names_without_error).await?
        {
            counts.add_message(message, Some(name.to_string()));
        }
        if scan.next.is_none()
            && let Some(state) = held_states.pop()
        {
            scan = Scan::start(cx.local, &queue, state).await?;
            is_held_only = true;
        }
        if scan.next.is_none() || Instant::now() >= deadline {
            let calendar = cx.local.calendar(scan.now)?;
            let at_least = scan.next.is_some();
            let slot = cx.local.read_slot().await?;
            return slot
                .run(move |_slot| Ok(counts.finish(at_least, calendar)))
                .await;
        }
    }
}

/// Counts messages by cause, in bounded memory. Once there are [`CAUSES_COUNTED_MAX`] causes, a
/// message with a new one is counted only in the total.
#[derive(Default)]
pub(crate) struct CauseCounts {
    causes: BTreeMap<String, Row>,
    total: u64,
}

/// The messages of one cause.
struct Row {
    count: u64,
    names: BTreeMap<String, u64>,
    example: JobId,
    example_error: String,
    /// The time of the latest failure, or `None` if the time of any failure is unknown.
    last_seen: Option<Timestamp>,
}

impl Row {
    fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.last_seen = self.last_seen.zip(other.last_seen).map(|(a, b)| a.max(b));
        for (name, count) in other.names {
            if self.names.len() < CAUSES_RETURNED_MAX || self.names.contains_key(&name) {
                *self.names.entry(name).or_default() += count;
            }
        }
    }
}

impl CauseCounts {
    pub(crate) fn add(
        &mut self,
        job: JobId,
        error: String,
        name: Option<String>,
        failed_at: Option<Timestamp>,
    ) {
        self.total += 1;
        let cause = without_query(cause_of(&error));
        let row = Row {
            count: 1,
            names: name.into_iter().map(|name| (name, 1)).collect(),
            example: job,
            example_error: error,
            last_seen: failed_at,
        };
        self.add_row(cause, row);
    }

    fn add_message(&mut self, message: MessageView, name: Option<String>) {
        let failed_at = message.dead_letter.map(|dead_letter| dead_letter.at);
        self.add(message.job, message.error, name, failed_at);
    }

    fn add_row(&mut self, cause: String, row: Row) {
        if let Some(counted) = self.causes.get_mut(&cause) {
            counted.merge(row);
        } else if self.causes.len() < CAUSES_COUNTED_MAX {
            self.causes.insert(cause, row);
        }
    }

    /// Merges the causes that differ only in values. Returns whether there were any.
    fn merge_similar(&mut self) -> bool {
        let causes: Vec<_> = self.causes.keys().cloned().collect();
        let groups = group_similar(&causes.iter().map(String::as_str).collect::<Vec<_>>());
        for (common, members) in &groups {
            for index in members {
                if let Some(row) = self.causes.remove(&causes[*index]) {
                    self.add_row(common.clone(), row);
                }
            }
        }
        !groups.is_empty()
    }

    /// This compares thousands of texts, so call it on a thread that may block.
    pub(crate) fn finish(mut self, mut at_least: bool, calendar: Calendar) -> Causes {
        let counted: u64 = self.causes.values().map(|row| row.count).sum();
        if self.merge_similar() {
            // A message that was counted only in the total may belong to a merged cause.
            at_least |= counted < self.total;
        }
        let causes = self.causes.into_iter().map(|(cause, row)| Cause {
            cause,
            names: row.names,
            count: row.count,
            example_id: message_id(row.example),
            example_error: row.example_error,
            last_seen_at: row.last_seen.map(|at| calendar.format(at)),
        });
        let mut causes: Vec<_> = causes.collect();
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
