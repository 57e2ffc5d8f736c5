//! Lists tubes and their job counts for `GET /v1/queues`.

use std::{cmp::Reverse, collections::BTreeSet};

use serde::{Deserialize, Serialize};
use trellis_api::queues::{QueueSummary, QueueTotals};
use trellis_node::Node;
use trellis_push::Annotations;
use trellis_queue::{Machine, TubeCursor};
use trellis_types::{Timestamp, TubeName, limits};

use super::{render::consumer_kind, scope::TubeScope, status::last_failure, totals::add_totals};
use crate::{calendar::Calendar, history::render::coverage};

/// The order in which tubes are listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueOrder {
    /// By name. Only this order supports pagination, because only names do not change between
    /// requests.
    #[default]
    Name,
    /// Most ready jobs first.
    Backlog,
    /// The tube with the oldest ready job first.
    Oldest,
    /// Most failures within the last hour first.
    Failures,
    /// The most recent failure first.
    LastFailure,
    /// Most dead letters first.
    Dead,
    /// Most unresolved failed jobs first, and among equals the most expired ones.
    FailedJobs,
}

impl QueueOrder {
    fn needs_failures(self) -> bool {
        matches!(self, Self::Failures | Self::LastFailure)
    }

    fn sort(self, queues: &mut [QueueSummary]) {
        match self {
            Self::Name => queues.sort_by(|a, b| a.name.cmp(&b.name)),
            Self::Backlog => queues.sort_by_key(|queue| Reverse(queue.ready)),
            Self::Dead => queues.sort_by_key(|queue| Reverse(queue.dead)),
            Self::FailedJobs => {
                queues.sort_by_key(|queue| Reverse((queue.failed_jobs, queue.expired_failed_jobs)));
            }
            Self::Oldest => queues.sort_by_key(|queue| Reverse(queue.oldest_age_s)),
            Self::Failures => queues.sort_by_key(|queue| Reverse(queue.failures_last_hour)),
            Self::LastFailure => queues.sort_by_cached_key(|queue| {
                Reverse(
                    queue
                        .last_failure
                        .as_ref()
                        .map(|failure| failure.at.clone()),
                )
            }),
        }
    }
}

/// One page of the list of tubes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct QueuePage {
    /// The totals of all tubes that the caller may see, not only those on this page.
    pub totals: QueueTotals,
    /// The tubes, in the requested order.
    pub queues: Vec<QueueSummary>,
    /// The name after which the next page starts. `None` on the last page, and in any order other
    /// than by name.
    pub next: Option<String>,
}

impl QueuePage {
    /// Merges in the corresponding page of another group, and keeps the first `limit` tubes of
    /// both.
    pub fn merge(&mut self, other: Self, order: QueueOrder, limit: usize) {
        add_totals(&mut self.totals, &other.totals);
        self.queues.extend(other.queues);
        order.sort(&mut self.queues);
        let has_more = self.next.is_some() || other.next.is_some() || self.queues.len() > limit;
        self.queues.truncate(limit);
        let last = self.queues.last().map(|last| last.name.clone());
        self.next = last.filter(|_| has_more && order == QueueOrder::Name);
    }
}

/// Removes unwanted tubes from one scan's results.
type RetainFn<'a> = &'a dyn Fn(&mut Vec<QueueSummary>);

/// Selects the tubes to list.
#[derive(Clone, Copy)]
pub struct QueueFilter<'a> {
    /// Only names with this prefix are listed.
    pub prefix: &'a str,
    /// Only names that sort after this one are listed.
    pub after: &'a str,
    /// Only these tubes are listed.
    pub scope: TubeScope<'a>,
    /// A further filter, which is called while the state machine is not locked.
    pub retain: Option<RetainFn<'a>>,
}

impl QueueFilter<'_> {
    fn matches(&self, tube: &TubeName) -> bool {
        tube.as_str().starts_with(self.prefix)
            && tube.as_str() > self.after
            && self.scope.is_visible(tube)
    }
}

