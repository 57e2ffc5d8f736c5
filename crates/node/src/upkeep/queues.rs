//! Tubes and their jobs as `GET /v1/queues` tells them.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use trellis_api::queues::{QueueSummary, QueueTotals};
use trellis_consensus::Consensus;
use trellis_queue::{Machine, TubeView};
use trellis_types::{Timestamp, TubeName};

use crate::ClusterHandle;

/// Tubes in one look: apply waits meanwhile.
const TUBES_PER_SCAN: usize = 5_000;

/// In which order tubes are told.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueOrder {
    /// By name; the only order that can be told page by page, since tubes stay in their places.
    #[default]
    Name,
    /// Most ready jobs first.
    Backlog,
    /// The longest wait first.
    Oldest,
    /// Most failures within the last hour first.
    Failures,
}

impl QueueOrder {
    fn sort(self, queues: &mut [QueueSummary]) {
        match self {
            Self::Name => queues.sort_by(|a, b| a.name.cmp(&b.name)),
            Self::Backlog => queues.sort_by_key(|queue| Reverse(queue.ready)),
            Self::Oldest => queues.sort_by_key(|queue| Reverse(queue.oldest_age_s)),
            Self::Failures => queues.sort_by_key(|queue| Reverse(queue.failures_last_hour)),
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
        ready_dead_letters: machine.dead_letter_counts(&view.name).ready,
    }
}

/// Some tubes, and whether there are more.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct QueuePage {
    /// Of all tubes, whatever the page shows.
    pub totals: QueueTotals,
    /// In the order that was asked for.
    pub queues: Vec<QueueSummary>,
    /// Behind which name the next page begins; `None` at the end, and in any order but that of names.
    pub next: Option<String>,
}

impl QueuePage {
    /// Adds the same page of another group: then this one has the first `limit` of both.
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

/// Removes unwanted tubes from a part of the list.
type RetainFn<'a> = &'a dyn Fn(&mut Vec<QueueSummary>);

/// Which tubes are wanted.
#[derive(Clone, Copy)]
pub struct QueueFilter<'a> {
    /// What their names begin with.
    pub prefix: &'a str,
    /// Behind which name they come.
    pub after: &'a str,
    /// Which may be seen; `None` is all. Others are not even counted.
    pub visible: Option<&'a dyn Fn(&str) -> bool>,
    /// Called while the state is not locked.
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

impl ClusterHandle {
    /// Up to `limit` tubes that are wanted, as this node has applied them. Blocks for some milliseconds with many tubes.
    pub fn queues(&self, filter: QueueFilter<'_>, order: QueueOrder, limit: usize) -> QueuePage {
        let Some(consensus) = self.0.consensus.get() else {
            return QueuePage::default();
        };
        let now = self
            .0
            .data_plane
            .get()
            .and_then(|data_plane| data_plane.cluster_time());
        let now = now.unwrap_or_default();
        let mut queues: Vec<QueueSummary> = Vec::new();
        let mut has_more = false;
        let mut scanned = ScanTotals::default();
        for offset in (0..).step_by(TUBES_PER_SCAN) {
            let Some(mut found) = scan(consensus, offset, filter, order, now, &mut scanned) else {
                break;
            };
            if let Some(retain) = filter.retain {
                retain(&mut found);
            }
            queues.append(&mut found);
            order.sort(&mut queues);
            has_more |= queues.len() > limit;
            queues.truncate(limit);
        }
        if order != QueueOrder::Failures {
            let add_failures = |machine: &Machine| {
                let page = queues.drain(..);
                page.map(|queue| with_failures(machine, queue)).collect()
            };
            queues = consensus.with_machine(add_failures);
        }
        let next = queues.last().map(|last| last.name.clone());
        let cluster_totals = |machine: &Machine| {
            let cluster_totals = totals(machine);
            let queues = cluster_totals.queues.saturating_sub(scanned.foreign_tubes);
            QueueTotals {
                queues,
                ..cluster_totals
            }
        };
        QueuePage {
            totals: match filter.visible {
                None => consensus.with_machine(cluster_totals),
                Some(_) => scanned.totals,
            },
            next: next.filter(|_| has_more && order == QueueOrder::Name),
            queues,
        }
    }
}

/// What was seen beside the tubes that are told.
#[derive(Default)]
struct ScanTotals {
    /// Of those that may be seen, if not all may.
    totals: QueueTotals,
    /// Tubes of which another group tells.
    foreign_tubes: u64,
}

/// The tubes from number `begin` on that are wanted; `None` behind the last. If not all may be seen, adds up those that may.
fn scan(
    consensus: &Consensus,
    offset: usize,
    filter: QueueFilter<'_>,
    order: QueueOrder,
    now: Timestamp,
    scanned: &mut ScanTotals,
) -> Option<Vec<QueueSummary>> {
    consensus.with_machine(|machine| {
        let now = now.max(machine.now());
        let mut tubes = machine.tubes().skip(offset).take(TUBES_PER_SCAN).peekable();
        tubes.peek()?;
        let mut summaries = Vec::new();
        for tube in tubes {
            if belongs_to_other_group(machine, tube) {
                scanned.foreign_tubes += 1;
                continue;
            }
            if filter.visible.is_some()
                && filter.is_visible(tube)
                && let Some(view) = machine.tube(tube, now)
            {
                add_totals(&mut scanned.totals, &totals_of(machine, &view));
            }
            let queue = filter.matches(tube).then(|| summarize(machine, tube, now));
            let queue = queue.flatten().map(|queue| match order {
                QueueOrder::Failures => with_failures(machine, queue),
                _ => queue,
            });
            summaries.extend(queue);
        }
        Some(summaries)
    })
}

/// Whether another group tells of a tube: here are only clients who use its name.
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
        ready: view.ready,
        delayed: view.delayed,
        in_flight: view.reserved,
        buried: view.buried,
        waiting: view.waiting,
        oldest_age_s: machine.oldest_ready(tube).map(|put| now.seconds_since(put)),
        pause_left_s: view.pause_left_seconds,
        failures_last_hour: None,
        dead: view.buried + dead_letters.elsewhere,
        ready_dead_letters: dead_letters.ready,
        status: None,
    })
}

/// An hour has many steps, so only those are counted that are shown or sorted by it.
fn with_failures(machine: &Machine, mut queue: QueueSummary) -> QueueSummary {
    let name = TubeName::parse(queue.name.as_bytes()).ok();
    queue.failures_last_hour =
        name.and_then(|name| machine.failures_last_hour(&name, machine.now()));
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
        ready_dead_letters: machine.ready_dead_letters(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page of tubes with so many ready jobs, as the group that has them tells it.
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
                match next.is_empty() {
                    true => break,
                    false => after = next,
                }
            }
            assert_eq!(all, "abcdeg", "{limit} on a page");
        }
        let longest = merged(QueueOrder::Backlog, "", 3);
        assert_eq!(longest, ("ceb".to_owned(), String::new()));
    }
}
