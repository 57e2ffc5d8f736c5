//! Lists tubes and their job counts for `GET /v1/queues`.

use std::{cmp::Reverse, collections::BTreeSet};

use serde::{Deserialize, Serialize};
use trellis_api::queues::{QueueSummary, QueueTotals};
use trellis_node::{ClusterHandle, Node, UnusedTubes};
use trellis_queue::{Machine, TubeCursor, TubeView};
use trellis_types::{Timestamp, TubeName, limits};

use super::status::last_failure;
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

fn add_totals(totals: &mut QueueTotals, other: &QueueTotals) {
    totals.queues += other.queues;
    totals.ready += other.ready;
    totals.delayed += other.delayed;
    totals.in_flight += other.in_flight;
    totals.buried += other.buried;
    totals.waiting += other.waiting;
    totals.failed_jobs += other.failed_jobs;
    totals.expired_failed_jobs += other.expired_failed_jobs;
    totals.sent += other.sent;
    totals.ready_dead_letters += other.ready_dead_letters;
}

fn totals_of(machine: &Machine, view: &TubeView) -> QueueTotals {
    QueueTotals {
        queues: 1,
        ready: view.ready,
        delayed: view.delayed,
        in_flight: view.reserved,
        buried: view.buried,
        waiting: view.waiting,
        sent: view.total_jobs,
        failed_jobs: machine.failed_jobs(&view.name, Timestamp(0)),
        expired_failed_jobs: machine.failed_job_counters(&view.name).undismissed(),
        ready_dead_letters: machine.dead_letter_counts(&view.name).ready,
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
    /// Returns whether the caller may see a tube. Hidden tubes are also left out of the totals.
    /// `None` allows all tubes.
    pub visible: Option<&'a dyn Fn(&str) -> bool>,
    /// The tubes that beanstalkd would have removed. They are neither listed nor counted.
    pub unused: &'a UnusedTubes,
    /// A further filter, which is called while the state machine is not locked.
    pub retain: Option<RetainFn<'a>>,
}

impl QueueFilter<'_> {
    fn is_visible(&self, tube: &TubeName) -> bool {
        self.visible.is_none_or(|visible| visible(tube.as_str()))
    }

    fn matches(&self, tube: &TubeName) -> bool {
        tube.as_str().starts_with(self.prefix)
            && tube.as_str() > self.after
            && self.is_visible(tube)
    }
}

/// Lists up to `limit` matching tubes from this node's applied state. With many tubes it blocks for
/// several milliseconds.
pub fn list_page(
    node: &Node,
    filter: QueueFilter<'_>,
    order: QueueOrder,
    limit: usize,
) -> QueuePage {
    let cluster = node.cluster();
    let now = node.data_plane().cluster_time().unwrap_or_default();
    let calendar = Calendar::at(node.data_plane(), now);
    let mut queues: Vec<QueueSummary> = Vec::new();
    let mut has_more = false;
    let mut scanned = ScanTotals {
        vanished: node.data_plane().tubes_with_refused_reports(),
        ..ScanTotals::default()
    };
    let mut next = Some(TubeCursor::default());
    while let Some(start) = next {
        let mut found;
        (found, next) =
            scan(cluster, start, filter, order, calendar, &mut scanned).unwrap_or_default();
        if next.is_none() {
            scanned.vanished.retain(|tube| filter.is_visible(tube));
            scanned.totals.queues += scanned.vanished.len() as u64;
            let vanished = scanned.vanished.iter().filter(|tube| filter.matches(tube));
            found.extend(vanished.map(|tube| QueueSummary {
                name: tube.to_string(),
                keeps_history: Some(false),
                ..QueueSummary::default()
            }));
        }
        if let Some(retain) = filter.retain {
            retain(&mut found);
        }
        queues.append(&mut found);
        order.sort(&mut queues);
        has_more |= queues.len() > limit;
        queues.truncate(limit);
    }
    if !order.needs_failures() {
        let add_failures = |machine: &Machine| {
            let page = queues.drain(..);
            page.map(|queue| with_failures(machine, queue, calendar))
                .collect()
        };
        queues = cluster.with_machine(add_failures).unwrap_or_default();
    }
    let next = queues.last().map(|last| last.name.clone());
    let cluster_totals = |machine: &Machine| {
        let cluster_totals = totals(machine);
        let queues = cluster_totals.queues.saturating_sub(scanned.skipped_tubes);
        QueueTotals {
            queues: queues + scanned.vanished.len() as u64,
            ..cluster_totals
        }
    };
    QueuePage {
        totals: match filter.visible {
            None => cluster.with_machine(cluster_totals).unwrap_or_default(),
            Some(_) => scanned.totals,
        },
        next: next.filter(|_| has_more && order == QueueOrder::Name),
        queues,
    }
}

