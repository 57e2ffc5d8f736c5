//! Managed queues: tubes with a policy. Nothing here is ever asked about a tube without one.

mod act;
mod activity;
mod archive;
mod arrival_order;
mod blame;
mod counters;
mod dead_letters;
mod delete;
mod deliver;
pub(super) mod digest;
mod documents;
mod expiry;
mod fail;
mod lane;
mod load;
mod memo;
mod memory;
mod queue;
mod read;
mod record;
mod retain;
mod send;
mod settle;
mod shared_turn;
mod timeout;
mod trailer;

use std::collections::{BTreeMap, BTreeSet};

use trellis_types::{
    JobId, Timestamp, TubeName,
    seeded::{Bug, planted},
};

use super::{Machine, jobs::Place};
use crate::{
    TubeId,
    managed::{Counters, History, LaneId, Queue, Span},
};

use archive::Archive;
use arrival_order::ArrivalOrder;
pub(super) use blame::Abandonment;
pub(super) use dead_letters::DeadLetters;
pub(super) use documents::Documents;
use expiry::AgeIndex;
pub(super) use fail::Failure;
pub(super) use lane::Lane;
pub(super) use load::{LoadingQueues, is_lease};
pub(super) use memo::Memos;
pub(super) use memory::HOLDER_BYTES;
pub use read::{Cursor, Messages};
pub(super) use record::Report;
pub(super) use settle::Departure;
pub(super) use shared_turn::UNKEYED;

/// What a queue has beside its tube.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Managed {
    pub(super) queue: Queue,
    pub(super) counters: Counters,
    pub(super) past: Past,
    pub(super) archive: Archive,
    /// The lanes of its keys, as long as they have messages.
    pub(super) keys: BTreeMap<String, LaneId>,
    /// All ready messages that have a key. The first of a lane stands among the tube's ready ones, too,
    /// while the lane is open.
    pub(super) keyed: BTreeSet<(LaneId, Place)>,
    /// How many lanes show a message there.
    pub(super) shown: usize,
    pub(super) by_arrival: ArrivalOrder,
    /// Whether ready messages without a key are in `keyed`, under [`UNKEYED`].
    pub(super) shares_turn: bool,
    /// The one of those that may be delivered.
    pub(super) unkeyed_shown: Option<Place>,
    /// From level 4, if it has a retention period.
    pub(super) ages: Option<AgeIndex>,
    /// How many queues have it as their dead-letter queue.
    pub(super) feeders: u32,
}

/// The past in all spans.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Past {
    minutes: History,
    hours: History,
    days: History,
}

impl Past {
    pub(super) fn of(&self, span: Span) -> &History {
        match span {
            Span::Minute => &self.minutes,
            Span::Hour => &self.hours,
            Span::Day => &self.days,
        }
    }

    pub(super) fn of_mut(&mut self, span: Span) -> &mut History {
        match span {
            Span::Minute => &mut self.minutes,
            Span::Hour => &mut self.hours,
            Span::Day => &mut self.days,
        }
    }
}

impl Managed {
    pub(super) fn new(queue: Queue) -> Self {
        Self {
            queue,
            counters: Counters::default(),
            past: Past::default(),
            archive: Archive::default(),
            keys: BTreeMap::new(),
            keyed: BTreeSet::new(),
            shown: 0,
            by_arrival: ArrivalOrder::default(),
            shares_turn: false,
            unkeyed_shown: None,
            ages: None,
            feeders: 0,
        }
    }

    /// Whether its limits let nothing start now, with so many messages in flight.
    pub(super) fn is_held_back(&self, in_flight: u64) -> bool {
        let policy = &self.queue.policy;
        self.queue.deleting
            || self.counters.bucket.empty_until != Timestamp(0)
            || policy
                .concurrency
                .is_some_and(|most| in_flight >= u64::from(most))
                && !planted(Bug::ConcurrencyIgnored)
    }
}

impl Machine {
    /// The queue that this tube is, if it is one.
    pub(super) fn managed(&self, tube: TubeId) -> Option<&Managed> {
        self.tubes.get(tube)?.managed.as_deref()
    }

    pub(super) fn managed_mut(&mut self, tube: TubeId) -> Option<&mut Managed> {
        self.tubes.get_mut(tube)?.managed.as_deref_mut()
    }

    /// Whether this tube is a queue to which the rules of level 3 apply.
    pub(super) fn is_level_3_queue(&self, tube: TubeId) -> bool {
        self.at_level_3() && self.managed(tube).is_some()
    }

    /// Rebuilds the indexes that differ between levels 2 and 3.
    pub(super) fn reindex_queues(&mut self) {
        self.reindex_deadlines();
        let queues = self.tubes.iter().filter(|(_, tube)| tube.managed.is_some());
        for tube in queues.map(|(id, _)| id).collect::<Vec<_>>() {
            self.reindex_unkeyed(tube);
            if self.is_fifo(tube) {
                self.look_at_all_lanes(tube);
            }
        }
    }

    /// The queue of this name, if there is one.
    pub(super) fn queue_named(&self, name: &TubeName) -> Option<TubeId> {
        let tube = *self.names.get(name)?;
        self.managed(tube).map(|_| tube)
    }

    /// The queue that this job is in, if its tube is one.
    pub(super) fn queue_of(&self, job: JobId) -> Option<TubeId> {
        let tube = self.jobs.get(job)?.tube;
        self.managed(tube).map(|_| tube)
    }

    /// Serves those who wait for what a command or an event has freed without making anything ready: a
    /// place in flight, a turn, a token.
    pub(super) fn serve_freed(&mut self, out: &mut crate::Outcome) {
        self.expire_returned(out);
        while let Some(tube) = self.freed.pop_first() {
            self.offer(tube, out);
        }
        self.show_lanes();
    }
}