/// Lists up to `limit` matching tubes from this node's applied state, with the given `totals`.
///
/// A list by name stops when the page is full. Any other order visits all tubes, oldest first, and
/// with many tubes blocks for several milliseconds.
pub fn list_page(
    node: &Node,
    filter: QueueFilter<'_>,
    order: QueueOrder,
    limit: usize,
    totals: QueueTotals,
) -> QueuePage {
    let cluster = node.cluster();
    let now = node.data_plane().cluster_time().unwrap_or_default();
    let mut scan = Scan {
        filter,
        order,
        calendar: Calendar::at(node.data_plane(), now),
        vanished: node.data_plane().tubes_with_refused_reports(),
    };
    let mut queues: Vec<QueueSummary> = Vec::new();
    let mut has_more = false;
    let mut next = Some(match order {
        QueueOrder::Name => Position::AfterName {
            name: filter.after.to_owned(),
            count: limit + 1,
        },
        _ => Position::ByAge(TubeCursor::default()),
    });
    while let Some(start) = next {
        let mut found;
        (found, next) = cluster
            .with_machine(|machine| scan.read(machine, &start))
            .unwrap_or_default();
        if let Some(retain) = filter.retain {
            retain(&mut found);
        }
        queues.append(&mut found);
        if order == QueueOrder::Name && queues.len() > limit {
            break;
        }
        order.sort(&mut queues);
        has_more |= queues.len() > limit;
        queues.truncate(limit);
    }
    // If the scan has stopped early, these include tubes that it has not reached. Those sort after
    // the end of the page.
    let mut vanished = scan.summarize_vanished();
    if let Some(retain) = filter.retain {
        retain(&mut vanished);
    }
    queues.append(&mut vanished);
    order.sort(&mut queues);
    has_more |= queues.len() > limit;
    queues.truncate(limit);

    let add_details = |machine: &Machine| {
        let page = queues.drain(..).map(|mut queue| {
            if !order.needs_failures() {
                queue = with_failures(machine, queue, scan.calendar);
            }
            with_settings(machine, queue)
        });
        page.collect()
    };
    queues = cluster.with_machine(add_details).unwrap_or_default();
    let next = queues.last().map(|last| last.name.clone());
    QueuePage {
        totals,
        next: next.filter(|_| has_more && order == QueueOrder::Name),
        queues,
    }
}

/// Where the next read of a [`Scan`] starts.
enum Position {
    /// Read `count` tubes by name. The count doubles with each read, so that a filter that rejects
    /// most tubes needs few reads.
    AfterName {
        name: String,
        count: usize,
    },
    ByAge(TubeCursor),
}

/// The reads of one listing. The state machine is released between them.
struct Scan<'a> {
    filter: QueueFilter<'a>,
    order: QueueOrder,
    calendar: Calendar,
    /// The tubes that have refused a failure report, and that no read has found. They are listed as
    /// empty, because they need attention.
    vanished: BTreeSet<TubeName>,
}

impl Scan<'_> {
    /// Reads some tubes from `start` on. Returns those that match, and the start of the next read.
    fn read(
        &mut self,
        machine: &Machine,
        start: &Position,
    ) -> (Vec<QueueSummary>, Option<Position>) {
        let filter = self.filter;
        let (tubes, next) = match start {
            Position::AfterName { name, count } => {
                let tubes = machine.tubes_by_name(filter.prefix, name);
                let tubes: Vec<_> = tubes.take(*count).collect();
                let next = tubes.get(count - 1).map(|last| Position::AfterName {
                    name: last.to_string(),
                    count: limits::TUBES_PER_READ.min(count * 2),
                });
                (tubes, next)
            }
            Position::ByAge(cursor) => {
                let (tubes, next) = machine.tube_page(*cursor, limits::TUBES_PER_READ);
                (tubes, next.map(Position::ByAge))
            }
        };
        let now = self.calendar.now.max(machine.now());
        let mut summaries = Vec::new();
        for tube in tubes {
            if filter.matches(tube)
                && filter.scope.is_listed(machine, tube)
                && let Some(mut queue) = summarize(machine, tube, now)
            {
                self.vanished.remove(tube);
                if self.order.needs_failures() {
                    queue = with_failures(machine, queue, self.calendar);
                }
                summaries.push(queue);
            }
        }
        (summaries, next)
    }

    fn summarize_vanished(&self) -> Vec<QueueSummary> {
        self.vanished
            .iter()
            .filter(|tube| self.filter.matches(tube))
            .map(|tube| QueueSummary {
                name: tube.to_string(),
                keeps_history: Some(false),
                ..QueueSummary::default()
            })
            .collect()
    }
}

