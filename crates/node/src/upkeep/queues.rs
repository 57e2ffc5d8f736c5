//! Tubes and their jobs as `GET /v1/queues` tells them.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use trellis_api::queues::{QueueSummary, QueueTotals};
use trellis_consensus::Consensus;
use trellis_queue::{Machine, TubeView};
use trellis_types::{Timestamp, TubeName};

use crate::Members;

/// Tubes in one look: apply waits meanwhile.
const TUBES_IN_A_LOOK: usize = 5_000;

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
    pub fn add(&mut self, other: Self, order: QueueOrder, limit: usize) {
        add_totals(&mut self.totals, &other.totals);
        self.queues.extend(other.queues);
        order.sort(&mut self.queues);
        let more = self.next.is_some() || other.next.is_some() || self.queues.len() > limit;
        self.queues.truncate(limit);
        let last = self.queues.last().map(|last| last.name.clone());
        self.next = last.filter(|_| more && order == QueueOrder::Name);
    }
}

/// Removes unwanted tubes from a part of the list.
type Narrow<'a> = &'a dyn Fn(&mut Vec<QueueSummary>);

/// Which tubes are wanted.
#[derive(Clone, Copy)]
pub struct QueueFilter<'a> {
    /// What their names begin with.
    pub prefix: &'a str,
    /// Behind which name they come.
    pub after: &'a str,
    /// Which may be seen; `None` is all. Others are not even counted.
    pub seen: Option<&'a dyn Fn(&str) -> bool>,
    /// Called while the state is not locked.
    pub narrow: Option<Narrow<'a>>,
}

impl QueueFilter<'_> {
    fn sees(&self, tube: &TubeName) -> bool {
        self.seen.is_none_or(|seen| seen(tube.as_str()))
    }

    fn wants(&self, tube: &TubeName) -> bool {
        tube.as_str().starts_with(self.prefix) && tube.as_str() > self.after && self.sees(tube)
    }
}

impl Members {
    /// Up to `limit` tubes that are wanted, as this node has applied them. Blocks for some milliseconds with many tubes.
    pub fn queues(&self, filter: QueueFilter<'_>, order: QueueOrder, limit: usize) -> QueuePage {
        let Some(consensus) = self.0.consensus.get() else {
            return QueuePage::default();
        };
        let now = self.0.core.get().and_then(|core| core.cluster_time());
        let now = now.unwrap_or_default();
        let mut queues: Vec<QueueSummary> = Vec::new();
        let mut more = false;
        let mut seen = Seen::default();
        for begin in (0..).step_by(TUBES_IN_A_LOOK) {
            let Some(mut found) = look(consensus, begin, filter, order, now, &mut seen) else {
                break;
            };
            if let Some(narrow) = filter.narrow {
                narrow(&mut found);
            }
            queues.append(&mut found);
            order.sort(&mut queues);
            more |= queues.len() > limit;
            queues.truncate(limit);
        }
        if order != QueueOrder::Failures {
            let counted = |machine: &Machine| {
                let shown = queues.drain(..);
                shown.map(|queue| with_failures(machine, queue)).collect()
            };
            queues = consensus.with_machine(counted);
        }
        let next = queues.last().map(|last| last.name.clone());
        let all = |machine: &Machine| {
            let all = totals(machine);
            let queues = all.queues.saturating_sub(seen.others);
            QueueTotals { queues, ..all }
        };
        QueuePage {
            totals: match filter.seen {
                None => consensus.with_machine(all),
                Some(_) => seen.totals,
            },
            next: next.filter(|_| more && order == QueueOrder::Name),
            queues,
        }
    }
}

/// What was seen beside the tubes that are told.
#[derive(Default)]
struct Seen {
    /// Of those that may be seen, if not all may.
    totals: QueueTotals,
    /// Tubes of which another group tells.
    others: u64,
}

/// The tubes from number `begin` on that are wanted; `None` behind the last. If not all may be seen, adds up those that may.
fn look(
    consensus: &Consensus,
    begin: usize,
    filter: QueueFilter<'_>,
    order: QueueOrder,
    now: Timestamp,
    seen: &mut Seen,
) -> Option<Vec<QueueSummary>> {
    consensus.with_machine(|machine| {
        let now = now.max(machine.now());
        let mut tubes = machine.tubes().skip(begin).take(TUBES_IN_A_LOOK).peekable();
        tubes.peek()?;
        let mut told = Vec::new();
        for tube in tubes {
            if is_of_another(machine, tube) {
                seen.others += 1;
                continue;
            }
            if filter.seen.is_some()
                && filter.sees(tube)
                && let Some(view) = machine.tube(tube, now)
            {
                add_totals(&mut seen.totals, &totals_of(machine, &view));
            }
            let queue = filter.wants(tube).then(|| status(machine, tube, now));
            let queue = queue.flatten().map(|queue| match order {
                QueueOrder::Failures => with_failures(machine, queue),
                _ => queue,
            });
            told.extend(queue);
        }
        Some(told)
    })
}

/// Whether another group tells of a tube: here are only clients who use its name.
fn is_of_another(machine: &Machine, tube: &TubeName) -> bool {
    let Some(table) = machine.routing() else {
        return false;
    };
    let has_jobs = || {
        let view = machine.tube(tube, machine.now());
        view.is_some_and(|it| it.ready + it.delayed + it.reserved + it.buried > 0)
    };
    table.owner(tube) != machine.group() && !has_jobs()
}

fn status(machine: &Machine, tube: &TubeName, now: Timestamp) -> Option<QueueSummary> {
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
    queue.failures_last_hour = name.and_then(|name| machine.failures_lately(&name, machine.now()));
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
        let more = queues.len() > limit && order == QueueOrder::Name;
        queues.truncate(limit);
        let last = queues.last().map(|last| last.name.clone());
        QueuePage {
            totals,
            next: last.filter(|_| more),
            queues,
        }
    }

    #[test]
    fn pages_of_two_groups_are_pages_of_one_list() {
        let (one, two) = (
            [("a", 1), ("c", 9), ("d", 2), ("g", 0)],
            [("b", 5), ("e", 7)],
        );
        let both = |order, after: &str, limit| {
            let mut both = page(&one, order, after, limit);
            both.add(page(&two, order, after, limit), order, limit);
            assert_eq!((both.totals.queues, both.totals.ready), (6, 24));
            let names: String = both.queues.iter().map(|queue| &*queue.name).collect();
            (names, both.next.unwrap_or_default())
        };
        for limit in 1..8 {
            let (mut all, mut after) = (String::new(), String::new());
            loop {
                let (names, next) = both(QueueOrder::Name, &after, limit);
                all += &names;
                match next.is_empty() {
                    true => break,
                    false => after = next,
                }
            }
            assert_eq!(all, "abcdeg", "{limit} on a page");
        }
        let longest = both(QueueOrder::Backlog, "", 3);
        assert_eq!(longest, ("ceb".to_owned(), String::new()));
    }
}
