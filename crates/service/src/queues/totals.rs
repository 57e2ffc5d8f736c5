//! Counts the totals that every page of the list of tubes has.

use std::{collections::VecDeque, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use trellis_api::queues::QueueTotals;
use trellis_node::Node;
use trellis_queue::{Machine, TubeCursor, TubeView, managed::hash};
use trellis_types::{Timestamp, limits};

use super::scope::TubeScope;
use crate::auth::access::Caller;

/// In a group with more tubes than this, the later pages of a list reuse recent totals.
const LARGE_GROUP_TUBES: u64 = 1_000;
const REUSED_FOR: Duration = Duration::from_secs(2);
/// The number of different permissions whose totals are kept. They take 2 KiB in all.
const RECENT_MAX: usize = 16;

/// Counts this group's tubes in `scope` and their jobs. Returns `None` while the state is not
/// available. With many tubes it blocks for several milliseconds.
fn count_totals(node: &Node, scope: TubeScope<'_>) -> Option<QueueTotals> {
    let cluster = node.cluster();
    // A tube that has refused a failure report is listed even after it has disappeared.
    let mut vanished = node.data_plane().tubes_with_refused_reports();
    vanished.retain(|tube| scope.is_visible(tube));
    let mut totals = QueueTotals::default();
    let mut next = Some(TubeCursor::default());
    while let Some(start) = next {
        next = cluster.with_machine(|machine| {
            let (tubes, next) = machine.tube_page(start, limits::TUBES_PER_READ);
            for tube in tubes {
                if !scope.is_visible(tube) || !scope.is_listed(machine, tube) {
                    continue;
                }
                vanished.remove(tube);
                totals.queues += 1;
                if scope.visible.is_some()
                    && let Some(view) = machine.tube(tube, machine.now())
                {
                    add_totals(&mut totals, &jobs_of_tube(machine, &view));
                }
            }
            next
        })?;
    }
    totals.queues += vanished.len() as u64;
    if scope.visible.is_none() {
        add_totals(&mut totals, &cluster.with_machine(jobs_of_group)?);
    }
    Some(totals)
}

pub(super) fn add_totals(totals: &mut QueueTotals, other: &QueueTotals) {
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

fn jobs_of_tube(machine: &Machine, view: &TubeView) -> QueueTotals {
    QueueTotals {
        queues: 0,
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

/// Returns the totals of the whole group, except for the number of queues.
pub(crate) fn jobs_of_group(machine: &Machine) -> QueueTotals {
    let server = machine.server();
    QueueTotals {
        queues: 0,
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

/// The latest totals of a large group. Without them, a client that reads all pages would make the
/// node visit every tube for each page.
#[derive(Debug, Default)]
pub struct RecentTotals(Mutex<VecDeque<Counted>>);

#[derive(Debug)]
struct Counted {
    /// A hash of the names and prefixes that the caller may read.
    readable: [u64; 2],
    at: Instant,
    totals: QueueTotals,
}

/// The page of a list for which totals are needed.
struct PageRequest {
    /// The names and prefixes that the caller may read.
    readable: Vec<String>,
    is_first: bool,
    /// The number of all tubes in the group.
    group_tubes: u64,
}

impl RecentTotals {
    /// Returns the totals for the page after `cursor`. `scope` has the tubes that `caller` sees.
    pub fn of_page(
        &self,
        node: &Node,
        caller: &Caller,
        scope: TubeScope<'_>,
        cursor: &str,
    ) -> QueueTotals {
        let group_tubes = node
            .cluster()
            .with_machine(|machine| machine.server().tubes);
        let page = PageRequest {
            readable: caller.readable(),
            is_first: cursor.is_empty(),
            group_tubes: group_tubes.unwrap_or_default(),
        };
        self.get_or_count(&page, || count_totals(node, scope))
            .unwrap_or_default()
    }

    /// Returns recent totals if the page may reuse them, and otherwise calls `count`.
    fn get_or_count(
        &self,
        page: &PageRequest,
        count: impl FnOnce() -> Option<QueueTotals>,
    ) -> Option<QueueTotals> {
        if page.group_tubes <= LARGE_GROUP_TUBES {
            return count();
        }
        // A name cannot contain a space.
        let readable = hash("readable", page.readable.join(" ").as_bytes());
        if !page.is_first
            && let Some(totals) = self.find(readable)
        {
            return Some(totals);
        }
        let totals = count()?;
        let mut recent = self.0.lock();
        recent.retain(|counted| counted.readable != readable);
        recent.truncate(RECENT_MAX - 1);
        recent.push_front(Counted {
            readable,
            at: Instant::now(),
            totals: totals.clone(),
        });
        Some(totals)
    }

    fn find(&self, readable: [u64; 2]) -> Option<QueueTotals> {
        let recent = self.0.lock();
        let counted = recent.iter().find(|counted| counted.readable == readable)?;
        (counted.at.elapsed() < REUSED_FOR).then(|| counted.totals.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_later_pages_with_the_same_permissions_reuse_the_totals_of_a_large_group() {
        let recent = RecentTotals::default();
        let counts = Cell::new(0);
        // Returns the number of the count from which the page has its totals.
        let read = |readable: &str, is_first, group_tubes| {
            let page = PageRequest {
                readable: vec![readable.to_owned()],
                is_first,
                group_tubes,
            };
            let count = || {
                counts.set(counts.get() + 1);
                Some(QueueTotals {
                    ready: counts.get(),
                    ..QueueTotals::default()
                })
            };
            recent.get_or_count(&page, count).expect("totals").ready
        };
        let large = LARGE_GROUP_TUBES + 1;
        assert_eq!(read("*", true, large), 1);
        assert_eq!(read("mail-*", false, large), 2);
        assert_eq!(read("*", false, large), 1);
        assert_eq!(read("*", true, large), 3);
        assert_eq!(read("*", false, large), 3);
        assert_eq!(read("*", false, LARGE_GROUP_TUBES), 4);
        tokio::time::advance(REUSED_FOR).await;
        assert_eq!(read("*", false, large), 5);
    }
}