/// The counts that accumulate over the scans of one listing.
#[derive(Default)]
struct ScanTotals {
    /// The totals of the visible tubes. They are computed only if the filter has a `visible`
    /// predicate.
    totals: QueueTotals,
    /// The number of tubes that are unused, or that another group lists.
    skipped_tubes: u64,
    /// The tubes that have refused a failure report, and that no scan has found. They are listed as
    /// empty, because they need attention.
    vanished: BTreeSet<TubeName>,
}

/// Scans one page of tubes from `start` on, and updates `scanned`. Returns those that match, and
/// the start of the next page.
fn scan(
    cluster: &ClusterHandle,
    start: TubeCursor,
    filter: QueueFilter<'_>,
    order: QueueOrder,
    calendar: Calendar,
    scanned: &mut ScanTotals,
) -> Option<(Vec<QueueSummary>, Option<TubeCursor>)> {
    cluster.with_machine(|machine| {
        let now = calendar.now.max(machine.now());
        let (tubes, next) = machine.tube_page(start, limits::TUBES_PER_READ);
        let mut summaries = Vec::new();
        for tube in tubes {
            if belongs_to_other_group(machine, tube) || filter.unused.hides(machine, tube) {
                scanned.skipped_tubes += 1;
                continue;
            }
            scanned.vanished.remove(tube);
            if filter.visible.is_some()
                && filter.is_visible(tube)
                && let Some(view) = machine.tube(tube, now)
            {
                add_totals(&mut scanned.totals, &totals_of(machine, &view));
            }
            let queue = filter.matches(tube).then(|| summarize(machine, tube, now));
            let queue = queue.flatten().map(|queue| {
                if order.needs_failures() {
                    with_failures(machine, queue, calendar)
                } else {
                    queue
                }
            });
            summaries.extend(queue);
        }
        (summaries, next)
    })
}

/// Whether another group owns the tube and this group has none of its jobs. The tube then exists
/// here only because clients refer to it.
fn belongs_to_other_group(machine: &Machine, tube: &TubeName) -> bool {
    let Some(table) = machine.routing() else {
        return false;
    };
    let has_jobs = || {
        let view = machine.tube(tube, machine.now());
        view.is_some_and(|counts| {
            counts.ready + counts.delayed + counts.reserved + counts.buried > 0
        })
    };
    table.owner(tube) != machine.group() && !has_jobs()
}

fn summarize(machine: &Machine, tube: &TubeName, now: Timestamp) -> Option<QueueSummary> {
    let view = machine.tube(tube, now)?;
    let dead_letters = machine.dead_letter_counts(tube);
    Some(QueueSummary {
        name: view.name.as_str().to_owned(),
        managed: machine.is_queue(tube),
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

fn totals(machine: &Machine) -> QueueTotals {
    let server = machine.server();
    QueueTotals {
        queues: server.tubes,
        ready: server.ready,
        delayed: server.delayed,
        in_flight: server.reserved,
        buried: server.buried,
        waiting: server.waiting,
        sent: server.total_jobs,
        failed_jobs: machine
            .queues_with_failures()
            .map(|queue| machine.failed_jobs(queue, Timestamp(0)))
            .sum(),
        expired_failed_jobs: machine.expired_failed_jobs(),
        ready_dead_letters: machine.ready_dead_letters(),
    }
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
