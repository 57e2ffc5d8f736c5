//! Managed queues: tubes with a policy. Nothing here is ever asked about a tube without one.

mod activity;
mod arrival_order;
mod bulk;
mod configure;
mod counters;
mod dead_letters;
mod dedup;
mod delete;
mod deliver;
pub(super) mod digest;
mod documents;
mod expiry;
mod fail;
mod faults;
mod history;
mod load;
mod memory;
mod message_group;
mod query;
mod report;
mod retention;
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

use super::{Machine, jobs::ReadyKey};
use crate::{
    TubeId,
    managed::{Counters, MessageGroupId, QueueConfig, Resolution, TimeSeries},
};

use arrival_order::ArrivalOrder;
pub(super) use dead_letters::DeadLetterIndex;
pub(super) use dedup::DedupTable;
pub(super) use documents::DocumentTable;
use expiry::AgeIndex;
pub(super) use fail::Failure;
pub(super) use faults::AbandonReason;
use history::QueueHistory;
pub(super) use load::{PendingQueueRows, is_lease};
pub(super) use memory::PULL_WORKER_BYTES;
pub(super) use message_group::MessageGroup;
pub use query::{MessageCursor, MessageViewPage};
pub(super) use report::EntryReport;
pub(super) use settle::RemovalReason;
pub(super) use shared_turn::UNKEYED;

/// What a queue has beside its tube.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ManagedQueue {
    pub(super) config: QueueConfig,
    pub(super) counters: Counters,
    pub(super) stats: QueueStats,
    pub(super) history: QueueHistory,
    /// The lanes of its keys, as long as they have messages.
    pub(super) message_group_ids: BTreeMap<String, MessageGroupId>,
    /// All ready messages that have a key. The first of a lane stands among the tube's ready ones, too,
    /// while the lane is open.
    pub(super) keyed_ready: BTreeSet<(MessageGroupId, ReadyKey)>,
    /// How many lanes show a message there.
    pub(super) head_count: usize,
    pub(super) arrival_order: ArrivalOrder,
    /// Whether ready messages without a key are in `keyed`, under [`UNKEYED`].
    pub(super) shares_turn: bool,
    /// The one of those that may be delivered.
    pub(super) unkeyed_head: Option<ReadyKey>,
    /// From level 4, if it has a retention period.
    pub(super) age_index: Option<AgeIndex>,
    /// How many queues have it as their dead-letter queue.
    pub(super) dead_letter_sources: u32,
}

/// The past in all spans.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct QueueStats {
    minutes: TimeSeries,
    hours: TimeSeries,
    days: TimeSeries,
}

impl QueueStats {
    pub(super) fn series(&self, resolution: Resolution) -> &TimeSeries {
        match resolution {
            Resolution::Minute => &self.minutes,
            Resolution::Hour => &self.hours,
            Resolution::Day => &self.days,
        }
    }

    pub(super) fn series_mut(&mut self, resolution: Resolution) -> &mut TimeSeries {
        match resolution {
            Resolution::Minute => &mut self.minutes,
            Resolution::Hour => &mut self.hours,
            Resolution::Day => &mut self.days,
        }
    }
}

impl ManagedQueue {
    pub(super) fn new(config: QueueConfig) -> Self {
        Self {
            config,
            counters: Counters::default(),
            stats: QueueStats::default(),
            history: QueueHistory::default(),
            message_group_ids: BTreeMap::new(),
            keyed_ready: BTreeSet::new(),
            head_count: 0,
            arrival_order: ArrivalOrder::default(),
            shares_turn: false,
            unkeyed_head: None,
            age_index: None,
            dead_letter_sources: 0,
        }
    }

    /// Whether its limits let nothing start now, with so many messages in flight.
    pub(super) fn is_delivery_blocked(&self, in_flight: u64) -> bool {
        let policy = &self.config.policy;
        self.config.deleting
            || self.counters.token_bucket.empty_until != Timestamp(0)
            || policy
                .concurrency
                .is_some_and(|limit| in_flight >= u64::from(limit))
                && !planted(Bug::ConcurrencyIgnored)
    }
}

impl Machine {
    /// The queue that this tube is, if it is one.
    pub(super) fn managed(&self, tube: TubeId) -> Option<&ManagedQueue> {
        self.tubes.get(tube)?.managed.as_deref()
    }

    pub(super) fn managed_mut(&mut self, tube: TubeId) -> Option<&mut ManagedQueue> {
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
                self.invalidate_all_heads(tube);
            }
        }
    }

    /// The queue of this name, if there is one.
    pub(super) fn queue_named(&self, name: &TubeName) -> Option<TubeId> {
        let tube = *self.tube_ids.get(name)?;
        self.managed(tube).map(|_| tube)
    }

    /// The queue that this job is in, if its tube is one.
    pub(super) fn queue_of(&self, job: JobId) -> Option<TubeId> {
        let tube = self.jobs.get(job)?.tube;
        self.managed(tube).map(|_| tube)
    }

    /// Serves those who wait for what a command or an event has freed without making anything ready: a
    /// place in flight, a turn, a token.
    pub(super) fn dispatch_pending_queues(&mut self, out: &mut crate::Outcome) {
        self.expire_returned_messages(out);
        while let Some(tube) = self.queues_to_dispatch.pop_first() {
            self.dispatch(tube, out);
        }
        self.refresh_heads();
    }
}