fn summarize(machine: &Machine, tube: &TubeName, now: Timestamp) -> Option<QueueSummary> {
    let view = machine.tube(tube, now)?;
    let dead_letters = machine.dead_letter_counts(tube);
    Some(QueueSummary {
        name: view.name.as_str().to_owned(),
        managed: machine.is_queue(tube),
        consumer_kind: None,
        dead_letter_queue: None,
        keeps_history: Some(machine.history(tube).is_some()),
        ready: view.ready,
        delayed: view.delayed,
        in_flight: view.reserved,
        buried: view.buried,
        waiting: view.waiting,
        workers: None,
        workers_found: 0,
        oldest_age_s: machine
            .oldest_ready(tube)
            .map(|since| now.seconds_since(since)),
        pause_left_s: view.pause_left_seconds,
        failures_last_hour: None,
        failed_attempts_last_hour: None,
        history: None,
        counts_all_failed_jobs: None,
        failed_jobs: machine.failed_jobs(tube, Timestamp(0)),
        expired_failed_jobs: machine.failed_job_counters(tube).undismissed(),
        dropped_last_hour: None,
        unrecorded_failures: false,
        last_failure: None,
        dead: view.buried + dead_letters.elsewhere,
        ready_dead_letters: dead_letters.ready,
        held_dead_letters: dead_letters.held,
        status: None,
    })
}

/// Fills in the history, and the failures of the last hour. That sums up to 60 time buckets, so it
/// is done only for tubes that are returned, or when sorting by failures.
fn with_failures(machine: &Machine, mut queue: QueueSummary, calendar: Calendar) -> QueueSummary {
    let now = calendar.now.max(machine.now());
    if let Ok(name) = TubeName::parse(queue.name.as_bytes()) {
        let totals = machine.totals_last_hour(&name, now);
        queue.history = machine
            .history(&name)
            .map(|view| coverage(&name, Some(view), calendar));
        queue.counts_all_failed_jobs = Some(machine.counts_all_failed_jobs(&name));
        queue.failures_last_hour = totals.map(|totals| totals.failed);
        queue.failed_attempts_last_hour = totals.map(|totals| totals.failed_attempts());
        queue.dropped_last_hour = totals.map(|totals| totals.dropped);
        queue.last_failure = machine
            .last_failure(&name)
            .map(|failure| last_failure(failure, calendar));
    }
    queue
}

/// Fills in the settings of a managed queue. That parses its annotations, so it is done only for
/// queues that are returned.
fn with_settings(machine: &Machine, mut queue: QueueSummary) -> QueueSummary {
    if let Ok(name) = TubeName::parse(queue.name.as_bytes())
        && let Some((config, _)) = machine.settings(&name)
    {
        let kind = Annotations::consumer_kind(&config.annotations);
        queue.consumer_kind = Some(consumer_kind(kind));
        let dead_letter_queue = config.policy.dead_letter_queue.as_ref();
        queue.dead_letter_queue = dead_letter_queue.map(TubeName::to_string);
    }
    queue
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the page that one group would return for these pairs of tube name and number of
    /// ready jobs.
    fn page(tubes: &[(&str, u64)], order: QueueOrder, after: &str, limit: usize) -> QueuePage {
        let queue = |(name, ready): &(&str, u64)| QueueSummary {
            name: (*name).to_owned(),
            ready: *ready,
            ..QueueSummary::default()
        };
        let mut queues: Vec<_> = tubes.iter().map(queue).collect();
        let totals = QueueTotals {
            queues: queues.len() as u64,
            ready: queues.iter().map(|queue| queue.ready).sum(),
            ..QueueTotals::default()
        };
        queues.retain(|queue| &*queue.name > after);
        order.sort(&mut queues);
        let has_more = queues.len() > limit && order == QueueOrder::Name;
        queues.truncate(limit);
        let last = queues.last().map(|last| last.name.clone());
        QueuePage {
            totals,
            next: last.filter(|_| has_more),
            queues,
        }
    }

    #[test]
    fn pages_of_two_groups_are_pages_of_one_list() {
        let (one, two) = (
            [("a", 1), ("c", 9), ("d", 2), ("g", 0)],
            [("b", 5), ("e", 7)],
        );
        let merged = |order, after: &str, limit| {
            let mut merged = page(&one, order, after, limit);
            merged.merge(page(&two, order, after, limit), order, limit);
            assert_eq!((merged.totals.queues, merged.totals.ready), (6, 24));
            let names: String = merged.queues.iter().map(|queue| &*queue.name).collect();
            (names, merged.next.unwrap_or_default())
        };
        for limit in 1..8 {
            let (mut all, mut after) = (String::new(), String::new());
            loop {
                let (names, next) = merged(QueueOrder::Name, &after, limit);
                all += &names;
                if next.is_empty() { break } else { after = next }
            }
            assert_eq!(all, "abcdeg", "{limit} on a page");
        }
        let longest = merged(QueueOrder::Backlog, "", 3);
        assert_eq!(longest, ("ceb".to_owned(), String::new()));
    }
}
